"""Each promise about handlers, for a coroutine, a thread, a process and a Dask cluster."""
