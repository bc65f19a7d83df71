"""Generated programs and random walks, compared with a model or with the plain calls."""
