"""`QueueStorage`: the required methods, the consumer lock, the reads with defaults, then the capabilities."""

import operator
import weakref
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from collections.abc import Set as AbstractSet
from datetime import datetime
from typing import Any

from durable_queue._core.errors import (
    CorruptRecordError,
    QueueInUseError,
    StorageError,
    TaskAlreadyExistsError,
)
from durable_queue._core.model.states import Survey
from durable_queue._core.model.tasks import ACTIVE_STATUSES, CLAIMABLE_STATUSES, StoredTask, TaskStatus
from durable_queue._core.storage.capabilities import CacheEntry, Capability, RelayLog, StorageListener
from durable_queue._core.storage.changes import Change, Delete, Save, Update
from durable_queue._core.storage.keys import KeysInUse
from durable_queue._core.storage.mailbox import Mailbox
from durable_queue._core.storage.ordering import counted, counted_by_minute, is_eligible, order_key, ready_key
from durable_queue._core.storage.values import KeyHeads, ReadyHead, Rewrite, StoredStep, TaskFilter
from durable_queue._core.util.json_text import JsonText

PAGE_SIZE = 100
"""How many records the defaults ask for at a time."""

NO_STEPS = "this storage keeps no steps; use a built-in storage, or make the steps a chain of tasks"


class QueueStorage(ABC):
    """The base class of storage adapters.

    An adapter implements the thirteen abstract methods. The other reads have defaults that are built from those:
    override one where a single query does better. Whatever else it can do, it declares in `capabilities`.

    *Order* means oldest `created_at` first, then `sequence`, then `id`. *Ready order* means highest `priority` first,
    then that order. *Eligible at an instant* means pending or retryScheduled, not held, and `next_attempt_at` None or
    not after the instant.

    Attributes:
        capabilities: what the queue may rely on; see `Capability`.
        identity: names the store: the same for every object that has it open, and for no other store. With None, a
            Dask cluster keeps the results that a crash has orphaned a little longer.
        consumer_mailbox: with `Capability.REQUESTS`, carries calls from other processes; without it they raise
            QueueInUseError.
        relay_log: with `Capability.RELAY`, keeps what quick tasks have done until that is stored.
    """

    capabilities: Capability = Capability.NONE
    identity: str | None = None
    consumer_mailbox: Mailbox | None = None
    relay_log: RelayLog | None = None
    _weak_listener: weakref.ref[StorageListener] | None = None

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        reads = {"get_ready", "read_ahead", "read_past"}
        nearest = next(base for base in cls.__mro__ if not reads.isdisjoint(vars(base)))
        if "read_past" not in vars(nearest):
            # An inherited `read_past` would bypass the reads that this class overrides. The default is made of them.
            cls.read_past = QueueStorage.read_past  # type: ignore[method-assign]  # on purpose

    # The thirteen methods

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
        """Return the first record, in order, with this key that is pending, waiting, running or retryScheduled.

        With `Capability.IN_ORDER`, the key of a record is its `indexed_key`.
        """

    @abstractmethod
    async def get_waiting_dependents(self, task_id: str) -> list[StoredTask]:
        """Return the waiting records whose `depends_on` holds this id, in order."""

    @abstractmethod
    async def get_by_group(self, group: str, *, status: TaskStatus | None = None) -> list[StoredTask]:
        """Return the records of a group, in order, all or those of one status."""

    # Writing several changes, and closing

    async def apply(self, changes: Sequence[Change]) -> None:
        """Apply changes in order.

        With `Capability.ATOMIC`: all of them or none, whatever happens. The default does one after the other and,
        when one fails, deletes what this call had inserted. Doing the same list twice must be safe, because the queue
        repeats a call whose outcome it does not know. The queue writes tasks through this method only.

        Raises:
            TaskAlreadyExistsError: a `Save` found another record under its id.
            TaskNotFoundError: an `Update` found none.
            WriteConflictError: the `preconditions` of a change do not hold. With `Capability.ATOMIC` they are
                checked in the transaction; the default does not check them.
        """
        saved: list[str] = []
        try:
            for change in changes:
                if isinstance(change, Save):
                    if await _save_unless_equal(self, change.task):
                        saved.append(change.task.id)
                elif isinstance(change, Update):
                    await self.update(change.task)
                elif isinstance(change, Delete):
                    await self.delete(change.task_id)
                else:
                    raise NotImplementedError(
                        f"{type(self).__name__} declares a capability that needs `apply` to take "
                        f"{type(change).__name__}; override `apply`"
                    )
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

    async def close(self) -> None:  # noqa: B027 - optional
        """Close files and threads; closing twice is a no-op. Default: nothing to do."""

    # The consumer

    async def acquire_consumer(self) -> None:
        """Take the consumer lock of this store; it ends with its process. Default: a lock on this object only.

        Raises:
            QueueInUseError: it is held already, through this object or another.
        """
        if getattr(self, "_consumer_claimed", False):
            raise QueueInUseError("another live queue consumes this storage object")
        self._consumer_claimed = True

    async def release_consumer(self) -> None:
        """Release the consumer lock; a no-op without it."""
        self._consumer_claimed = False

    @property
    def consumer_listener(self) -> StorageListener | None:
        """The queue that consumes through this object, or None. The queue sets it, and an adapter calls it.

        It is held weakly, so that a queue that is dropped without a stop does not live on in its storage.
        """
        return None if self._weak_listener is None else self._weak_listener()

    @consumer_listener.setter
    def consumer_listener(self, listener: StorageListener | None) -> None:
        self._weak_listener = None if listener is None else weakref.ref(listener)

    def notify_lock_lost(self, *, stays_open: bool = False) -> Callable[[], bool] | None:
        """Tell the consuming queue, if any, that it has lost the consumer lock, and drop it as the listener.

        An adapter calls this in the queue's event loop: from a `close` that releases the lock, and when it finds that
        another queue has had the lock.

        Args:
            stays_open: whether the storage can still be used; the queue then stands by until the lock is free.

        Returns:
            If there is such a queue, a function for any thread that says whether a handler still runs which the queue
            could not cancel, such as one in a thread. A `close` should keep the lock that long if it can.
        """
        listener, self.consumer_listener = self.consumer_listener, None
        return None if listener is None else listener.lock_lost(stays_open=stays_open)

    # Reads with a default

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

    async def get_key_heads(
        self,
        now: datetime,  # noqa: ARG002 - for overrides, like the others
        task_type: str,  # noqa: ARG002
        since: tuple[int, datetime] | None = None,  # noqa: ARG002
    ) -> KeyHeads | None:
        """Return where the eligible records of each `limit_key` of a type begin, without walking a key's backlog.

        The default returns None, for a storage without such an index. The queue then walks the records for each claim.

        Args:
            now: the instant.
            task_type: the type name.
            since: the `mark` of an earlier answer and its instant, which is not after `now`. Then only the records
                count that were inserted since, or whose `next_attempt_at` is after that instant.
        """
        return None

    async def get_ready_of_keys(
        self, now: datetime, limit: int, task_type: str, keys: Collection[str]
    ) -> list[StoredTask]:
        """Return the first eligible records of each of these values of `limit_key`, all of them in ready order.

        The queue asks only if `get_key_heads` answers, so override both or neither.

        Args:
            now: the instant.
            limit: how many records of each key; fewer only if it has no more.
            task_type: the type name.
            keys: the keys; a backlog of other keys must not slow the answer.

        Raises:
            ValueError: `limit` is below 1.
        """
        check_limit(limit)
        found: dict[str | None, list[StoredTask]] = {key: [] for key in keys}
        for status in CLAIMABLE_STATUSES:
            async for page in pages(self, status):
                for task in page:
                    if task.type == task_type and task.limit_key in found and is_eligible(task, now):
                        found[task.limit_key].append(task)
        firsts = (task for tasks in found.values() for task in sorted(tasks, key=ready_key)[:limit])
        return sorted(firsts, key=ready_key)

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
        before it writes their outcome. A dependent is decided when it `waits_for` no other active dependency,
        or when its policy is not ``RUN`` and one of the ids is stored as failed or cancelled, or is not stored.
        Returning more waiting dependents than these is correct and only slower; the default returns all.
        """
        return await self.get_waiting_dependents_of(ids)

    async def get_blocked_by(self, ids: Collection[str]) -> list[StoredTask]:
        """Return the waiting dependents that cannot complete unless these ids do, each once, in order.

        The queue asks when tasks have failed. It spares a join that `StoredTask.tolerates` them from being read for
        each one. Returning more waiting dependents is correct and only slower; the default returns all.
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

    async def get_held_ids(self, error_type: str) -> Collection[str]:
        """Return the ids of the active held records whose last failure is of a type, each once, in any order.

        The queue calls this at start to find parked tasks. Naming other held ones is correct and only slower.
        """
        return [
            task.id
            for status in ACTIVE_STATUSES
            async for page in pages(self, status)
            for task in page
            if task.held and task.last_failure is not None and task.last_failure.error_type == error_type
        ]

    async def get_ids_ending(self, suffix: str, limit: int) -> Collection[str]:
        """Return up to `limit` of the ids that end with a suffix, in any order. Default: a walk over all records."""
        found: set[str] = set()
        for status in TaskStatus:
            async for page in pages(self, status):
                found.update(task.id for task in page if task.id.endswith(suffix))
        return sorted(found)[:limit]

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

    async def count_by_minute(self, status: TaskStatus, since: datetime, limit: int) -> dict[datetime, int]:
        """Return how many records of a status have their `updated_at` in each minute, for the dashboard's chart.

        A key is the beginning of a minute, in UTC. Minutes without a record are absent. The default reads every record
        of the status.

        Args:
            status: the status to count.
            since: the beginning of the first minute. A record that changed earlier is counted in that minute.
            limit: count only this many records, the last ones in order.

        Raises:
            ValueError: `limit` is below 1.
        """
        check_limit(limit)
        instants: deque[datetime] = deque(maxlen=limit)
        async for page in pages(self, status):
            instants.extend(task.updated_at for task in page)
        return counted_by_minute(instants, since)

    async def get_groups(self, limit: int, after: str | None = None) -> list[str]:
        """Return the first names of the groups that have a record, by code point. Default: a walk over all records.

        Args:
            limit: the maximum number of names.
            after: only the names that follow this one, whether or not it is still a group.

        Raises:
            ValueError: `limit` is below 1.
        """
        check_limit(limit)
        found: set[str] = set()
        for status in TaskStatus:
            async for page in pages(self, status):
                found.update(task.group for task in page if task.group and task.group > (after or ""))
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

    async def take_unreadable(self) -> list[CorruptRecordError]:
        """Return and clear the errors of the records that queries have skipped. Default: none.

        Every query but `get` leaves out a record that it cannot read and remembers it here.
        """
        return []

    # Capability.READ_AHEAD

    async def read_ahead(self, now: datetime, limit: int) -> ReadyHead:
        """Return the tasks of `get_ready` with the facts needed to cache them.

        Args:
            now: the instant.
            limit: the maximum number of records.

        Raises:
            ValueError: `limit` is below 1.
        """
        raise NotImplementedError(
            f"{type(self).__name__} does not override read_ahead, which Capability.READ_AHEAD needs"
        )

    async def read_past(
        self, now: datetime, limit: int, ids: AbstractSet[str], *, types: Collection[str] | None = None
    ) -> ReadyHead:
        """Return what `read_ahead` would if some records were not eligible.

        The queue asks when ready tasks have to wait, such as cleanups whose failed jobs still work. The default reads
        those records and drops them. Override it to pass them in the index.

        Args:
            now: the instant.
            limit: the maximum number of records.
            ids: those to leave out.
            types: only these type names, when given, as in `get_ready`.

        Raises:
            ValueError: `limit` is below 1.
        """
        check_limit(limit)
        head = await self.read_ahead(now, limit + len(ids) if types is None else 1)
        tasks = [task for task in head.tasks if task.id not in ids]
        if types is None and (tasks or head.is_all):
            is_all, with_dependents = head.is_all and len(tasks) <= limit, head.with_dependents
        else:
            # `read_ahead` knows no types, and large payloads may have ended it among the records to leave out.
            tasks = [
                task
                for task in await self.get_ready(now, limit + len(ids), types=types)
                if task.id not in ids
            ]
            is_all, with_dependents = False, {task.id for task in tasks}
        return ReadyHead(
            tasks=tasks[:limit], is_all=is_all, until=head.until, with_dependents=with_dependents
        )

    # Capability.MARKERS

    @property
    def has_markers(self) -> bool:
        """Whether `get_markers` has to be asked before a handler is called. Default: always, with the capability.

        An override saves that read. It must be true once a marker was committed before the last write through this
        object.
        """
        return Capability.MARKERS in self.capabilities

    async def get_markers(self, tasks: Collection[StoredTask]) -> dict[str, JsonText | None]:  # noqa: ARG002
        """Return, by id, those of these tasks whose effect is marked as done, with the result. Default: none.

        A marker stands for a type and an idempotency key, which is the task's id where none was given.
        """
        return {}

    # Capability.STEPS. The storage keeps `started_at`, and deletes a task's steps when it completes or deletes it.

    @property
    def has_steps(self) -> bool:
        """Whether any step may be stored. Default: always, with the capability; an override saves reads."""
        return Capability.STEPS in self.capabilities

    async def get_step_names(self, task: StoredTask) -> list[str]:
        """Return the names of the steps of a task, in the order in which they were stored."""
        raise NotImplementedError(NO_STEPS)

    async def get_step(self, task: StoredTask, name: str) -> JsonText | None:
        """Return the result of a step, or None if it is not stored."""
        raise NotImplementedError(NO_STEPS)

    async def save_steps(self, steps: Sequence[StoredStep]) -> None:
        """Store steps in one commit, except those that are stored already or whose task is completed or gone."""
        raise NotImplementedError(NO_STEPS)

    # Capability.CACHE

    async def get_entries(self, names: Collection[str]) -> dict[str, CacheEntry]:
        """Return the stored entries among these names, by name; one that cannot be read is absent."""
        raise NotImplementedError(f"{type(self).__name__} does not override get_entries")

    async def purge_entries(self, not_after: datetime, limit: int) -> int:  # noqa: ARG002
        """Delete at most `limit` of the entries whose `stored_at` is not after an instant, and return how many.

        Only the consumer calls it. The default has no entries to delete.

        Raises:
            ValueError: `limit` is below 1.
        """
        check_limit(limit)
        return 0

    async def list_entries(
        self,
        after: tuple[datetime, str],  # noqa: ARG002
        limit: int,  # noqa: ARG002
    ) -> Sequence[tuple[datetime, str, int]] | None:
        """Return `stored_at`, the name and the length of the text of the next entries, sorted by the first two.

        The default returns None, which means that the storage cannot list its entries. `DurableQueue.purge` then keeps
        all of them unless it has ``cache=True``, and `DurableQueue.reencrypt` is refused.

        Args:
            after: a `stored_at` and a name. Only the entries that sort after this pair are listed.
            limit: the most entries to list.
        """
        return None

    async def delete_entries(self, names: Collection[str]) -> None:
        """Delete the entries among these names. Only the consumer calls it, and only if `list_entries` works."""
        raise NotImplementedError(f"{type(self).__name__} does not override delete_entries")

    # Capability.LIMIT_NOTES

    async def get_limit_notes(self) -> dict[str, str]:
        """Return the texts that `SetLimitNotes` has stored, by name. The consumer reads them once, at its start."""
        raise NotImplementedError(f"{type(self).__name__} does not override get_limit_notes")

    # Capability.ENCRYPTION. Each insert passes `KeysInUse.check_new` in its transaction.

    async def get_keys_in_use(self) -> KeysInUse:
        """Return what `set_keys_in_use` has stored last, through any connection. Default: no keys."""
        return KeysInUse()

    async def set_keys_in_use(self, keys: KeysInUse, expected: KeysInUse) -> bool:
        """Replace the keys in use if they are the `expected` ones, atomically; return whether they are `keys` now."""
        raise NotImplementedError(f"{type(self).__name__} does not override set_keys_in_use")

    async def rewrite_results(self, rewrite: Rewrite, after: str | None = None) -> str | None:
        """Replace the texts of some steps, markers and requests in one transaction; the caller is the consumer.

        Args:
            rewrite: returns the new text of each.
            after: what the call before has returned, perhaps in another process; None at the beginning.

        Returns:
            Where to go on; None once all have been visited that were stored at the beginning.
        """
        raise NotImplementedError(f"{type(self).__name__} does not override rewrite_results")

    # Capability.SHARED

    async def changes_elsewhere(self) -> list[str] | None:
        """Report writes by other connections since the last call, without reading the tables if there are none.

        The consumer polls it, and calls it at once after `StorageListener.wake`.

        Returns:
            None when nothing changed; otherwise the ids of the waiting tasks that others have inserted, often none. The
            first call after `acquire_consumer` also covers tasks inserted while there was no consumer.
        """
        return None

    # Capability.REQUESTS. From the first `changes_elsewhere` under a lock on, that method and `apply` pass what others
    # have stored to `StorageListener.announce` before they return.

    async def borrow_consumer(self) -> None:
        """Do what `acquire_consumer` does, for one call: `Mailbox.consumer` then says `is_borrowed`."""
        await self.acquire_consumer()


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
