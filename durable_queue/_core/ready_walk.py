"""Finds the ready tasks outside the waiting lines, on a storage that cannot read ahead.

Such an adapter cannot leave ids out of `get_ready`, and may name only the first task. If it names only tasks that
have to wait, a *walk* over the stored tasks finds the others. With many tasks in the lines, a walk for each claim
would be quadratic. So later claims use the last walk, once for each task that was in a line.

The adapter has not promised that its answers stay true. A walk therefore keeps places and no records. A claim reads
each record afresh, and asks for pending tasks that are newer than the walk.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from collections.abc import Set as AbstractSet
from datetime import datetime
from heapq import nsmallest

from durable_queue._core.transaction import Transaction
from durable_queue._core.waiting_lines import Waiter
from durable_queue.storage import PAGE_SIZE, pages
from durable_queue.storage._boundary import StorageBoundary
from durable_queue.storage._ordering import ReadyKey, can_be_claimed, is_eligible, ready_key
from durable_queue.tasks import CLAIMABLE_STATUSES, StoredTask, TaskStatus

FEW_WAITERS = 8
"""While at most so many tasks are in the lines, each claim reads them again, and no walk is kept."""


class ReadyWalk:
    """The part of `ReadyCache` for a storage without `READ_AHEAD`.

    Args:
        storage: the storage.
        waiters: the tasks that are in the lines at any moment, by id.
    """

    def __init__(self, storage: StorageBoundary, waiters: Mapping[str, Waiter]) -> None:
        self._storage, self._waiters = storage, waiters
        # The place and the type of each ready task outside the lines.
        self._ready: dict[str, tuple[ReadyKey, str]] = {}
        self._newest_pending: StoredTask | None = None
        self._until: datetime | None = None
        self._uses_left = 0
        self._generation = 0

    def clear(self) -> None:
        """Forget the last walk."""
        self._generation += 1
        self._uses_left = 0

    def leave_out(self, task_id: str) -> None:
        """Note that a task has joined a line."""
        self._ready.pop(task_id, None)

    def recall(self, waiter: Waiter) -> None:
        """Note that a task has left its line."""
        self._ready[waiter.id] = waiter.place, waiter.type

    def observe(self, tx: Transaction) -> None:
        """Follow a transaction that has been written."""
        if self._uses_left > 0 and len(self._waiters) > FEW_WAITERS:
            for task_id, task in tx.records.items():
                self._note(task_id, task, tx.now)
        else:
            self._ready.clear()
            self._uses_left = 0

    async def get(
        self, tx: Transaction, limit: int, skipped: AbstractSet[str], types: Collection[str] | None
    ) -> list[StoredTask]:
        """Return what `ReadyCache.get` does."""
        waiters = self._waiters
        # Beside an open line, a claim would recall the whole line if it got only the tasks that it has just claimed.
        passed = {*skipped, *tx.records} if waiters else skipped
        has_walk = self._uses_left > 0 and (self._until is None or tx.now < self._until)
        if has_walk and self._ready.keys() <= passed:
            if not self._ready.keys().isdisjoint(tx.records):
                # Another search follows each claim, and that one looks for new tasks.
                return []
        else:
            enough = limit + len(waiters)
            count = min(limit, len(self._ready)) if has_walk else enough
            head = await self._storage.get_ready(tx.now, count, types=types)
            outside = [task for task in head if task.id not in waiters]
            if len(head) in (0, enough) or any(task.id not in passed for task in outside):
                return outside[:limit]
        if not has_walk:
            return await self._walk(tx.now, limit, types)
        if not await self._has_unknown_tasks():
            places = (place for place, name in self._ready.values() if types is None or name in types)
            ids = [place[-1] for place in nsmallest(limit, places) if place[-1] not in passed]
            found = (await self._storage.get_readable(ids)).values() if ids else ()
            if sum(is_eligible(task, tx.now) for task in found) == len(ids):
                self._uses_left -= 1
                return sorted(found, key=ready_key)
        # Somebody has added or changed tasks without notice.
        self.clear()
        return await self.get(tx, limit, skipped, types)

    async def _has_unknown_tasks(self) -> bool:
        new = await self._storage.get_by_status(
            TaskStatus.PENDING, limit=PAGE_SIZE, after=self._newest_pending
        )
        self._newest_pending = new[-1] if new else self._newest_pending
        is_known = all(task.id in self._ready or task.id in self._waiters for task in new)
        return len(new) == PAGE_SIZE or not is_known

    async def _walk(self, now: datetime, limit: int, types: Collection[str] | None) -> list[StoredTask]:
        """Return the first ready tasks that are in no line, and remember the places of all of them."""
        self._ready, self._newest_pending, self._until, self._uses_left = {}, None, None, 0
        generation = self._generation
        best: list[StoredTask] = []
        for status in CLAIMABLE_STATUSES:
            async for page in pages(self._storage, status):
                for task in page:
                    self._note(task.id, None if task.id in self._waiters else task, now)
                    if task.id in self._ready and (types is None or task.type in types):
                        best.append(task)
                best = nsmallest(limit, best, key=ready_key)
                if status is TaskStatus.PENDING:
                    self._newest_pending = page[-1]
        # If another queue has written meanwhile, the answer serves this transaction only.
        if generation == self._generation:
            self._uses_left = len(self._waiters) - FEW_WAITERS
        return best

    def _note(self, task_id: str, task: StoredTask | None, now: datetime) -> None:
        """Bring the last walk up to date with one record."""
        self._ready.pop(task_id, None)
        if task and is_eligible(task, now):
            self._ready[task_id] = ready_key(task), task.type
        elif task and can_be_claimed(task) and (due := task.next_attempt_at):
            self._until = min(due, self._until or due)
