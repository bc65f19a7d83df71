"""The web examples of the documentation, under real servers."""
