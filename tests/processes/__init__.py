"""`run_in`: where a handler runs. What only a cluster has is in ``tests/dask``."""
