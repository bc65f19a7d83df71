"""Where a plain function can run outside the queue's process. Loaded only by `run_in`.

Begin with `remote`, which calls the handler in the other process. The packages `process` and `dask` bring the call
there. The interface that both implement is in `_engine/attempts/runner.py`.
"""
