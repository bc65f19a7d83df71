"""Which tasks start next: the ready order, read ahead, under the limits of the moment."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Awaitable, Callable, Collection, Sequence
from collections.abc import Set as AbstractSet
from datetime import datetime
from itertools import takewhile
from typing import Protocol

from durable_queue._boundary import StorageBoundary
from durable_queue._core import transitions
from durable_queue._core.concluding import conclude
from durable_queue._core.dependencies import end_expired, settle
from durable_queue._core.failures import parked_failure
from durable_queue._core.keys import Successors
from durable_queue._core.precedence import may_have_to_wait
from durable_queue._core.transaction import Transaction
from durable_queue._ordering import ReadyKey, is_eligible, is_expired, ready_key
from durable_queue.events import TaskStarted
from durable_queue.outcomes import Completed
from durable_queue.tasks import CLAIMABLE_STATUSES, TERMINAL_STATUSES, StoredTask, TaskStatus

MAX_SKIPPED = 500
"""How many ready tasks of one type a claim looks past, because they are parked or their key of a rate has to wait."""

MAX_HIDDEN = 100
"""How many more ready tasks are read at most, to make up for those that the transaction has changed."""

MIN_AHEAD, ROUNDS_AHEAD, MAX_AHEAD = 64, 4, 256
"""How many tasks are read ahead: enough for some rounds of all slots, within bounds."""

HITS_PER_WRITE = 128
"""How many hits in the cache of results share one write at most."""

_NO_LONGER_READY = frozenset({TaskStatus.RUNNING, TaskStatus.CANCELLED})


class StartLimits(Protocol):
    """Limits, rates and gates during one transaction; each admitted task counts against the next one."""

    @property
    def has_closed_types(self) -> bool:
        """Whether there is a type of which no task may start now."""

    def is_closed(self, task_type: str) -> bool:
        """Whether no task of a type may start now."""

    def admits(self, task: StoredTask) -> bool:
        """Whether a task may start now; it keeps its place otherwise."""


class KeyedTasks(Protocol):
    """The ready tasks of the types that have a limit for each key, during one transaction."""

    @property
    def types(self) -> Collection[str]:
        """The names of these types."""

    @property
    def has_ready(self) -> bool:
        """Whether such tasks were ready when they were last asked for."""

    def keep_only(self, ready_types: Collection[str]) -> None:
        """Take note that no other type has ready tasks."""

    async def next_ready(
        self, task_type: str, limit: int, without: Collection[str]
    ) -> tuple[list[StoredTask], ReadyKey | None]:
        """Return the best tasks of a type whose keys have room, and the first place whose key is unknown."""


async def claim_next(
    tx: Transaction,
    slots: int,
    cache: ReadyCache,
    *,
    reason_to_park: Callable[[StoredTask], str | None],
    keeps_back: Callable[[StoredTask, Sequence[StoredTask]], Awaitable[bool]] | None = None,
    limits: StartLimits | None = None,
    keyed: KeyedTasks | None = None,
    without: Collection[str] = (),
    successors: Successors | None = None,
    begin_resolving: Callable[[StoredTask], bool] | None = None,
) -> list[StoredTask]:
    """Claim the next tasks that may start, and return their running records.

    Args:
        tx: takes the claims, and the tasks that were found expired or had to be parked.
        slots: how many to claim at most.
        cache: the head of the stored ready order.
        reason_to_park: says why this program cannot run a task, or None.
        keeps_back: whether a task has to let another go first, given the claims so far.
        limits: None when nothing is limited.
        keyed: None when no type has a limit for each key.
        without: ids that must not be claimed.
        successors: the keys whose next holders have to wait.
        begin_resolving: begins to resolve a task's type if that is unknown, and returns whether the search has to end.
    """
    search = _Search(tx, slots, limits, keyed, without)
    while len(search.claimed) < slots and not search.has_stopped:
        ready = await search.read_ready(cache)
        if successors is not None:
            # A holder may have expired in this transaction.
            successors.add(tx.stopping)
        # After the read, because another process may have inserted a successor just before it.
        if not ready or (successors and await successors.hold_back(tx)):
            break
        skipped_before = len(search.skipped)
        if expired := await search.claim_among(ready, reason_to_park, keeps_back, begin_resolving):
            await settle(tx, [end_expired(tx, task) for task in expired])
            if search.has_changed_too_much():
                break
        elif len(search.skipped) == skipped_before:
            # No task has dropped out, so another read would find nothing new.
            break
    return search.claimed


class _Search:
    """The steps of `claim_next`, and what it remembers from one read of ready tasks to the next.

    Attributes:
        claimed: the running records so far.
        skipped: the ids that further reads leave out.
        has_stopped: whether `begin_resolving` has ended the search.
    """

    has_stopped = False

    def __init__(
        self,
        tx: Transaction,
        slots: int,
        limits: StartLimits | None,
        keyed: KeyedTasks | None,
        without: Collection[str],
    ) -> None:
        self.claimed: list[StoredTask] = []
        self.skipped = set(without)
        self._tx, self._slots = tx, slots
        self._limits, self._keyed = limits, keyed
        self._skipped_by_type: dict[str, int] = {}
        self._given_up: set[str] = set()

    async def read_ready(self, cache: ReadyCache) -> list[StoredTask]:
        """Return the next ready tasks in order, without the skipped ones."""
        limits, keyed = self._limits, self._keyed
        count = max(self._slots - len(self.claimed), len(self.skipped))
        if self._given_up or (limits and limits.has_closed_types) or (keyed and keyed.has_ready):
            return await self._read_by_type(cache, count)
        ready = await _next_ready(self._tx, cache, count, self.skipped, None)
        if keyed and any(task.type in keyed.types for task in ready):
            return await self._read_by_type(cache, count)
        return ready

    async def _read_by_type(self, cache: ReadyCache, count: int) -> list[StoredTask]:
        """Read only the types that may start, so that the backlog of a type or a key that has to wait is not walked."""
        limits, keyed = self._limits, self._keyed
        types = await _ready_types(self._tx)
        if keyed:
            keyed.keep_only(types)
        types = {name for name in types - self._given_up if limits is None or not limits.is_closed(name)}
        return await _next_of_types(self._tx, cache, count, self.skipped, types, keyed=keyed)

    async def claim_among(
        self,
        ready: Sequence[StoredTask],
        reason_to_park: Callable[[StoredTask], str | None],
        keeps_back: Callable[[StoredTask, Sequence[StoredTask]], Awaitable[bool]] | None,
        begin_resolving: Callable[[StoredTask], bool] | None,
    ) -> list[StoredTask]:
        """Claim or skip these tasks in order while slots are free; return those that were found expired."""
        tx = self._tx
        expired = []
        hides_others = False
        for task in ready:
            if task.expires_at is not None and is_expired(task, tx.now):
                expired.append(task)
            elif len(self.claimed) == self._slots:
                break
            elif keeps_back and may_have_to_wait(task) and await keeps_back(task, self.claimed):
                # It does not count towards `MAX_SKIPPED`, because what it waits for may be further back in its type.
                self.skipped.add(task.id)
                hides_others |= self._keyed is not None and task.type in self._keyed.types
            elif hides_others:
                # Only as many tasks of a key were read as may start, so the next of that key may come before this one.
                break
            elif begin_resolving is not None and begin_resolving(task):
                self.has_stopped = True
                break
            elif (reason := reason_to_park(task)) is not None:
                tx.put(transitions.park(task, parked_failure(task, reason, at=tx.now), tx.now))
                self._skip(task)
            elif self._limits is None or self._limits.admits(task):
                self.claimed.append(claim(tx, task))
            else:
                self._skip(task)
        return expired

    def _skip(self, task: StoredTask) -> None:
        """Leave a task out of further reads, and its whole type after `MAX_SKIPPED` such tasks."""
        self.skipped.add(task.id)
        self._skipped_by_type[task.type] = self._skipped_by_type.get(task.type, 0) + 1
        if self._skipped_by_type[task.type] > MAX_SKIPPED:
            self._given_up.add(task.type)

    def has_changed_too_much(self) -> bool:
        """Whether to leave the rest to the next transaction, because a read by key has to pass every changed task."""
        return bool(self._keyed and self._keyed.has_ready) and len(self._tx.records) > MAX_HIDDEN


class Hits(Protocol):
    """The part of the cache of results that judges ready tasks."""

    def may_hit(self, task: StoredTask) -> bool:
        """Whether it is worth asking about a task."""

    async def leading_hits(self, tasks: Sequence[StoredTask]) -> list[Completed]:
        """Return the outcomes of the first of these tasks, as far as the cache has their results."""


async def complete_hits(tx: Transaction, cache: ReadyCache, hits: Hits) -> bool:
    """Complete the next ready tasks as far as the cache has their results; return whether more hits may follow."""
    head = await _next_ready(tx, cache, 1, set(), None)
    if not (head and _starts_plainly(head[0]) and hits.may_hit(head[0])):
        return False
    ready = list(takewhile(_starts_plainly, await _next_ready(tx, cache, HITS_PER_WRITE, set(), None)))
    outcomes = await hits.leading_hits(ready) if ready else []
    pairs = zip(ready, outcomes, strict=False)
    await settle(tx, [conclude(tx, claim(tx, task), outcome, at=tx.now) for task, outcome in pairs])
    return len(outcomes) == HITS_PER_WRITE


def _starts_plainly(task: StoredTask) -> bool:
    """Whether no rule of `claim_next` but the limits can keep a ready task from starting."""
    return task.expires_at is None and task.deduplication_key is None and not may_have_to_wait(task)


def claim(tx: Transaction, task: StoredTask) -> StoredTask:
    """Claim one task and return its running record."""
    if task.schedule is not None:
        tx.used_runs.append((task.schedule, task))
    return tx.put(transitions.claim(task, tx.now), TaskStarted)


async def _ready_types(tx: Transaction) -> set[str]:
    made_ready = {task.type for task in tx.records.values() if task and is_eligible(task, tx.now)}
    return made_ready.union(await tx.storage.get_ready_types(tx.now))


async def _next_of_types(
    tx: Transaction,
    cache: ReadyCache,
    limit: int,
    without: set[str],
    types: set[str],
    *,
    keyed: KeyedTasks | None,
) -> list[StoredTask]:
    """Return the best ready tasks of some types, without those that have to wait for their keys."""
    plain = types.difference(keyed.types) if keyed else types
    ready = await _next_ready(tx, cache, limit, without, plain) if plain else []
    if keyed is None or plain == types:
        return ready
    # What lies behind one of these places could overtake a task that has not been read, or whose key is unknown.
    ends = [ready_key(ready[-1])] if ready else _places_of_made_ready(tx, plain, without)
    for name in types - plain:
        tasks, unknown = await keyed.next_ready(name, limit, without)
        ready += tasks
        ends += [unknown] if unknown else []
    end = min(ends, default=None)
    return sorted((task for task in ready if end is None or ready_key(task) <= end), key=ready_key)[:limit]


def _places_of_made_ready(tx: Transaction, types: set[str], without: set[str]) -> list[ReadyKey]:
    """Return the places of the tasks of some types that the transaction has made ready. A read may leave them out."""
    return [
        ready_key(task)
        for task in tx.records.values()
        if task and task.type in types and task.id not in without and is_eligible(task, tx.now)
    ]


async def _next_ready(
    tx: Transaction, cache: ReadyCache, limit: int, without: set[str], types: Collection[str] | None
) -> list[StoredTask]:
    """Return the best of the stored ready tasks and of those that the transaction has made ready."""
    made_ready = []
    hidden = 0
    for task in tx.records.values():
        if task is None or task.status in _NO_LONGER_READY:
            hidden += 1
        elif task.status in CLAIMABLE_STATUSES and is_eligible(task, tx.now):
            made_ready.append(task)
    count = limit + min(hidden, MAX_HIDDEN) + len(without)
    if types is None:
        stored = await cache.get(tx.now, count, without)
    else:
        stored = await tx.storage.get_ready_beyond(tx.now, count, without, types)
    ready = [task for task in stored if task.id not in tx.records and task.id not in without]
    if made_ready:
        ready += [
            task for task in made_ready if task.id not in without and (types is None or task.type in types)
        ]
        ready.sort(key=ready_key)
        if 0 < len(stored) < count:
            # The adapter may have more. A task behind its last one could overtake those, so it has to wait.
            last = ready_key(stored[-1])
            ready = [task for task in ready if ready_key(task) <= last]
    return ready[:limit]


class ReadyCache:
    """The head of the stored ready order, so that most claims need no read.

    It follows each write of the queue, and is cleared whenever the storage may have changed in another way. It stays
    empty if the storage cannot read ahead.

    Attributes:
        childless: ids of ready and running tasks without dependents: their end has nothing to settle.
    """

    def __init__(self, storage: StorageBoundary, slots: int = 0, running: Collection[str] = ()) -> None:
        self.childless: set[str] = set()
        self._storage = storage
        self.resize(slots)
        self._running = running
        self._order: list[StoredTask] = []
        self._by_id: dict[str, StoredTask] = {}
        self._as_of: datetime | None = None
        self._until: datetime | None = None
        self._is_all = False
        self._generation = 0

    def resize(self, slots: int) -> None:
        """Read enough for this many slots from the next read on."""
        self._size = min(MAX_AHEAD, max(MIN_AHEAD, ROUNDS_AHEAD * slots))

    def clear(self) -> None:
        """Drop everything."""
        self._generation += 1
        self._as_of = None
        self._order.clear()
        self._by_id.clear()
        self.childless.clear()

    async def get(
        self, now: datetime, limit: int, skipped: AbstractSet[str] = frozenset()
    ) -> list[StoredTask]:
        """Return the next stored tasks in ready order; not only skipped ones, if there are others within the limit."""
        if (
            self._as_of is not None
            # After the clock has gone back, a task that was due may not be due any more.
            and self._as_of <= now
            and (self._until is None or now < self._until)
            and (self._is_all or len(self._order) >= limit)
        ):
            self._as_of = now
            return self._order[:limit]
        if not self._storage.can_read_ahead:
            return await self._storage.get_ready_beyond(now, limit, skipped)
        generation = self._generation
        head = await self._storage.read_ahead(now, max(limit, self._size))
        # If another queue has written during the read, the answer serves this transaction only.
        if generation == self._generation:
            self._order = list(head.tasks)
            self._by_id = {task.id: task for task in head.tasks}
            self.childless.intersection_update(self._running)
            self.childless.update(self._by_id.keys() - head.with_dependents)
            self._as_of, self._until, self._is_all = now, head.until, head.is_all
        return head.tasks[:limit]

    def observe(self, tx: Transaction) -> None:
        """Follow a transaction that has been written."""
        if self._as_of is None:
            return
        order = self._order
        for task_id, task in tx.records.items():
            if (cached := self._by_id.pop(task_id, None)) is not None:
                del order[0 if order[0] is cached else bisect_left(order, ready_key(cached), key=ready_key)]
            if task is None or task.status in TERMINAL_STATUSES:
                self.childless.discard(task_id)
            elif task.status in CLAIMABLE_STATUSES and not task.held:
                self._insert(task, self._as_of, is_new=task_id in tx.new)
        self.childless.difference_update(tx.by_dependency)

    def _insert(self, task: StoredTask, as_of: datetime, *, is_new: bool) -> None:
        due = task.next_attempt_at
        if due is not None and due > as_of:
            self._until = min(due, self._until or due)
        elif self._is_all or (self._order and ready_key(task) < ready_key(self._order[-1])):
            insort(self._order, task, key=ready_key)
            self._by_id[task.id] = task
            if is_new:
                self.childless.add(task.id)
            if len(self._order) > 2 * self._size:
                dropped = self._order.pop()
                del self._by_id[dropped.id]
                self.childless.discard(dropped.id)
                self._is_all = False
