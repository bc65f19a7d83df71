"""Finds the ended tasks whose retry would put old data over new (S6.16).

A task that `replace=True` has stored is outdated by a later replacing call of its key that has another function or
other arguments. A cancelled call outdates nothing, unless the same retry reopens it. A task with `in_order` is
outdated by a later one that has passed it (see `ordering`). The tree of an outdated task is outdated too.

No storage has an index of the keys of ended tasks. A search therefore reads all later tasks, and remembers its result
for the rest of the retry. An explanation is asked for again and again, so `LaterTasks` remembers how far it has read.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from durable_queue._core.operations import REOPENABLE, size_beside
from durable_queue._core.ordering import passed_among
from durable_queue._core.transaction import READ_BATCH, Transaction, checkpoint
from durable_queue._core.trees import parents_above, walk
from durable_queue._util.json_text import Unordered
from durable_queue.errors import CorruptRecordError
from durable_queue.storage._boundary import StorageBoundary
from durable_queue.storage._ordering import order_key
from durable_queue.tasks import StoredTask, TaskStatus

_ENDED_LAST = sorted(TaskStatus, key=lambda status: status.is_terminal)
"""The order in which a search reads the statuses, so that it does not miss a task which ends meanwhile."""

_FEW_TASKS = 100
"""So few records are simply read again."""

_MOST_KEYS = 1_000
_LIFETIME = timedelta(minutes=1)
"""How many keys `LaterTasks` remembers, and for how long."""


class _Reading:
    """The ids of the tasks with one key, among all tasks from the place `start` to the record `end`."""

    def __init__(self, first: StoredTask) -> None:
        self.start, self.end, self.ids = order_key(first), _place_of(first), {first.id}


class LaterTasks:
    """Remembers for one queue which tasks have followed a replacing call with its key.

    It keeps only ids and reads those records anew, so no retry, cancel or purge makes it wrong. A new task can get a
    place among the tasks that were read already, because its caller has set its time. Such a task is found while it
    is active, or through `note` if this queue has stored it, or else after a minute, when everything is read again.
    """

    def __init__(self) -> None:
        self._readings: dict[str, _Reading] = {}
        self._since: datetime | None = None

    def note(self, key: str, task_id: str) -> None:
        """Take in a replacing call that this queue has stored."""
        if (reading := self._readings.get(key)) and len(reading.ids) <= READ_BATCH:
            reading.ids.add(task_id)

    async def of(self, tx: Transaction, call: StoredTask) -> Collection[StoredTask] | None:
        """Return at least the later tasks that have the key of a call; None if they are too many to remember."""
        key = str(call.deduplication_key)
        if self._since is None or abs(tx.now - self._since) > _LIFETIME or len(self._readings) > _MOST_KEYS:
            self._readings, self._since = {}, tx.now
        reading = self._readings.get(key)
        if reading is None or order_key(call) < reading.start:
            reading = self._readings[key] = _Reading(call)
        reading.ids.add(call.id)
        start, ends, count = reading.end, [reading.end], 0
        for status in _ENDED_LAST:
            after = start
            while len(reading.ids) <= READ_BATCH and (page := await tx.page(status, READ_BATCH, after)).last:
                reading.ids.update(task.id for task in page.tasks if task.deduplication_key == key)
                after, count = page.last, count + len(page.tasks)
                await checkpoint()
            ends.append(after)
        if len(reading.ids) > READ_BATCH:
            return None
        if count > _FEW_TASKS:
            reading.end = _place_of(max(ends, key=order_key))
        with suppress(CorruptRecordError):
            reading.ids.update([task.id for task in await tx.key_holders(key)])
        return (await tx.get_many(list(reading.ids))).values()


class Inquiry(Transaction):
    """A transaction that is never written. Its searches use what earlier ones have read."""

    def __init__(self, storage: StorageBoundary, now: datetime, later: LaterTasks) -> None:
        super().__init__(storage, now)
        self.later = later


class _Call(NamedTuple):
    """What a search keeps of a replacing call. It leaves out the payload, which may be large."""

    place: tuple[Any, ...]
    id: str
    digest: int
    is_cancelled: bool
    is_chosen: bool


class OutdatedSearch:
    """Tells which tasks are outdated, for one retry or one report.

    Args:
        tx: where the tasks are read.
        is_chosen: whether the retry applies to a cancelled task.
        budget: about how many records may be read. A task counts as current if no newer call was found within it.

    Attributes:
        cost: how many records have been read.
    """

    def __init__(
        self,
        tx: Transaction,
        is_chosen: Callable[[StoredTask], bool] = lambda _: False,
        budget: float = math.inf,
    ) -> None:
        self.cost = 0
        self._tx, self._is_chosen, self._budget = tx, is_chosen, budget
        self._newer: dict[str, str] = {}
        self._seen: set[str] = set()
        self._searched_from: StoredTask | None = None
        self._has_read_all = False

    async def among(self, tasks: Collection[StoredTask]) -> dict[str, str]:
        """Return, by the id of each outdated one of these tasks, the id of the newer call."""
        ended = [task for task in tasks if task.status in REOPENABLE]
        new = [task for task in ended if task.id not in self._seen]
        parents = await parents_above(self._tx, new, without=self._seen)
        self._seen.update(task.id for task in (*new, *parents))
        self.cost += len(parents) + size_beside(parents)
        if calls := [task for task in (*new, *parents) if task.is_replacing and task.status.is_terminal]:
            await self._compare(calls)
        ordered = [task for task in (*new, *parents) if task.in_order and task.status.is_terminal]
        self._newer |= {id_: later.id for id_, later in (await passed_among(self._tx, ordered)).items()}
        for call in (*calls, *ordered):
            if call.id in self._newer:
                await self._add_tree(call)
        return {task.id: self._newer[task.id] for task in ended if task.id in self._newer}

    async def _compare(self, calls: Collection[StoredTask]) -> None:
        first = min(calls, key=order_key)
        # One search serves many calls better than a reading for each.
        if isinstance(self._tx, Inquiry) and len(calls) == 1:
            later = await self._tx.later.of(self._tx, first)
            if later is not None:
                self._newer.update(_outdated_of([self._call_of(task) for task in later if task.is_replacing]))
                return
        await self._compare_from(first)

    async def _compare_from(self, first: StoredTask) -> None:
        if self._has_read_all or (self._searched_from and order_key(self._searched_from) <= order_key(first)):
            return
        # The second search reads everything, so that there is never a third.
        self._has_read_all = self._searched_from is not None
        after = self._searched_from = None if self._has_read_all else first
        by_key: dict[str | None, dict[str, _Call]] = defaultdict(dict)

        def note(tasks: Collection[StoredTask | None]) -> None:
            for task in tasks:
                if task and task.is_replacing:
                    by_key[task.deduplication_key][task.id] = self._call_of(task)

        note([first, *self._tx.records.values()])
        for status in _ENDED_LAST:
            page = await self._tx.page(status, READ_BATCH, after)
            note(page.tasks)
            while page.last and await self._spend(len(page.tasks)):
                page = await self._tx.page(status, READ_BATCH, page.last)
                note(page.tasks)
        for calls in by_key.values():
            self._newer.update(_outdated_of(calls.values()))

    def _call_of(self, task: StoredTask) -> _Call:
        digest = hash(
            (task.type, task.payload_version, Unordered(task.payload_text).sorted(), task.payload_facts)
        )
        is_cancelled = task.status is TaskStatus.CANCELLED
        return _Call(order_key(task), task.id, digest, is_cancelled, self._is_chosen(task))

    async def _add_tree(self, call: StoredTask) -> None:
        async for part in walk(self._tx, [call]):
            self._newer[part.id] = self._newer[call.id]
            self.cost += 1
            if self.cost >= self._budget:
                return

    async def _spend(self, records: int) -> bool:
        """Count some records that were read, and return whether more may be read."""
        self.cost += records
        await checkpoint()
        return self.cost < self._budget


def _place_of(task: StoredTask) -> StoredTask:
    """Return a record that has the place of a task in the order, but none of its data."""
    return StoredTask(id=task.id, type=task.type, created_at=task.created_at, sequence=task.sequence)


def _outdated_of(calls: Collection[_Call]) -> Iterator[tuple[str, str]]:
    """Yield the id of each outdated call of one key, together with the id of the newest call that counts."""
    newest, later_digests = "", set[int]()
    for call in sorted(calls, reverse=True):
        if is_outdated := any(digest != call.digest for digest in later_digests):
            yield call.id, newest
        if not call.is_cancelled or (call.is_chosen and not is_outdated):
            newest = newest or call.id
            later_digests.add(call.digest)
