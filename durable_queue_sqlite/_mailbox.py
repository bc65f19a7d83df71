"""Requests as rows of the queue's file."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from durable_queue.clock import SystemQueueClock
from durable_queue.health import Consumer
from durable_queue.mailbox import ABANDONED_AFTER, Mailbox, Request
from durable_queue_sqlite import _maintenance
from durable_queue_sqlite import _statements as sql
from durable_queue_sqlite._connection import Connection
from durable_queue_sqlite._session import Session

KEPT_ANSWERS: Final = 7 * 24 * 3600
"""After how many seconds an answer that was not collected is taken for that of a killed caller."""


class SqliteMailbox(Mailbox):
    """The mailbox of a `SqliteQueueStorage`.

    Args:
        connection: returns the storage's open connection.
    """

    def __init__(self, connection: Callable[[], Connection]) -> None:
        super().__init__()
        self._connection = connection

    async def post(self, request: Request, *, timeout: float | None = None) -> None:
        await self._connection().run(
            request.verb, lambda session: session.write_request(sql.POST_REQUEST, request[:3], timeout)
        )

    async def get(self, request_id: str) -> Request | None:
        found = await self._connection().run("request", _read, sql.GET_REQUEST, (request_id,))
        return found[0] if found else None

    async def take(self) -> list[Request]:
        return await self._connection().run("request", _take)

    async def delete(self, request_id: str, *, force: bool = False, timeout: float | None = None) -> bool:
        return bool(
            await self._connection().run(
                "request",
                lambda session: session.write_request(sql.DELETE_REQUEST, (request_id, force), timeout),
            )
        )

    async def consumer(self) -> Consumer | None:
        return await self._connection().run("consumer", _holder)

    async def compact(self) -> int:
        return await self._connection().run("compact", _maintenance.compact)


async def ask_to_compact(mailbox: Mailbox) -> int | None:
    """Have the consumer compact the file, and return the bytes saved; None if it has gone first."""

    async def check_consumer() -> None:
        if await mailbox.consumer() is None:
            raise ProcessLookupError

    with suppress(ProcessLookupError):
        return int(
            await mailbox.ask(
                "compact", {}, clock=SystemQueueClock(), meanwhile=check_consumer, is_repeatable=True
            )
        )
    return None


def _holder(session: Session) -> Consumer | None:
    return session.claim.holder()


def _read(session: Session, statement: str, parameters: tuple[Any, ...] = ()) -> list[Request]:
    rows = session.fetch(statement, parameters)
    return [Request(id_, verb, body, state > 0, state > 1) for id_, verb, body, state in rows]


def _take(session: Session) -> list[Request]:
    def mark() -> list[Request]:
        session.database.execute(sql.VOID_REQUESTS, (ABANDONED_AFTER,))
        session.database.execute(sql.TAKE_REQUESTS)
        session.database.execute(sql.SWEEP_REQUESTS, (KEPT_ANSWERS,))
        return _read(session, sql.OPEN_REQUESTS)

    found = _read(session, sql.OPEN_REQUESTS)
    return found if all(request.is_taken for request in found) else session.write(mark)
