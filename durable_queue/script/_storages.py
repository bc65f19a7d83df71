"""From the argument `storage` of `run` to a storage, and to its name in a command."""

# ruff: noqa: PLC0415 - a script loads only the driver that it uses

from __future__ import annotations

import os
import shlex
import sys
from subprocess import list2cmdline

from durable_queue.capabilities import Capability
from durable_queue.storage import QueueStorage
from durable_queue.storage._boundary import StorageBoundary

_NEEDED = Capability.ATOMIC | Capability.METADATA


def storage_for(given: object) -> tuple[QueueStorage, str]:
    """Return the storage, and what stands for it in a command that a message suggests.

    Raises:
        TypeError: it is neither a path, an address nor a storage that can hold a run.
        ValueError: it is the address of something else than PostgreSQL.
    """
    if isinstance(given, QueueStorage):
        if _NEEDED not in StorageBoundary(given).capabilities:
            raise TypeError(
                f"run needs a storage with the capabilities ATOMIC and METADATA, which {type(given).__name__} does "
                "not declare; give a path, or use BlockingQueue"
            )
        path = getattr(given, "path", None)
        return given, _quoted(path) if isinstance(path, str) else "FILE"
    # An address is never repeated in a message, because it may hold a password.
    if isinstance(given, str) and "://" in given:
        if not given.lstrip().startswith("postgres"):
            raise ValueError("storage must be the plain path of a SQLite file, or a postgresql:// address")
        from durable_queue.postgres import PostgresQueueStorage

        return PostgresQueueStorage(given), "ADDRESS"
    if not isinstance(given, str | os.PathLike):
        raise TypeError(
            f'storage must be a path such as "tasks.db", an address or a storage, not {type(given).__name__}'
        )
    from durable_queue_sqlite import SqliteQueueStorage

    path = os.fsdecode(given)
    return SqliteQueueStorage(path), _quoted(path)


def _quoted(path: str) -> str:
    return list2cmdline([path]) if sys.platform == "win32" else shlex.quote(path)
