"""A running `DurableQueue` on each storage.

Most folders follow those of ``durable_queue/_core/engine``. `functions` has task functions and their trees, and
`several_processes` has queues that share a file.
"""
