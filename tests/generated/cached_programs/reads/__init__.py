"""Generated programs read files in many ways. Each result of the cache has to be that of the plain call."""
