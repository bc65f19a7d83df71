"""The background worker, with real processes."""
