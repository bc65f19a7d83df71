"""Chooses one of our adapters: for a queue that was given a path or an address, and for a look that writes nothing."""

# ruff: noqa: PLC0415 - a program loads only the driver that it uses

from __future__ import annotations

import asyncio
import os
import sys
from typing import TYPE_CHECKING, TypeGuard

lazy from durable_queue._core.storage.forwarding import ForwardingStorage
lazy from durable_queue._core.storage.interface import QueueStorage

if TYPE_CHECKING:
    from durable_queue.postgres._storage import PostgresQueueStorage
    from durable_queue_sqlite._storage import SqliteQueueStorage


def is_address(place: object) -> TypeGuard[str]:
    """Whether a place is the address of a server, and not a path."""
    return isinstance(place, str) and "://" in place


def storage_at(place: object) -> SqliteQueueStorage | PostgresQueueStorage:
    """Return the storage for a path or an address, not yet open."""
    # An address is never repeated in a message, because it may hold a password.
    if is_address(place):
        if not place.lstrip().startswith("postgres"):
            raise ValueError("storage must be the plain path of a SQLite file, or a postgresql:// address")
        from durable_queue.postgres._storage import PostgresQueueStorage

        return PostgresQueueStorage(place)
    if not isinstance(place, str | os.PathLike):
        raise TypeError(
            f'storage must be a path such as "tasks.db", an address or a storage, not {type(place).__name__}'
        )
    from durable_queue_sqlite._storage import SqliteQueueStorage

    return SqliteQueueStorage(os.fsdecode(place))


async def reader_of(storage: QueueStorage) -> QueueStorage | None:
    """Return what reads a storage without creating or migrating anything; None if it has no queue yet.

    The adapter of an application has no such form, and is returned as it is.
    """
    from durable_queue_sqlite import _read_only
    from durable_queue_sqlite._storage import SqliteQueueStorage

    while isinstance(storage, ForwardingStorage):
        storage = storage.inner
    if isinstance(storage, SqliteQueueStorage):
        return _read_only.reader_of(storage)
    # The driver is an extra. If the package has not been imported, the storage is of another kind.
    if "durable_queue.postgres" in sys.modules:
        from durable_queue.postgres import _reading
        from durable_queue.postgres._storage import PostgresQueueStorage

        if isinstance(storage, PostgresQueueStorage):
            return await _reading.reader_of(storage)
    return storage


class OwnStorage:
    """Opens a storage at the queue's first call, and closes it with the queue.

    Attributes:
        storage: the storage.
        is_open: whether `open` has succeeded since the last `close`.
        is_kept: whether the end of a ``with`` block will close the storage. Until then the program can read, even
            if a signal has closed the queue.
    """

    def __init__(self, place: object) -> None:
        self.storage = storage_at(place)
        self.is_open = self.is_kept = False
        self._turn = asyncio.Lock()

    async def open(self) -> None:
        """Open the storage. Concurrent callers go on in the order in which they came."""
        async with self._turn:
            await self.storage.__aenter__()
            self.is_open = True

    async def close(self) -> None:
        """Close the storage."""
        async with self._turn:
            self.is_open = False
            await self.storage.close()
