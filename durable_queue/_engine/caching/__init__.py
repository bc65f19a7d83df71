"""The cache of a started queue. `durable_queue._caching` decides what a result depends on; this package uses that.

Begin with `cache`, which looks calls up and stores their results. `equal_calls` lets equal calls take turns.
`by_value` serves the functions with `cache_by`. `reports` and `sentences` have what the cache tells the user.
"""
