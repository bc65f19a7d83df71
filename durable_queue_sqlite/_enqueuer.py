"""`SqliteEnqueuer`: tasks that are stored with the application's own changes, or not at all."""

from __future__ import annotations

from collections.abc import Awaitable, Collection
from typing import TYPE_CHECKING, Any

import durable_queue.transactional  # an annotation names the queues through the package, which loads them on request
from durable_queue.storage import KeysInUse, TaskFilter
from durable_queue.submission import Submission, TransactionReader
from durable_queue.tasks import StoredTask
from durable_queue.transactional import Enqueuer
from durable_queue_sqlite._caller_transaction import AsyncConnection, CallerTransaction, SyncConnection
from durable_queue_sqlite._file.opening import identity
from durable_queue_sqlite._operations import encrypting, reading, step_rows, writing
from durable_queue_sqlite._session import Session
from durable_queue_sqlite._sql import queries
from durable_queue_sqlite._storage import CAPABILITIES, SqliteQueueStorage
from durable_queue_sqlite._wake.wake_ups import expect_commit

if TYPE_CHECKING:
    from durable_queue.encryption import Keys


class SqliteEnqueuer[ConnectionT: SyncConnection | AsyncConnection](Enqueuer[ConnectionT]):
    """Enqueues within the application's own transaction, in the file of the queue.

        with db:
            db.execute("INSERT INTO orders ...")
            SqliteEnqueuer(db, queue).enqueue(Confirm(order=7))

    The calls take and return what those of `DurableQueue` do, check the same and raise the same errors. Only the
    options ``replace`` and ``max_delay`` are refused. The task is there once the application commits, and a running
    queue starts it within a second of that.

    Args:
        connection: the application's: a `sqlite3.Connection`, or SQLAlchemy's `Session`, `scoped_session` or
            `Connection`. With an `aiosqlite.Connection`, `AsyncSession`, `async_scoped_session` or ``AsyncConnection``
            the methods are awaited. Its transaction and its settings are left alone.
        queue: whose types, clock, ids and keys are used. It may be one that is never started, over a storage that is
            never opened, so that one function registers the types for every program. Without one, use `register`.
        encryption: the keys of an encrypted queue, where no queue is given.

    Raises:
        TypeError: `connection` or `queue` has another type.
    """

    def __init__(
        self,
        connection: ConnectionT,
        queue: durable_queue.DurableQueue | durable_queue.BlockingQueue | None = None,
        *,
        encryption: Keys | None = None,
    ) -> None:
        super().__init__(queue, encryption)
        storage = self._queue_storage
        self._transaction = CallerTransaction(
            connection, storage.path if isinstance(storage, SqliteQueueStorage) else None
        )

    def _submit[T](self, submission: Submission[T]) -> T | Awaitable[T]:
        """Store a validated call, with the write lock held."""

        def store(session: Session) -> T:
            tasks, answer = submission.decide(_Lookups(session, submission))
            if tasks:
                writing.insert(session, tasks)
                expect_commit(identity(session.path))
            return answer

        return self._transaction.run("enqueue", store)


class _Lookups(TransactionReader):
    """What the open transaction sees."""

    has_steps = True
    capabilities = CAPABILITIES

    def __init__(self, session: Session, submission: Submission[Any]) -> None:
        self._session = session
        self._submission = submission

    async def get(self, task_id: str) -> StoredTask | None:
        return reading.get(self._session, task_id)

    async def get_many(self, ids: Collection[str]) -> dict[str, StoredTask]:
        return reading.get_many(self._session, ids)

    async def get_matching(self, wanted: TaskFilter, **_: Any) -> list[StoredTask]:
        return reading.get_matching(self._session, wanted, newest_first=True, limit=1, after=None)

    async def get_max_sequence(self) -> int:
        return reading.get_max_sequence(self._session)

    async def find_active_by_deduplication_key(self, key: str) -> StoredTask | None:
        found = self._session.records(self._session.fetch(queries.GET_ACTIVE_BY_KEY, (key,)))
        return next((task for task in found if not self._submission.is_expired(task)), None)

    async def get_waiting_dependents_of(self, ids: Collection[str]) -> list[StoredTask]:
        rows = self._session.fetch(queries.GET_WAITING_DEPENDENTS, (reading.as_json(ids),))
        return self._session.records(rows)

    async def get_dependent_ids(self, ids: Collection[str]) -> Collection[str]:
        return [row[0] for row in self._session.fetch(queries.GET_DEPENDENT_IDS, (reading.as_json(ids),))]

    async def get_step_names(self, task: StoredTask) -> list[str]:
        return step_rows.names(self._session, task)

    async def get_keys_in_use(self) -> KeysInUse:
        return self._session.read_keys()

    async def set_keys_in_use(self, keys: KeysInUse, expected: KeysInUse) -> bool:
        return encrypting.set_keys(self._session, keys, expected)

    async def is_consumed(self) -> bool:
        holder = self._session.consumer_lock.holder()
        return holder is not None and not holder.is_borrowed
