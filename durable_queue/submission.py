"""Support for adapters that enqueue inside a transaction of the application.

The adapter passes the call to a `Submitter`, which validates it and returns a `Submission`. Inside the transaction it
calls `Submission.decide` and inserts the records. The rules are those of `DurableQueue.enqueue`. For an example see
`durable_queue_sqlite.SqliteEnqueuer`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping, Sequence
from operator import itemgetter
from typing import Any, Generic, Protocol, TypeVar, Unpack, cast

from durable_queue._core.admission import Overdue, admit
from durable_queue._core.transaction import Transaction
from durable_queue._engine.calls.enqueue import FIRST, Drafter, Node, chained_nodes, listed_nodes, one_node
from durable_queue._engine.calls.options import EnqueueOptions as EnqueueOptions
from durable_queue._engine.calls.options import SharedOptions as SharedOptions
from durable_queue._engine.registry import RegisterOptions as RegisterOptions
from durable_queue._engine.registry import Registry
from durable_queue._ordering import is_expired
from durable_queue._util.checks import check_kind
from durable_queue.clock import SystemQueueClock
from durable_queue.errors import QueueClosedError, QueueStateError
from durable_queue.graph import TaskGraph, graph_nodes
from durable_queue.queue import DurableQueue
from durable_queue.serialization import Task
from durable_queue.storage import QueueStorage
from durable_queue.tasks import StoredTask

T = TypeVar("T")


class Lookups(Protocol):
    """The reads of `QueueStorage` that an enqueue needs inside a transaction.

    The coroutines must not wait for anything: they may run without an event loop.
    """

    async def get(self, task_id: str) -> StoredTask | None:
        """See `QueueStorage.get`."""

    async def get_many(self, ids: Collection[str]) -> dict[str, StoredTask]:
        """See `QueueStorage.get_many`."""

    async def get_max_sequence(self) -> int:
        """See `QueueStorage.get_max_sequence`."""

    async def find_active_by_deduplication_key(self, key: str) -> StoredTask | None:
        """See `QueueStorage.find_active_by_deduplication_key`.

        Pass over records for which `Submission.is_expired` is true: they would hide the next holder of the key.

        If the object also has `get_waiting_dependents_of`, that is used to find a task which has taken over the key
        of a running one (``deduplicate_running=False``). Otherwise the enqueue finds only the running task.
        """


class Submission(Generic[T]):
    """One validated call of enqueue."""

    def __init__(
        self, drafter: Drafter, nodes: Sequence[Node], answer: Callable[[Mapping[str, str]], T]
    ) -> None:
        self._now = drafter.clock.now()
        self._drafts = drafter.draft(nodes, self._now)
        self._created_at = drafter.created_at(self._now)
        self._ids_may_repeat = drafter.id_generator is not None
        self._answer = answer

    def is_expired(self, task: StoredTask) -> bool:
        """Whether a task is past its `expires_at` for this call, and so holds no key (S8.3)."""
        return is_expired(task, self._now)

    def decide(self, lookups: Lookups) -> tuple[list[StoredTask], T]:
        """Return the records to insert. Call it inside the transaction, with the write lock held.

        Args:
            lookups: reads what the transaction sees.

        Returns:
            The new records in order, without deduplicated ones, and the result of the call once they are inserted.

        Raises:
            Exception: as `DurableQueue.enqueue` and the others raise; nothing is to be inserted then.
        """
        tx = Transaction(cast(QueueStorage, lookups), self._now)
        ids = _run_sync(self._admit(tx)) if self._drafts else {}
        return [task for task in tx.records.values() if task is not None], self._answer(ids)

    async def _admit(self, tx: Transaction) -> dict[str, str]:
        first = await tx.storage.get_max_sequence() + 1
        # Only the consumer may cancel an expired holder of a key.
        return await admit(
            tx,
            self._drafts,
            self._created_at,
            first,
            ids_may_repeat=self._ids_may_repeat,
            overdue=Overdue.PASS_OVER,
        )


class Submitter:
    """Validates calls of enqueue and turns them into submissions.

    Args:
        queue: whose types, clock and ids are used; it need not be started, nor its storage opened. None for types that
            are registered here.
    """

    def __init__(self, queue: DurableQueue | None = None) -> None:
        check_kind(queue, DurableQueue, "queue", "a DurableQueue")
        self._queue = queue
        self._drafter = queue._drafter if queue else Drafter(Registry(), SystemQueueClock())  # noqa: SLF001 - one package

    @property
    def storage(self) -> QueueStorage | None:
        """The storage of the queue that was given, or None."""
        return self._queue._storage if self._queue else None  # noqa: SLF001 - one package

    def register(self, task_class: type[Task], **options: Unpack[RegisterOptions]) -> None:
        """Register a task class; see `DurableQueue.register`.

        Raises:
            QueueStateError: the types are those of a queue: register there, with the handler.
        """
        if self._queue is not None:
            raise QueueStateError("the types are those of the queue that was given; register this one there")
        self._drafter.registry.register(task_class, **options)

    def enqueue(self, task: Task, options: EnqueueOptions) -> Submission[str]:
        """See `DurableQueue.enqueue`."""
        return self._submission(one_node(task, options), itemgetter(FIRST))

    def enqueue_all(self, tasks: Iterable[Task], options: SharedOptions) -> Submission[list[str]]:
        """See `DurableQueue.enqueue_all`."""
        return self._submission(listed_nodes(tasks, options), lambda ids: list(ids.values()))

    def enqueue_chain(self, tasks: Iterable[Task], options: SharedOptions) -> Submission[list[str]]:
        """See `DurableQueue.enqueue_chain`."""
        return self._submission(chained_nodes(tasks, options), lambda ids: list(ids.values()))

    def enqueue_graph(
        self, graph: TaskGraph, *, key: str | None = None, group: str | None = None
    ) -> Submission[dict[str, str]]:
        """See `DurableQueue.enqueue_graph`."""
        return self._submission(graph_nodes(graph, key, group), dict)

    def _submission(self, nodes: Sequence[Node], answer: Callable[[Mapping[str, str]], T]) -> Submission[T]:
        if self._queue is not None and self._queue.is_closed:
            raise QueueClosedError("the queue is closed; make a new DurableQueue over the same storage")
        return Submission(self._drafter, nodes, answer)


def _run_sync(coroutine: Coroutine[Any, Any, T]) -> T:
    """Return the result of a coroutine that suspends only at checkpoints, without an event loop."""
    while True:
        try:
            coroutine.send(None)
        except StopIteration as stop:
            value: T = stop.value
            return value
