"""Runs plain functions outside the queue's process. Only `run_in` loads it.

Begin with `remote`, which calls the handler in the other process. `pool` brings the call to a process on this machine,
whose program is `child`. `durable_queue.dask` brings it to a cluster. Both are a `Runner` of the engine.
"""
