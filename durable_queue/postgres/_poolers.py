"""The test that a pooler must pass before the consumer lock is taken through it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, TypeAlias

from durable_queue.errors import StorageError
from durable_queue.postgres._address import Address
from durable_queue.postgres._connecting import ask_options
from durable_queue.postgres._link import Link

AskBackend: TypeAlias = Callable[[], Awaitable[int]]
"""Returns the process id of the session that a connection has at this moment."""

_TURNS: Final = (0, 1, 0, 1, 0, 0, 1, 1) * 4
"""Which connection asks. A quiet pool in transaction mode gives both the same session, and one that takes its sessions
in turn is caught by two questions in a row. A busy one would have to give each its own session 32 times by chance."""

_VISITORS, _VISITOR_PATIENCE = 6, 0.5
"""How many other connections ask one after the other, and how many seconds each waits for a session. Behind a load
balancer our two may each have a quiet pooler to itself, and only a visitor to the same pooler gets their session."""

_FOR_A_START: Final = (
    "this is a pooler in transaction mode, which cannot keep the consumer lock; to run tasks, give the queue the "
    "direct address of the server, or that of a pool in session mode"
)
_FOR_A_CALL: Final = (
    "no process runs the queue, and this call cannot take its place through a pooler in transaction mode; try again "
    "when the program that runs the tasks has started, or use the direct address of the server"
)


async def keeps_sessions(
    first: AskBackend, second: AskBackend, visit: Callable[[], Awaitable[int | None]] | None
) -> bool:
    """Return whether each of two connections keeps a session to itself. Nothing is set on either.

    Args:
        first: one connection.
        second: the other.
        visit: does what `ask_as_visitor` does; None to do without visitors.
    """
    backends: dict[int, int] = {}
    for turn in _TURNS:
        backend = await (first, second)[turn]()
        if backends.setdefault(turn, backend) != backend or backends.get(1 - turn) == backend:
            return False
    for _ in range(_VISITORS):
        if visit is None or (lent := await visit()) is None:
            break
        if lent in backends.values():
            return False
    return True


async def ask_as_visitor(address: Address) -> int | None:
    """Return the session that a new connection gets; None if the pool has none to spare."""
    with suppress(StorageError):
        link = await Link.connect(address, await ask_options(address))
        try:
            return await link.ask_backend(seconds=_VISITOR_PATIENCE)
        finally:
            link.close()
    return None


def refusal(address: Address, *, is_borrowed: bool) -> StorageError:
    """Return the error for a pooler that shares its sessions, when the lock is wanted for one call or for a start."""
    return StorageError(f"{address}: {_FOR_A_CALL if is_borrowed else _FOR_A_START}")
