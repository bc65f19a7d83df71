"""The way from a queue to its engine.

A queue imports an adapter when it is given a path or an address, so the adapters' enqueuers cannot import the queue.
"""

from durable_queue._core.engine.engine import Engine


class QueueBase:
    """The base class of `DurableQueue`, by which the modules below it recognize a queue."""

    _engine: Engine


def engine_of(queue: QueueBase) -> Engine:
    """Return the parts of a queue. This is for the library's own modules, and their only way into a queue."""
    return queue._engine  # noqa: SLF001 - the purpose of this function
