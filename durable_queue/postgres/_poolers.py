"""The test that a pooler must pass before the consumer lock is taken through it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, TypeAlias

from durable_queue.errors import StorageError

AskBackend: TypeAlias = Callable[[], Awaitable[int]]
"""Returns the process id of the session that a connection has at this moment."""

_TURNS: Final = (0, 1, 0, 1, 0, 0, 1, 1) * 4
"""Which connection asks. A quiet pool in transaction mode gives both the same session, and one that takes its sessions
in turn is caught by two questions in a row. A busy one would have to give each its own session 32 times by chance."""

_FOR_A_START: Final = (
    "this is a pooler in transaction mode, which cannot keep the consumer lock; to run tasks, give the queue the "
    "direct address of the server, or that of a pool in session mode"
)
_FOR_A_CALL: Final = (
    "no process runs the queue, and this call cannot take its place through a pooler in transaction mode; try again "
    "when the program that runs the tasks has started, or use the direct address of the server"
)


async def check_keeps_sessions(
    place: object, first: AskBackend, second: AskBackend, *, is_borrowed: bool
) -> None:
    """Raise StorageError unless each of two connections keeps a session to itself. Nothing is set on either.

    Args:
        place: what names the queue.
        first: one connection.
        second: the other.
        is_borrowed: whether the lock is wanted for one call, because no process runs the queue.
    """
    backends: dict[int, int] = {}
    for turn in _TURNS:
        backend = await (first, second)[turn]()
        if backends.setdefault(turn, backend) != backend or backends.get(1 - turn) == backend:
            raise StorageError(f"{place}: {_FOR_A_CALL if is_borrowed else _FOR_A_START}")
