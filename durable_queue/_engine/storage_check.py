"""Refuse a storage whose declarations do not fit together, before a queue relies on them."""

from __future__ import annotations

from durable_queue._compat.adapters import capabilities_of, is_earlier
from durable_queue.storage import Capability, ForwardingStorage, QueueStorage

_NEEDS = {
    Capability.STEPS: Capability.ATOMIC,
    Capability.CHILDREN: Capability.ATOMIC,
    Capability.REQUESTS: Capability.ATOMIC | Capability.SHARED,
}


def check_storage(storage: object) -> None:
    """Raise TypeError unless an object is a storage with consistent `capabilities`."""
    name = type(storage).__name__
    if not isinstance(storage, QueueStorage):
        raise TypeError(
            f"storage must be a QueueStorage, not {name}; "
            "for a file use durable_queue_sqlite.SqliteQueueStorage(path), "
            "and for a server durable_queue.postgres.PostgresQueueStorage(address)"
        )
    declared = capabilities_of(storage)
    if is_earlier(storage):
        # It has worked as it is.
        return
    if isinstance(storage, ForwardingStorage):
        offered = capabilities_of(storage.inner)
        if declared == offered:
            check_storage(storage.inner)
            return
        if lacking := declared & ~offered:
            raise TypeError(
                f"{name} declares {lacking}, which {type(storage.inner).__name__} lacks; declare less"
            )
    for capability in declared:
        if lacking := _NEEDS.get(capability, Capability.NONE) & ~declared:
            raise TypeError(f"{name} declares {capability} without {lacking}; declare both or neither")
    if (Capability.REQUESTS in declared) != (storage.consumer_mailbox is not None):
        raise TypeError(f"{name} must have both Capability.REQUESTS and a consumer_mailbox, or neither")
