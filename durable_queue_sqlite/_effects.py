"""`SqliteEffects`: commit a handler's changes and their completion marker in one transaction."""

from collections.abc import Awaitable, Callable, Coroutine
from datetime import datetime
from typing import Any

import cattrs

from durable_queue.clock import QueueClock
from durable_queue.errors import TaskNotFoundError
from durable_queue.serialization import JsonText
from durable_queue.storage import KeysInUse, StoredStep
from durable_queue.tasks import to_micros
from durable_queue.transactional import Effects, MarkerWriter, run_sync
from durable_queue_sqlite._caller_transaction import AsyncConnection, CallerTransaction, SyncConnection
from durable_queue_sqlite._operations import reading, step_rows
from durable_queue_sqlite._session import Session
from durable_queue_sqlite._sql import queries
from durable_queue_sqlite._sql import statements as sql


class SqliteEffects[ConnectionT: SyncConnection | AsyncConnection](Effects[ConnectionT]):
    """Marks effects as done within the application's own transaction, in the file of the queue.

    A task whose effect is marked completes without a call of its handler. The marker is committed with the effect or
    not at all, so no crash can come between the two.

        with db:
            db.execute("UPDATE accounts SET balance = balance - ? ...")
            return SqliteEffects(db).done(context, result=receipt)

    Args:
        connection: the application's: a `sqlite3.Connection`, or SQLAlchemy's `Session`, `scoped_session` or
            `Connection`. With an `aiosqlite.Connection`, `AsyncSession`, `async_scoped_session` or ``AsyncConnection``
            the methods are awaited. Its transaction and its settings are left alone.
        clock: the queue's clock; the computer's by default.
        converter: the queue's converter, if it was given one.

    Raises:
        TypeError: `connection` has another type.
    """

    def __init__(
        self,
        connection: ConnectionT,
        *,
        clock: QueueClock | None = None,
        converter: cattrs.Converter | None = None,
    ) -> None:
        super().__init__(clock, converter)
        self._transaction = CallerTransaction(connection)

    def _run[T](self, name: str, work: Callable[[MarkerWriter], Coroutine[Any, Any, T]]) -> T | Awaitable[T]:
        """Do work in the open transaction, with the write lock held."""
        return self._transaction.run(name, lambda session: run_sync(work(_Markers(session))))


class _Markers(MarkerWriter):
    def __init__(self, session: Session) -> None:
        self._session = session

    async def get_keys_in_use(self) -> KeysInUse:
        return self._session.read_keys()

    async def add_marker(
        self, task_id: str, key: str, result_text: JsonText | None, made_at: datetime
    ) -> tuple[str, str | None] | None:
        values = (key, to_micros(made_at), result_text, task_id)
        if self._session.database.execute(sql.ADD_MARKER, values).rowcount:
            return None
        for marked_by, text in self._session.fetch(queries.GET_MARKER_OF_TASK, (key, task_id)):
            return marked_by, text
        raise TaskNotFoundError(task_id)

    async def add_step(self, step: StoredStep) -> bool:
        is_new = step_rows.insert(self._session, step)
        if not is_new and reading.get(self._session, step.task_id) is None:
            raise TaskNotFoundError(step.task_id)
        return is_new

    async def purge_markers(self, not_after: datetime) -> int:
        return self._session.database.execute(sql.PURGE_MARKERS, (to_micros(not_after),)).rowcount
