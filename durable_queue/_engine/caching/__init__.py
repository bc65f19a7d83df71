"""The cache of a started queue. `durable_queue._caching` decides what a result depends on; this package uses that."""
