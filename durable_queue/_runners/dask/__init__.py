"""`run_in=DaskRunner(...)`: a Dask cluster.

Begin with `watch`, which sends the calls and collects their results. `call` has the code that runs on a worker.
"""
