"""Plugs the cache, batches and encryption into the engine, which knows them only by their protocols.

This module is the `Additions` of each queue. A program loads an addition only when its queue first needs it.
"""

from collections.abc import Callable

lazy from durable_queue._batches.seam import EngineMerging
lazy from durable_queue._cache.seam import EngineCache
lazy from durable_queue._core.engine.attempts.local import Services
lazy from durable_queue._core.engine.encrypting import Encryption
lazy from durable_queue._core.storage.interface import QueueStorage


def new_cache(services: Services) -> EngineCache:
    """Return the cache of results."""
    return EngineCache(services)


def new_merging(services: Services, wake: Callable[[], None]) -> EngineMerging:
    """Return what merges the tasks of batched functions into calls."""
    return EngineMerging(services, wake)


def new_encryption(storage: QueueStorage, keys: object) -> Encryption:
    """Return the encryption of a queue with these keys; TypeError if they are no `Keys`."""
    from durable_queue.encryption._seam import QueueEncryption  # noqa: PLC0415 - it needs an extra

    return QueueEncryption(storage, keys)
