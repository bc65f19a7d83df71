"""`Link`: one session on the server, set up for the queue, on which no statement waits for ever."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final, Self, TypeAlias
from weakref import WeakSet

import psycopg

from durable_queue.errors import StorageError
from durable_queue.postgres._address import Address
from durable_queue.postgres._errors import first_line

Row: TypeAlias = tuple[Any, ...]

PATIENCE = 10.0
"""Seconds without an answer after which the server is asked whether it works on the statement."""

SLOWEST_UPLOAD: Final = 100_000
"""Bytes a second; the server does not work on a statement that it is still receiving."""

_SET_UP: Final = """
SELECT set_config('search_path', quote_ident(%(schema)s) || ', pg_temp', false), count(set_config(name, value, false))
FROM (VALUES
    ('default_transaction_isolation', 'read committed'), ('lock_timeout', '5s'),
    ('statement_timeout', '0'), ('transaction_timeout', '0'), ('DateStyle', 'ISO'), ('TimeZone', 'UTC'),
    ('tcp_keepalives_idle', '5'), ('tcp_keepalives_interval', '5'), ('tcp_keepalives_count', '3'),
    ('enable_seqscan', 'off'), ('enable_bitmapscan', 'off'), ('enable_sort', 'off'), ('jit', 'off'),
    ('plan_cache_mode', 'force_generic_plan')
) AS setting (name, value)
WHERE current_setting(name, true) IS NOT NULL
"""
"""A large cascade is one statement, which a timeout of the role would refuse for ever. And each query is written for
one index; by the statistics of an idle queue, the planner would scan and sort instead."""

_MAY_BE_WORKING: Final = """
SELECT FROM pg_stat_activity WHERE pid = %(backend)s AND state IN ('active', 'disabled')
"""

_open: WeakSet[Link] = WeakSet()


class Link:
    """A connection in autocommit mode, for one statement at a time.

    Attributes:
        connection: psycopg's.
        backend: the process id of its session on the server.
    """

    def __init__(self, address: Address, connection: psycopg.AsyncConnection[Row]) -> None:
        self.connection = connection
        self.backend = connection.info.backend_pid
        self._address = address
        self._cursor = connection.cursor()
        self._timer: asyncio.TimerHandle | None = None
        self._inquiry: asyncio.Task[None] | None = None
        _open.add(self)

    @classmethod
    async def open(cls, address: Address) -> Self:
        """Connect; StorageError if that fails, psycopg's errors afterwards."""
        link = cls(address, await _connect(address))
        try:
            await link._refuse_transaction_pooler()
            await link.fetch(_SET_UP, {"schema": address.schema})
        except BaseException:
            await link.close()
            raise
        return link

    async def fetch(
        self, statement: str, parameters: Mapping[str, Any] | None = None, *, seconds: float | None = None
    ) -> list[Row]:
        """Return the rows of a statement.

        Args:
            statement: with ``%(name)s`` for its parameters.
            parameters: their values.
            seconds: after which the connection is given up. By default that happens once the server is silent to a new
                one too, or says that it does not work on the statement: a proxy keeps a dead connection open, and
                answers its keepalives.
        """
        loop = asyncio.get_running_loop()
        if seconds is None:
            size = sum(len(value) for value in (parameters or {}).values() if isinstance(value, str))
            self._timer = loop.call_later(PATIENCE + size / SLOWEST_UPLOAD, self._start_inquiry)
        else:
            self._timer = loop.call_later(seconds, self.abort)
        try:
            await self._cursor.execute(statement, parameters)
            return [] if self._cursor.rownumber is None else await self._cursor.fetchall()
        finally:
            self._timer.cancel()
            if self._inquiry is not None:
                self._inquiry.cancel()
                self._inquiry = None

    def has_ended(self) -> bool:
        """Whether the connection is known to be lost, so that nothing need be sent to find out."""
        with suppress(psycopg.Error):
            # The server says why, and then closes it.
            self.connection.pgconn.consume_input()
            self.connection.pgconn.consume_input()
        return self.connection.closed

    def abort(self) -> None:
        """Make the statement under way fail, and every later one."""
        with suppress(OSError, psycopg.Error):
            shared = socket.socket(fileno=self.connection.fileno())
            try:
                shared.shutdown(socket.SHUT_RDWR)
            finally:
                shared.detach()

    async def close(self) -> None:
        """Close the connection without waiting for the server."""
        _open.discard(self)
        await self.connection.close()

    def _start_inquiry(self) -> None:
        self._inquiry = asyncio.ensure_future(self._abort_unless_working())

    async def _abort_unless_working(self) -> None:
        with suppress(psycopg.Error):
            while await self._may_be_working():  # noqa: ASYNC110 - there is no event
                await asyncio.sleep(PATIENCE)
        self.abort()

    async def _may_be_working(self) -> bool:
        try:
            connection = await psycopg.AsyncConnection.connect(autocommit=True, **self._address.options)
        except psycopg.Error as error:
            # A refusal says nothing about this session: a busy server has no connection to spare.
            return not isinstance(error, psycopg.errors.ConnectionTimeout)
        other = Link(self._address, connection)
        try:
            return bool(await other.fetch(_MAY_BE_WORKING, {"backend": self.backend}, seconds=PATIENCE))
        finally:
            await other.close()

    async def _refuse_transaction_pooler(self) -> None:
        """Raise StorageError if this session is shared, before anything is set that would stay on it."""
        made_up, self.backend = self.backend, await self._ask_backend()
        if made_up == self.backend:
            return
        # A pooler. One in transaction mode lends the idle session to another client, or has a different one next time.
        other = Link(self._address, await _connect(self._address))
        try:
            if await other._ask_backend() == self.backend or await self._ask_backend() != self.backend:
                raise StorageError(
                    f"{self._address}: this is a pooler in transaction mode, which cannot keep a lock or listen; give "
                    "the storage the address of the server, or of a pool in session mode"
                )
        finally:
            await other.close()

    async def _ask_backend(self) -> int:
        return int((await self.fetch("SELECT pg_backend_pid()", seconds=PATIENCE))[0][0])


async def _connect(address: Address) -> psycopg.AsyncConnection[Row]:
    try:
        return await psycopg.AsyncConnection.connect(autocommit=True, **address.options)
    except (psycopg.Error, UnicodeError) as error:
        said = first_line(error).removeprefix("connection failed: ")
    # Outside the handler: psycopg's error and its frames hold the password.
    raise StorageError(
        f"{address}: cannot connect: {said}; check the address, the password, and that the server runs",
        kind="unreachable",
    )


def _detach_in_child() -> None:
    """Close a forked child's copies of the sockets, which would keep the consumer lock after its parent's death."""
    with open(os.devnull, "rb") as nothing:  # noqa: PTH123 - a device
        for link in _open:
            with suppress(psycopg.Error):
                os.dup2(nothing.fileno(), link.connection.fileno(), inheritable=False)
    _open.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_detach_in_child)
