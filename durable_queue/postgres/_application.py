"""`PostgresEnqueuer` and `PostgresEffects`: tasks and markers that are committed with the application's own changes."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING, Any, TypeVar

import cattrs

from durable_queue.blocking import BlockingQueue
from durable_queue.clock import QueueClock
from durable_queue.errors import CorruptRecordError, StorageError, TaskNotFoundError
from durable_queue.postgres._address import DEFAULT_SCHEMA
from durable_queue.postgres._link import Row
from durable_queue.postgres._rows import keys_from_text, keys_to_text, names_to_json, read_task, searchable
from durable_queue.postgres._schema import check_version
from durable_queue.postgres._storage import PostgresQueueStorage
from durable_queue.postgres._transaction import AnyConnection, CallerTransaction
from durable_queue.postgres._writing import Call, Write
from durable_queue.queue import DurableQueue
from durable_queue.serialization import JsonText
from durable_queue.storage import KeysInUse, Preconditions, Save, StoredStep
from durable_queue.submission import Submission, TransactionReader
from durable_queue.tasks import StoredTask
from durable_queue.transactional import Effects, Enqueuer, MarkerWriter

if TYPE_CHECKING:
    from durable_queue.encryption import Keys

_T = TypeVar("_T")
ConnectionT_co = TypeVar("ConnectionT_co", bound=AnyConnection, covariant=True)


class PostgresEnqueuer(Enqueuer[ConnectionT_co]):
    """Enqueues within the application's own transaction, in the database of the queue.

        with connection.transaction():
            connection.execute("INSERT INTO orders ...")
            PostgresEnqueuer(connection, queue).enqueue(Confirm(order=7))

    The calls take and return what those of `DurableQueue` do, check the same and raise the same errors. The task is
    there once the application commits, which wakes the consumer. An error of the server aborts the transaction, as that
    of any statement does. It is raised as a `StorageError`, except a serialization failure and a deadlock.

    Args:
        connection: the application's: psycopg's `Connection`, or SQLAlchemy's `Session`, `scoped_session` or
            `Connection` over psycopg. With their asynchronous forms the methods are awaited. It may come from any pool,
            and have any isolation level.
        queue: whose types, clock, ids, keys and schema are used. It may be one that is never started, over a storage
            that is never opened, so that one function registers the types for every program. Without one, use
            `register`.
        schema: that of the queue, where none is given.
        encryption: the keys of an encrypted queue, where no queue is given.

    Raises:
        TypeError: `connection` or `queue` has another type.
        ValueError: `schema` is malformed, or not that of `queue`.
    """

    def __init__(
        self,
        connection: ConnectionT_co,
        queue: DurableQueue | BlockingQueue | None = None,
        *,
        schema: str | None = None,
        encryption: Keys | None = None,
    ) -> None:
        super().__init__(queue, encryption)
        self._own = storage if isinstance(storage := self.storage, PostgresQueueStorage) else None
        if self._own is not None and schema not in (None, self._own.schema):
            raise ValueError(
                f"the queue is in the schema {self._own.schema!r}, not {schema!r}; leave schema= out"
            )
        if schema is None:
            schema = self._own.schema if self._own else DEFAULT_SCHEMA
        self._transaction = CallerTransaction(connection, schema)

    def submit(self, submission: Submission[_T]) -> _T | Awaitable[_T]:
        """Store a validated call; it locks only the keys and the tasks that it relies on."""
        place = self._transaction.place

        async def store(call: Call) -> _T:
            [(version, identity, keys, max_sequence)] = await call("get_store")
            check_version(place, version)
            if self._own is not None and self._own.identity not in (None, identity):
                raise StorageError(f"{place}: the connection is to another database than {self._own!r}")
            transaction = _Enqueue(call, keys_from_text(keys), max_sequence)
            return await submission.store(transaction, transaction.insert)

        return self._transaction.run("enqueue", store)


class PostgresEffects(Effects[ConnectionT_co]):
    """Marks effects as done within the application's own transaction, in the database of the queue.

    A task whose effect is marked completes without a call of its handler. The marker is committed with the effect or
    not at all, so the effect happens once, also if a handler outlives the take-over by another consumer.

        with connection.transaction():
            connection.execute("UPDATE accounts SET balance = balance - %s ...")
            return PostgresEffects(connection).done(context, result=receipt)

    Args:
        connection: the application's; see `PostgresEnqueuer`.
        schema: that of the queue.
        clock: the queue's clock; the computer's by default.
        converter: the queue's converter, if it was given one.

    Raises:
        TypeError: `connection` has another type.
        ValueError: `schema` is malformed.
    """

    def __init__(
        self,
        connection: ConnectionT_co,
        *,
        schema: str = DEFAULT_SCHEMA,
        clock: QueueClock | None = None,
        converter: cattrs.Converter | None = None,
    ) -> None:
        super().__init__(clock, converter)
        self._transaction = CallerTransaction(connection, schema)

    def run(self, name: str, work: Callable[[MarkerWriter], Coroutine[Any, Any, _T]]) -> _T | Awaitable[_T]:
        """Do work in the open transaction."""

        async def checked(call: Call) -> _T:
            check_version(self._transaction.place, (await call("get_store"))[0][0])
            return await work(_Markers(call))

        return self._transaction.run(name, checked)


class _Enqueue(TransactionReader):
    """What one enqueue reads and writes."""

    has_steps = True
    capabilities = PostgresQueueStorage.capabilities

    def __init__(self, call: Call, keys: KeysInUse, max_sequence: int) -> None:
        self._call, self._keys, self._max_sequence = call, keys, max_sequence

    async def insert(self, tasks: list[StoredTask], preconditions: Preconditions) -> None:
        changes = [Save(task) for task in tasks]
        await Write(
            self._call, changes, self._keys, preconditions=[preconditions], equal_is_saved=False
        ).run()

    async def get(self, task_id: str) -> StoredTask | None:
        rows = await self._call("get_tasks", names_to_json([task_id]))
        return read_task(rows[0]) if rows else None

    async def get_many(self, ids: Collection[str]) -> dict[str, StoredTask]:
        return {task.id: task for task in _readable(await self._call("get_tasks", names_to_json(ids)))}

    async def get_max_sequence(self) -> int:
        return self._max_sequence

    async def find_active_by_deduplication_key(self, key: str) -> StoredTask | None:
        return next(iter(_readable(await self._call("get_holders", searchable(key)))), None)

    async def get_waiting_dependents_of(self, ids: Collection[str]) -> list[StoredTask]:
        return _readable(await self._call("get_dependents", names_to_json(ids), True, False))

    async def get_dependent_ids(self, ids: Collection[str]) -> Collection[str]:
        return [row[0] for row in await self._call("get_dependents", names_to_json(ids), False, False)]

    async def get_step_names(self, task: StoredTask) -> list[str]:
        return [name for (name,) in await self._call("get_step_names", task.id, task.created_at.isoformat())]

    async def get_keys_in_use(self) -> KeysInUse:
        return self._keys

    async def set_keys_in_use(self, keys: KeysInUse, expected: KeysInUse) -> bool:
        await self._call("set_keys", keys_to_text(keys), keys_to_text(expected))
        self._keys = keys_from_text((await self._call("get_store"))[0][2])
        return self._keys == keys

    async def is_consumed(self) -> bool:
        rows = await self._call("get_consumer")
        return bool(rows) and not json.loads(rows[0][0]).get("borrowed")


class _Markers(MarkerWriter):
    def __init__(self, call: Call) -> None:
        self._call = call

    async def get_keys_in_use(self) -> KeysInUse:
        return keys_from_text((await self._call("hold_keys"))[0][0])

    async def add_marker(
        self, task_id: str, key: str, result_text: JsonText | None, made_at: datetime
    ) -> tuple[str, str | None] | None:
        text = None if result_text is None else str(result_text)
        for is_new, marked_by, result in await self._call(
            "add_marker", task_id, key, text, made_at.isoformat()
        ):
            return None if is_new else (marked_by, result)
        raise TaskNotFoundError(task_id)

    async def add_step(self, step: StoredStep) -> bool:
        values = step.task_id, step.created_at.isoformat(), step.name, str(step.result_text)
        [(is_new,)] = await self._call("add_step", *values)
        if is_new is None:
            raise TaskNotFoundError(step.task_id)
        return bool(is_new)

    async def purge_markers(self, not_after: datetime) -> int:
        return int((await self._call("purge_markers", not_after.isoformat()))[0][0])


def _readable(rows: Iterable[Row]) -> list[StoredTask]:
    tasks = []
    for row in rows:
        with suppress(CorruptRecordError):
            tasks.append(read_task(row))
    return tasks
