"""`SqliteEffects`: commit a handler's changes and their completion marker in one transaction."""

from __future__ import annotations

from collections.abc import Awaitable
from functools import partial
from typing import Any, Generic, overload

import cattrs

from durable_queue import QueueClock, SystemQueueClock, TaskContext, TaskNotFoundError
from durable_queue.clock import Duration, as_timedelta
from durable_queue.effects import (
    RunningStep,
    marker_result,
    note_marker,
    second_marker,
    step_of,
    stored_step,
    usual_converter,
)
from durable_queue.serialization import encode_result
from durable_queue.tasks import to_micros
from durable_queue_sqlite._caller_transaction import (
    AsyncConnection,
    CallerTransaction,
    ConnectionT_co,
    SyncConnection,
)
from durable_queue_sqlite._operations import reading, step_rows
from durable_queue_sqlite._session import Session
from durable_queue_sqlite._sql import queries
from durable_queue_sqlite._sql import statements as sql


class SqliteEffects(Generic[ConnectionT_co]):
    """Marks effects as done within the application's own transaction, in the file of the queue.

    A task whose effect is marked completes without a call of its handler. The marker is committed with the effect or
    not at all, so no crash can come between the two.

        with db:
            db.execute("UPDATE accounts SET balance = balance - ? ...")
            return SqliteEffects(db).done(context, result=receipt)

    Args:
        connection: the application's: a `sqlite3.Connection`, or SQLAlchemy's `Session`, `scoped_session` or
            `Connection`. With an `aiosqlite.Connection`, `AsyncSession`, `async_scoped_session` or `AsyncConnection`
            the methods are awaited. Its transaction and its settings are left alone.
        clock: the queue's clock; the computer's by default.
        converter: the queue's converter, if it was given one.

    Raises:
        TypeError: `connection` has another type.
    """

    def __init__(
        self,
        connection: ConnectionT_co,
        *,
        clock: QueueClock | None = None,
        converter: cattrs.Converter | None = None,
    ) -> None:
        self._transaction = CallerTransaction(connection)
        self._clock = clock or SystemQueueClock()
        self._converter = converter or usual_converter()

    @overload
    def done(self: SqliteEffects[SyncConnection], context: TaskContext, result: Any = None) -> Any: ...
    @overload
    def done(
        self: SqliteEffects[AsyncConnection], context: TaskContext, result: Any = None
    ) -> Awaitable[Any]: ...
    def done(self, context: TaskContext, result: Any = None) -> Any:
        """Mark the effect of a running task as done, in the transaction that is open.

        Inside the function of a `context.step` it marks that step instead, with this result.

        Args:
            context: what the handler was given.
            result: what the handler will return; the task has it as its result also when it is skipped.

        Returns:
            The result, so that a handler can return it.

        Raises:
            EffectDoneError: another task with the type and idempotency key of this one was quicker. Let it pass, so
                that the transaction is rolled back; the task completes as skipped.
            TaskStateError: this task has marked its effect before.
            TaskNotFoundError: the task is not in this file.
            PayloadError: the result cannot be stored as JSON.
            StorageError: no transaction is open, the connection is to no queue's file, or the database has refused.
        """
        text = encode_result(self._converter, result)
        made_at = to_micros(self._clock.now())

        def mark(session: Session) -> Any:
            task_id, key = context.task_id, context.idempotency_key
            if (stored := marker_result(context, text)) is not None:
                # A call on a cluster may have begun before the key was retired.
                session.read_keys().check(stored, task_id)
            if not session.database.execute(sql.ADD_MARKER, (key, made_at, stored, task_id)).rowcount:
                found = session.fetch(queries.GET_MARKER_OF_TASK, (key, task_id))
                if not found:
                    raise TaskNotFoundError(context.task_id)
                raise second_marker(context, *found[0])
            note_marker(context)
            return result

        def mark_step(step: RunningStep, session: Session) -> Any:
            is_new = step_rows.insert(session, stored_step(context, step, text))
            if not is_new and reading.get(session, context.task_id) is None:
                raise TaskNotFoundError(context.task_id)
            step.note_marker(is_new=is_new)
            return result

        step = step_of(context)
        return self._transaction.run("done", mark if step is None else partial(mark_step, step))

    @overload
    def purge(self: SqliteEffects[SyncConnection], *, older_than: Duration) -> int: ...
    @overload
    def purge(self: SqliteEffects[AsyncConnection], *, older_than: Duration) -> Awaitable[int]: ...
    def purge(self, *, older_than: Duration) -> Any:
        """Delete old markers, in the transaction that is open; nothing else ever deletes one.

        Those that count for a task which is stored and has not completed are kept, because it may still run.

        Args:
            older_than: how long ago they were made; at least as long as a task with the same `idempotency_key` may
                still be enqueued.

        Returns:
            How many were deleted.

        Raises:
            StorageError: as for `done`.
        """
        not_after = to_micros(self._clock.now() - as_timedelta(older_than, "older_than"))
        return self._transaction.run(
            "purge", lambda session: session.database.execute(sql.PURGE_MARKERS, (not_after,)).rowcount
        )
