"""Where a plain function can run outside the queue's process. Loaded only by `run_in`."""
