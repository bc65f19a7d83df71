"""The application's own connections in a process of `postgres`."""

from contextlib import asynccontextmanager, contextmanager, suppress

import psycopg
from psycopg import IsolationLevel

LEVELS = (IsolationLevel.READ_COMMITTED, IsolationLevel.REPEATABLE_READ)


class Connections:
    """Lends connections in a transaction. They are used again, because making them would be most of the load."""

    def __init__(self, dsn):
        self._dsn = dsn
        self._blocking, self._asynchronous = [], []

    @contextmanager
    def blocking_transaction(self, level):
        connection = _take(self._blocking) or psycopg.connect(self._dsn)
        try:
            connection.isolation_level = level
            with connection.transaction():
                yield connection
        except BaseException:
            connection.close()
            raise
        self._blocking.append(connection)

    @asynccontextmanager
    async def transaction(self, level=IsolationLevel.READ_COMMITTED):
        connection = _take(self._asynchronous) or await psycopg.AsyncConnection.connect(self._dsn)
        try:
            await connection.set_isolation_level(level)
            async with connection.transaction():
                yield connection
        except BaseException:
            await connection.close()
            raise
        self._asynchronous.append(connection)


def _take(idle):
    # Another thread may take the last one.
    with suppress(IndexError):
        return idle.pop()
    return None
