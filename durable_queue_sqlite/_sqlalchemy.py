"""Reach the SQLite connection behind a session or connection of SQLAlchemy.

SQLAlchemy is never imported: whoever has one of its objects has loaded the class. Nor is it imported for type
checkers, which would accept anything as a connection where it is not installed.
"""

from __future__ import annotations

import sqlite3
import sys
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol, TypeVar

import aiosqlite

from durable_queue.errors import StorageError
from durable_queue_sqlite._connection import run_in_thread

_Result = TypeVar("_Result")

_SESSION: Final = "sqlalchemy.orm.Session"
_CONNECTION: Final = "sqlalchemy.engine.Connection"
_ASYNC: Final = ("sqlalchemy.ext.asyncio.AsyncSession", "sqlalchemy.ext.asyncio.AsyncConnection")
_SCOPED: Final = ("sqlalchemy.orm.scoped_session", "sqlalchemy.ext.asyncio.async_scoped_session")


class SyncAlchemy(Protocol):
    """What tells a type checker a `Session`, `scoped_session` or `Connection`."""

    def begin_nested(self) -> object: ...
    def commit(self) -> None: ...


class AsyncAlchemy(Protocol):
    """What tells a type checker an `AsyncSession`, `async_scoped_session` or `AsyncConnection`."""

    def begin_nested(self) -> object: ...
    async def commit(self) -> None: ...


def is_supported(owner: object) -> bool:
    """Whether `run_in_transaction` takes this object."""
    return _is_instance(owner, _SESSION, _CONNECTION, *_ASYNC, *_SCOPED)


def run_in_transaction(
    owner: Any, function: Callable[[sqlite3.Connection], _Result]
) -> _Result | Awaitable[_Result]:
    """Call a function with the connection of the present transaction, which is begun as a statement would begin it.

    Returns:
        What the function returns; for an asynchronous owner, an awaitable of it.

    Raises:
        StorageError: the owner has no one database, or does not reach it through sqlite3 or aiosqlite.
        Exception: what SQLAlchemy would raise for a statement, such as `PendingRollbackError`.
    """
    if _is_instance(owner, *_SCOPED):
        # Now, because the result may be awaited in another asyncio task, which has another session.
        owner = owner()
    if _is_instance(owner, *_ASYNC):
        result: Awaitable[_Result] = owner.run_sync(_run, function)
        return result
    return _run(owner, function)


def _run(owner: Any, function: Callable[[sqlite3.Connection], _Result]) -> _Result:
    connection = _connection_of(owner)
    # SQLAlchemy commits only a transaction that it knows of. A statement makes it begin one, with the application's
    # listeners, or refuse one that has failed or ended. This one takes no lock.
    connection.exec_driver_sql("SELECT 1").close()
    pooled = connection.connection
    driver = pooled.driver_connection
    if isinstance(driver, sqlite3.Connection):
        return function(driver)
    if isinstance(driver, aiosqlite.Connection):
        result: _Result = pooled.dbapi_connection.run_async(lambda _: run_in_thread(driver, function))
        return result
    raise StorageError(f"the engine's driver is {type(driver).__module__}; use sqlite3 or aiosqlite")


def _connection_of(owner: Any) -> Any:
    is_session = _is_instance(owner, _SESSION)
    try:
        bind = owner.get_bind() if is_session else owner
    except _loaded("sqlalchemy.exc.UnboundExecutionError") as error:
        raise StorageError(
            "the session has no default engine; give it one, or pass its connection to the queue's file: "
            'session.connection(bind_arguments={"mapper": YourModel})'
        ) from error
    if bind.dialect.name != "sqlite":
        raise StorageError(
            f"the engine is for {bind.dialect.name}, so its transaction cannot include the queue's SQLite file; "
            "use an engine for that file, or enqueue through the queue after the commit"
        )
    return owner.connection(bind_arguments={"bind": bind}) if is_session else owner


def _is_instance(value: object, *names: str) -> bool:
    return any(isinstance(value, _loaded(name)) for name in names)


def _loaded(name: str) -> Any:
    """Return the class with a dotted name; if it is not loaded, the empty tuple, which nothing is an instance of."""
    module, _, attribute = name.rpartition(".")
    return getattr(sys.modules.get(module), attribute, ())
