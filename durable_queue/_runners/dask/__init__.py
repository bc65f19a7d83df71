"""`run_in=DaskRunner(...)`: a Dask cluster."""
