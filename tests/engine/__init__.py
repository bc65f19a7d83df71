"""A running `DurableQueue` on each storage, in folders that follow those of ``durable_queue/_engine``."""
