"""The search for further tasks with a pool's key.

It is an ordinary `claim_next`, so expiry, parking and the tasks that have to go first need no second rule. `PoolSearch`
only takes the places of the limits, and of the source of ready tasks.
"""

from collections.abc import Callable, Collection, Container, Sequence
from collections.abc import Set as AbstractSet

from durable_queue._batches.keys import CallKey
from durable_queue._batches.pools import Pool
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.rules.claims import Hits
from durable_queue._core.rules.ready_cache import ReadyCache
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.storage.ordering import is_eligible, ready_key


class PoolSearch:
    """The `StartLimits` and the `StoredReady` of one search.

    Args:
        pool: the pool that asks.
        ready: the head of the ready order.
        hits: reads the entries of the tasks that are found; None if their function is not cached.
        with_key: returns a record with its key of `limit_by`.
        has_lanes: whether the storage finds the tasks of this function by that key.

    Attributes:
        wanted: how many tasks to claim at most.
    """

    has_closed_types = True

    def __init__(
        self,
        pool: Pool,
        ready: ReadyCache,
        hits: Hits | None,
        *,
        with_key: Callable[[StoredTask], StoredTask],
        has_lanes: bool,
    ) -> None:
        self.wanted = pool.room
        self._pool, self._ready, self._with_key = pool, ready, with_key
        self._hits = hits
        self._key, self._type = pool.key, pool.task.type
        self._lane = pool.key.limit_key if has_lanes else None
        self._passed: dict[str, CallKey] = {}
        self._partners = pool.partners
        self._passes_repetitions = bool(pool.key.task_type.cache) and not pool.takes_repetitions
        self._has_passed_repetition = False
        attempts = pool.merging.members if self._passes_repetitions else ()
        self._payloads = {one.task.payload_text for one in attempts if one.task.type == self._type}

    def is_closed(self, task_type: str) -> bool:
        """Whether a type is another than the pool's."""
        return task_type != self._type

    def admits(self, task: StoredTask) -> bool:
        """Return whether a task may join the pool."""
        key = self._pool.merging.keys.of(self._with_key(task), self._key.task_type, task.attempts + 1)
        if key != self._key:
            self._passed[task.id] = key
            return False
        if self._passes_repetitions:
            # The task would only wait for the equal cached call, so a new item makes better use of its place.
            if task.payload_text in self._payloads:
                self._has_passed_repetition = True
                return False
            self._payloads.add(task.payload_text)
        return True

    def line_for(self, task: StoredTask) -> None:
        """Put no task into a line, because one that does not fit here may begin a call of its own."""

    async def get(
        self, tx: Transaction, limit: int, skipped: AbstractSet[str], types: Collection[str] | None, /
    ) -> list[StoredTask]:
        """Return the next stored tasks of the function; if possible, only those with the pool's key."""
        if self._partners is not None:
            stored = await tx.storage.get_readable(self._partners)
            return sorted((task for task in stored.values() if is_eligible(task, tx.now)), key=ready_key)
        if self._lane is not None:
            return await tx.storage.get_ready_of_keys(tx.now, limit, self._type, [self._lane])
        self._ready.expect_calls_of(self._key.size)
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
        if found and self._hits is not None:
            await self._hits.read_ahead(found)
        pool, is_full, has_searched = self._pool, len(found) == self.wanted, self._partners is None
        # An adapter that cannot read ahead may name only one task at a time.
        may_find_more = is_full or (bool(found) and not tx.storage.can_read_ahead)
        if self._has_passed_repetition and not is_full:
            # They may have the places that are left. Otherwise they would need a claim of their own under the rates.
            pool.takes_repetitions = may_find_more = True
        has_taken_all = has_searched and not (may_find_more or self._passed or await self._has_left_ready(tx))
        pool.note_search(found, may_find_more=may_find_more, has_taken_all=has_taken_all)
        pool.merging.passed.note_search(self._key, self._passed, is_full=is_full)

    async def _has_left_ready(self, tx: Transaction) -> bool:
        """Whether a task of the function is still ready, such as one with another key."""
        changed = [task for task in tx.records.values() if task and task.type == self._type]
        if any(is_eligible(task, tx.now) for task in changed):
            return True
        stored = await tx.storage.get_ready(tx.now, len(changed) + 1, types=[self._type])
        return any(task.id not in tx.records for task in stored)
