"""The search for further tasks of a pool's group.

It is an ordinary `claim_next`, so expiry, parking and the tasks that have to go first need no second rule. `PoolSearch`
only takes the places of the limits, and of the source of ready tasks.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Sequence
from collections.abc import Set as AbstractSet

from durable_queue._core.ready_cache import ReadyCache
from durable_queue._core.transaction import Transaction
from durable_queue._engine.merging.groups import Group
from durable_queue._engine.merging.pools import Pool
from durable_queue.storage._ordering import is_eligible
from durable_queue.tasks import StoredTask


class PoolSearch:
    """The `StartLimits` and the `StoredReady` of one search.

    Args:
        pool: the pool that asks.
        ready: the head of the ready order.
        with_key: returns a record with its key of `limit_by`.
        has_lanes: whether the storage finds the tasks of this function by that key.

    Attributes:
        wanted: how many tasks to claim at most.
    """

    has_closed_types = True

    def __init__(
        self, pool: Pool, ready: ReadyCache, *, with_key: Callable[[StoredTask], StoredTask], has_lanes: bool
    ) -> None:
        self.wanted = pool.room
        self._pool, self._ready, self._with_key = pool, ready, with_key
        self._group, self._type = pool.group, pool.task.type
        self._lane = pool.group.limit_key if has_lanes else None
        self._passed: dict[str, Group] = {}

    def is_closed(self, task_type: str) -> bool:
        """Whether a type is another than the pool's."""
        return task_type != self._type

    def admits(self, task: StoredTask) -> bool:
        """Return whether a task belongs to the pool's group."""
        group = self._pool.merging.groups.of(self._with_key(task), self._group.task_type, task.attempts + 1)
        if group == self._group:
            return True
        self._passed[task.id] = group
        return False

    def line_for(self, task: StoredTask) -> None:
        """Put no task into a line, because one that does not fit here may begin a call of its own."""

    async def get(
        self, tx: Transaction, limit: int, skipped: AbstractSet[str], types: Collection[str] | None, /
    ) -> list[StoredTask]:
        """Return the next stored tasks of the function; if possible, only those with the pool's key."""
        if self._lane is not None:
            return await tx.storage.get_ready_of_keys(tx.now, limit, self._type, [self._lane])
        self._ready.expect_calls_of(self._group.size)
        known = self._ready.known_of_type(tx.now, limit, self._type)
        return await self._ready.get(tx, limit, skipped, types) if known is None else known

    def no_longer_ready(self, tx: Transaction, running: Container[str]) -> list[str]:
        """Return the ids that the storage may still name as ready, although the transaction has taken their tasks."""
        return [
            task_id
            for task_id, task in tx.records.items()
            if task_id not in running
            and (task is None or (task.type == self._type and not is_eligible(task, tx.now)))
        ]

    async def finish(self, tx: Transaction, found: Sequence[StoredTask]) -> None:
        """Tell the pool what the search has claimed, and what it has left."""
        pool = self._pool
        # An adapter that cannot read ahead may name only one task at a time.
        may_find_more = len(found) == self.wanted or (bool(found) and not tx.storage.can_read_ahead)
        has_taken_all = not (may_find_more or self._passed or await self._has_left_ready(tx))
        pool.note_search(found, may_find_more=may_find_more, has_taken_all=has_taken_all)
        pool.merging.groups.note_search(
            self._group, self._passed, is_alone=len(pool.members) + len(found) == 1
        )

    async def _has_left_ready(self, tx: Transaction) -> bool:
        """Whether a task of the function is still ready, such as one with another key."""
        changed = [task for task in tx.records.values() if task and task.type == self._type]
        if any(is_eligible(task, tx.now) for task in changed):
            return True
        stored = await tx.storage.get_ready(tx.now, len(changed) + 1, types=[self._type])
        return any(task.id not in tx.records for task in stored)
