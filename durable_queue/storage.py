"""The interface between the queue and its storage.

A storage keeps, orders and finds records. It does not read the clock, settle dependencies or publish events: the
queue does that once for all adapters.

An adapter must implement the thirteen abstract methods. The others have defaults built from those and are overridden
where one transaction or one query does better. Every method is atomic on its own and safe against concurrent calls
from the queue's event loop; cancelling a caller never leaves half of it done. The queue treats any exception as a
fault of the storage, and retries its own work.

The numbered clauses are in ``docs/reference/storage-contract.md``; `contract_tests.QueueStorageContract` checks them.
"""

from __future__ import annotations

import operator
import weakref
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from datetime import datetime
from typing import Any, ClassVar, NamedTuple

import attrs

from durable_queue._ordering import counted, is_eligible, order_key, ready_key
from durable_queue._util.json_text import JsonText
from durable_queue.changes import Change as Change
from durable_queue.changes import Delete as Delete
from durable_queue.changes import KnownDependents as KnownDependents
from durable_queue.changes import Preconditions as Preconditions
from durable_queue.changes import Save as Save
from durable_queue.changes import Update as Update
from durable_queue.changes import WriteConflictError as WriteConflictError
from durable_queue.errors import CorruptRecordError, QueueInUseError, StorageError, TaskAlreadyExistsError
from durable_queue.health import Survey as Survey
from durable_queue.mailbox import Mailbox
from durable_queue.tasks import ACTIVE_STATUSES, CLAIMABLE_STATUSES, StoredTask, TaskStatus

PAGE_SIZE = 100
"""How many records the defaults ask for at a time."""

_NO_STEPS = "this storage keeps no steps; use SQLite or memory, or make the steps a chain of tasks"


@attrs.frozen(kw_only=True)
class ReadyHead:
    """The first tasks in ready order at an instant, with the facts needed to cache them.

    Attributes:
        tasks: in ready order, as `QueueStorage.get_ready` gives them.
        is_all: whether nothing else was eligible.
        until: the earliest `next_attempt_at` after the instant of all records that can be claimed; None if there is
            none. Nothing becomes eligible before it by the passing of time.
        with_dependents: the ids among `tasks` that the `depends_on` of any stored record may hold.
    """

    tasks: list[StoredTask]
    is_all: bool
    until: datetime | None
    with_dependents: Collection[str]


class TaskFilter(NamedTuple):
    """Which records `QueueStorage.get_matching` returns; None matches any value, and `only_held` means active too."""

    statuses: frozenset[TaskStatus] = frozenset(TaskStatus)
    type: str | None = None
    group: str | None = None
    name: str | None = None
    only_held: bool = False

    def matches(self, task: StoredTask) -> bool:
        """Whether a record is among them."""
        return (
            task.status in self.statuses
            and self.type in (None, task.type)
            and self.group in (None, task.group)
            and self.name in (None, task.name)
            and (not self.only_held or (task.held and not task.status.is_terminal))
        )


@attrs.frozen
class StoredStep:
    """The result of a `TaskContext.step`; it belongs to the task with this id and `created_at`."""

    task_id: str
    created_at: datetime
    name: str
    result_text: JsonText = attrs.field(repr=False)


class QueueStorage(ABC):
    """The base class of storage adapters. See the module for the rules that hold for every method.

    *Order* means oldest `created_at` first, then `sequence`, then `id`. *Ready order* means highest `priority` first,
    then that order. *Eligible at an instant* means pending or retryScheduled, not held, and `next_attempt_at` None or
    not after the instant.

    Attributes:
        atomic: whether `apply` is all-or-nothing; the queue then puts a whole step into one call.
        consumed_by: the queue that has claimed this object, held weakly. Queues set it, so that another one of the same
            program can wake it; an adapter leaves it alone.
        consumer_mailbox: carries calls from other processes; without one they raise QueueInUseError.
    """

    atomic: ClassVar[bool] = False
    consumed_by: weakref.ref[Any] | None = None
    consumer_mailbox: Mailbox | None = None

    @abstractmethod
    async def save(self, task: StoredTask) -> None:
        """Insert a new record.

        Raises:
            TaskAlreadyExistsError: the id is stored already, with whatever record.
        """

    @abstractmethod
    async def get(self, task_id: str) -> StoredTask | None:
        """Return the current record, or None.

        Raises:
            CorruptRecordError: the record is there and cannot be read.
        """

    @abstractmethod
    async def update(self, task: StoredTask) -> None:
        """Replace the record of an existing id; doing it again with the same record changes nothing.

        Raises:
            TaskNotFoundError: the id is not stored.
        """

    @abstractmethod
    async def delete(self, task_id: str) -> None:
        """Remove a record, readable or not; a no-op when it is gone."""

    @abstractmethod
    async def get_pending(self) -> list[StoredTask]:
        """Return every pending record, in order."""

    @abstractmethod
    async def get_by_status(
        self, status: TaskStatus, *, limit: int | None = None, after: StoredTask | None = None
    ) -> list[StoredTask]:
        """Return the records of one status, in order.

        Args:
            status: the status to select.
            limit: the maximum number of records; None for all.
            after: only what comes later in the order than this record, whether or not it is still stored.

        Raises:
            ValueError: `limit` is below 1.
        """

    @abstractmethod
    async def get_next_ready(self, now: datetime) -> StoredTask | None:
        """Return the first record in ready order that is eligible at `now`, or None."""

    @abstractmethod
    async def get_next_wake_at(self) -> datetime | None:
        """Return the earliest `next_attempt_at`, or None.

        Of all pending and retryScheduled records that are not held, overdue ones included.
        """

    @abstractmethod
    async def get_max_sequence(self) -> int:
        """Return the largest stored `sequence`, or 0."""

    @abstractmethod
    async def get_all(self) -> list[StoredTask]:
        """Return every record, in order."""

    @abstractmethod
    async def find_active_by_deduplication_key(self, key: str) -> StoredTask | None:
        """Return the first record, in order, with this key that is pending, waiting, running or retryScheduled."""

    @abstractmethod
    async def get_waiting_dependents(self, task_id: str) -> list[StoredTask]:
        """Return the waiting records whose `depends_on` holds this id, in order."""

    @abstractmethod
    async def get_by_group(self, group: str, *, status: TaskStatus | None = None) -> list[StoredTask]:
        """Return the records of a group, in order, all or those of one status."""

    async def apply(self, changes: Sequence[Change]) -> None:
        """Apply changes in order.

        Where `atomic` is true: all of them or none, whatever happens. The default does one after the other and, when
        one fails, deletes again what this call had inserted. Doing the same list twice must be safe, because
        the queue repeats a call whose outcome it does not know.

        Raises:
            TaskAlreadyExistsError: a `Save` found another record under its id.
            TaskNotFoundError: an `Update` found none.
            WriteConflictError: the `preconditions` of a change do not hold. An atomic storage that several queues write
                to should check them in its transaction; the default does not.
        """
        saved: list[str] = []
        try:
            for change in changes:
                if isinstance(change, Save):
                    if await _save_unless_equal(self, change.task):
                        saved.append(change.task.id)
                elif isinstance(change, Update):
                    await self.update(change.task)
                else:
                    await self.delete(change.task_id)
        except Exception:
            # The next run of a schedule has to stay once the run before it is stored as started or ended.
            runs = {change.task.id for change in changes if isinstance(change, Save) and change.task.schedule}
            updated = [change.task for change in changes if isinstance(change, Update)]
            if runs and any(
                task in updated for task in (await self.get_many([t.id for t in updated])).values()
            ):
                raise
            for task_id in reversed(saved):
                await self.delete(task_id)
            raise

    async def get_ready(
        self, now: datetime, limit: int, *, types: Collection[str] | None = None
    ) -> list[StoredTask]:
        """Return the next records in ready order that are eligible at `now`.

        Args:
            now: the instant.
            limit: the maximum number of records; fewer are allowed, but at least one if any is eligible.
            types: only these type names, when given; a backlog of other types must not slow the answer.

        Raises:
            ValueError: `limit` is below 1.
        """
        check_limit(limit)
        if types is None:
            head = await self.get_next_ready(now)
            return [] if head is None else [head]
        wanted = frozenset(types)
        best: list[StoredTask] = []
        for status in CLAIMABLE_STATUSES:
            async for page in pages(self, status):
                best.extend(task for task in page if task.type in wanted and is_eligible(task, now))
                best.sort(key=ready_key)
                del best[limit:]
        return best

    async def get_ready_types(self, now: datetime) -> Collection[str]:
        """Return the type names of the records that are eligible at `now`, each once, in any order.

        The queue asks when tasks of some types may not start, so that it can ask `get_ready` for the others. Naming a
        type without an eligible record is correct and only slower.
        """
        found: set[str] = set()
        for status in CLAIMABLE_STATUSES:
            async for page in pages(self, status):
                found.update(task.type for task in page if is_eligible(task, now))
        return found

    @property
    def reads_ahead(self) -> bool:
        """Whether `read_ahead` is usable: it is overridden, and no further subclass overrides only `get_ready`."""
        order = type(self).__mro__
        ahead, ready = (
            next(place for place, kind in enumerate(order) if name in vars(kind))
            for name in ("read_ahead", "get_ready")
        )
        return ahead <= ready and order[ahead] is not QueueStorage

    async def read_ahead(self, now: datetime, limit: int) -> ReadyHead:
        """Return the tasks of `get_ready` with the facts needed to cache them.

        Override it if one query can provide all of them; the queue then claims many tasks per read. Otherwise it is
        never called (see `reads_ahead`).

        Args:
            now: the instant.
            limit: the maximum number of records.

        Raises:
            ValueError: `limit` is below 1.
        """
        raise NotImplementedError(f"{type(self).__name__} does not override read_ahead; ask get_ready")

    async def get_many(self, ids: Collection[str]) -> dict[str, StoredTask]:
        """Return the stored records among these ids, by id; what is not stored, or cannot be read, is absent."""
        found: dict[str, StoredTask] = {}
        for task_id in ids:
            try:
                task = await self.get(task_id)
            except CorruptRecordError:
                # One corrupt record must not hide the others.
                continue
            if task is not None:
                found[task_id] = task
        return found

    async def get_matching(
        self,
        wanted: TaskFilter,
        *,
        newest_first: bool = False,
        limit: int | None = None,
        after: StoredTask | None = None,
    ) -> list[StoredTask]:
        """Return the records that match a filter, in order or in reverse. The default walks the wanted statuses.

        Args:
            wanted: the filter.
            newest_first: whether to reverse the order.
            limit: the maximum number of records; None for all.
            after: only what follows this record in the chosen direction, whether or not it is still stored.

        Raises:
            ValueError: `limit` is below 1.
        """
        check_limit(limit)
        follows = operator.lt if newest_first else operator.gt

        def best(tasks: list[StoredTask]) -> list[StoredTask]:
            following = (
                task for task in tasks if after is None or follows(order_key(task), order_key(after))
            )
            return sorted(filter(wanted.matches, following), key=order_key, reverse=newest_first)[:limit]

        if wanted.group is not None:
            return best(await self.get_by_group(wanted.group))
        found: list[StoredTask] = []
        for status in wanted.statuses:
            async for page in pages(self, status):
                found += page
                if limit is not None:
                    found = best(found)
        return best(found)

    async def get_waiting_dependents_of(self, ids: Collection[str]) -> list[StoredTask]:
        """Return the waiting records whose `depends_on` holds any of these ids, each once, in order."""
        found: dict[str, StoredTask] = {}
        for task_id in ids:
            for task in await self.get_waiting_dependents(task_id):
                found[task.id] = task
        return sorted(found.values(), key=order_key)

    async def get_judgeable(self, ids: Collection[str]) -> list[StoredTask]:
        """Return the waiting dependents of these ids that may now become pending, fail or be cancelled.

        The ids count as finished even where the storage still holds them as active, because the queue asks
        before it writes their outcome. A dependent can be judged when it has no other dependency that is active, or
        when its policy is not `run` and one of the ids is stored as failed or cancelled, or is not stored. Returning
        more waiting dependents than these is correct and only slower; the default returns all.
        """
        return await self.get_waiting_dependents_of(ids)

    async def get_dependents(self, task_id: str) -> list[StoredTask]:
        """Return the records of any status whose `depends_on` holds this id, in order."""
        found: list[StoredTask] = []
        for status in TaskStatus:
            async for page in pages(self, status):
                found.extend(task for task in page if task_id in task.depends_on)
        return sorted(found, key=order_key)

    async def get_dependent_ids(self, ids: Collection[str]) -> Collection[str]:
        """Return the ids of the records of any status whose `depends_on` holds any of these ids, each once.

        The queue asks when it does not need a record, or has read it already: a record with thousands of dependencies
        is a dependent of each. Those that cannot be read may be among them. Default: from `get_dependents`.
        """
        return {task.id for task_id in ids for task in await self.get_dependents(task_id)}

    async def get_expired(self, now: datetime, limit: int) -> list[StoredTask]:  # noqa: ARG002  # for overrides
        """Return at most `limit` expired records, earliest first. Default: none.

        Those with no attempt so far that are pending, waiting or retryScheduled, held or not, and whose
        `expires_at` is not after `now`.
        """
        check_limit(limit)
        return []

    async def get_next_expiry_at(self) -> datetime | None:
        """Return the earliest `expires_at` of the records that `get_expired` is about, or None. Default: None."""
        return None

    async def count_by_status(self) -> dict[TaskStatus, int]:
        """Return how many records there are of each status; every status is a key."""
        counts = {}
        for status in TaskStatus:
            counts[status] = 0
            async for page in pages(self, status):
                counts[status] += len(page)
        return counts

    async def count_group(self, group: str) -> dict[TaskStatus, int]:
        """Return how many records of a group there are of each status; every status is a key."""
        return {status: len(await self.get_by_group(group, status=status)) for status in TaskStatus}

    async def get_ids_ending(self, suffix: str, limit: int) -> Collection[str]:
        """Return up to `limit` of the ids that end with a text, in any order. Default: a walk over all records."""
        found: set[str] = set()
        for status in TaskStatus:
            async for page in pages(self, status):
                found.update(task.id for task in page if task.id.endswith(suffix))
        return sorted(found)[:limit]

    async def survey(self, now: datetime) -> Survey:
        """Return how many unfinished records there are of each kind, and since when one has been ready.

        Called by `DurableQueue.health` and at the end of `drain`. Records that are written meanwhile
        may be counted or not.
        """
        survey = Survey()
        for status in ACTIVE_STATUSES:
            async for page in pages(self, status):
                survey = counted(survey, page, now)
        return survey

    @property
    def has_markers(self) -> bool:
        """Whether `get_markers` has to be asked before a handler is called. Default: no.

        It must be right for every marker that was committed before the last write through this object.
        """
        return False

    async def get_markers(self, tasks: Collection[StoredTask]) -> dict[str, JsonText | None]:  # noqa: ARG002
        """Return, by id, those of these tasks whose effect is marked as done, with the result. Default: none.

        A marker stands for a type and an idempotency key, which is the task's id where none was given.
        """
        return {}

    @property
    def has_steps(self) -> bool:
        """Whether any step may be stored. Default: no, and the four methods for steps raise NotImplementedError.

        A storage with steps is `atomic`, keeps `started_at`, and deletes the steps of a task in the write that
        completes or deletes it.
        """
        return False

    async def get_step_names(self, task: StoredTask) -> list[str]:
        """Return the names of the steps of a task, in the order in which they were stored."""
        raise NotImplementedError(_NO_STEPS)

    async def get_step(self, task: StoredTask, name: str) -> JsonText | None:
        """Return the result of a step, or None if it is not stored."""
        raise NotImplementedError(_NO_STEPS)

    async def save_steps(self, steps: Sequence[StoredStep]) -> None:
        """Store steps in one commit, except those that are stored already or whose task is completed or gone."""
        raise NotImplementedError(_NO_STEPS)

    async def forget_steps(self, task_ids: Collection[str], changes: Sequence[Change]) -> None:
        """Do what `apply` does, and delete the steps of some tasks in the same transaction."""
        raise NotImplementedError(_NO_STEPS)

    async def get_held_ids(self, error_type: str) -> Collection[str]:
        """Return the ids of the active held records whose last failure is of a type, each once, in any order.

        The queue calls this at start to find parked tasks. Naming other held ones is
        correct and only slower.
        """
        return [
            task.id
            for status in ACTIVE_STATUSES
            async for page in pages(self, status)
            for task in page
            if task.held and task.last_failure is not None and task.last_failure.error_type == error_type
        ]

    async def take_unreadable(self) -> list[CorruptRecordError]:
        """Return and clear the errors of the records that queries have skipped. Default: none.

        Every query but `get` leaves out a record that it cannot read and remembers it here.
        """
        return []

    async def changes_elsewhere(self) -> list[str] | None:
        """Report writes by other connections since the last call, without reading the tables if there are none.

        Returns:
            None when nothing changed; otherwise the ids of the waiting tasks that others have inserted, often none. The
            first call after `acquire_consumer` also covers tasks inserted while there was no consumer.
            Overriding this method makes the queue poll it. Default: None.
        """
        return None

    async def acquire_consumer(self) -> None:
        """Claim the right to consume this store; the claim dies with its process. Default: per object.

        Raises:
            QueueInUseError: it is claimed already, through this object or another.
        """
        if getattr(self, "_consumer_claimed", False):
            raise QueueInUseError("another live queue consumes this storage object")
        self._consumer_claimed = True

    async def release_consumer(self) -> None:
        """Release the consumer claim; a no-op without one."""
        self._consumer_claimed = False

    def end_claim(self, *, stays_open: bool = False) -> Callable[[], bool] | None:
        """Notify the consuming queue, if any, that it has lost its claim.

        An adapter calls this from a `close` that releases the claim, and when another queue has had the claim.

        Args:
            stays_open: whether the storage can still be used; the queue then stands by until the claim is free.

        Returns:
            If there is such a queue, a function for any thread that says whether one of its handlers still runs. A
            `close` that can should keep the claim so long.
        """
        consumer = None if self.consumed_by is None else self.consumed_by()
        self.consumed_by = None
        if consumer is None:
            return None
        is_working: Callable[[], bool] = (
            consumer.lose_claim(stays_open=True) if stays_open else consumer.lose_claim()
        )
        return is_working

    async def close(self) -> None:  # noqa: B027  # most adapters have something to close, not all
        """Close files and threads; closing twice is a no-op. Default: nothing to do."""


async def pages(storage: QueueStorage, status: TaskStatus) -> AsyncIterator[list[StoredTask]]:
    """Yield all records of a status in order, `PAGE_SIZE` at a time.

    Raises:
        StorageError: a page does not come after the one before, so that the walk would never end.
    """
    after: StoredTask | None = None
    while page := await storage.get_by_status(status, limit=PAGE_SIZE, after=after):
        if after is not None and order_key(page[0]) <= order_key(after):
            raise StorageError(f"{type(storage).__name__}.get_by_status ignores `after`; see C4.12")
        yield page
        after = page[-1]


def check_limit(limit: int | None) -> None:
    """Raise ValueError unless a limit is None or at least 1."""
    if limit is not None and limit < 1:
        raise ValueError(f"limit must be at least 1, not {limit}")


async def _save_unless_equal(storage: QueueStorage, task: StoredTask) -> bool:
    try:
        await storage.save(task)
    except TaskAlreadyExistsError:
        if await storage.get(task.id) != task:
            raise
        return False
    return True
