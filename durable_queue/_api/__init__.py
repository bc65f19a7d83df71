"""`DurableQueue` and `BlockingQueue`, which assemble the core and its additions.

Begin with `durable`. Each of its methods checks its arguments and hands over to the engine. `blocking` runs such a
queue in a thread. `additions` plugs in the cache, batches and encryption, and `own_storage` opens a path or an address.
"""
