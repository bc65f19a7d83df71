"""Runs the rules of `_core` with an event loop, a clock, a storage and handlers.

Where to begin:

- `engine.py` names the parts and shows which uses which.
- `lifecycle` tells how a queue starts, stops and loses its lock. `run_status.py` has its states.
- `loop/writer.py` tells how a transaction is written, and what happens when that fails.
- `attempts/attempt.py` tells how a handler is called, timed out and cancelled.
- `methods` has the work behind the methods of `DurableQueue`.
- `registry` has the registered types, and `drafting.py` turns their calls into new records.
- `limits` and `caching` can keep a task from running, and `events` tells the application what has happened.
"""
