"""Runs the rules with an event loop, a clock, a storage and handlers.

Where to begin:

- `engine.py` tells what belongs to the client's half, and what to the consumer's.
- `lifecycle` tells how a queue starts, stops and loses its lock. `run_status.py` has its states.
- `client/writer.py` tells how a transaction is written, and what happens when that fails.
- `attempts/attempt.py` tells how a handler is called, timed out and cancelled.
- `methods` has the work behind the methods of `DurableQueue`.
- `registry` has the registered types, and `drafting.py` turns their calls into new records.
- `limits` can keep a task from running, and `events` tells the application what has happened.
- `advice` warns of likely mistakes. It changes no task.

The engine knows each addition only by a protocol, its *seam*:

- the cache by `attempts/cache_seam.py`, and batched functions by `loop/batch_seam.py`;
- encryption by `encrypting.py`, and process pools and clusters by `attempts/runner.py`.
"""
