"""Fills free slots: decides how many tasks may be claimed, and has the rules of `_core/claims.py` choose them."""

from __future__ import annotations

from collections.abc import Sequence

import attrs

from durable_queue._core.claims import ReadyCache, claim, claim_next, complete_hits
from durable_queue._core.keys import Successors
from durable_queue._core.transaction import Transaction
from durable_queue._engine.attempts.cache import Cache
from durable_queue._engine.limits.keyed import KeyedReady
from durable_queue._engine.limits.limiter import Limiter
from durable_queue._engine.loop.batch import Batch, Batching
from durable_queue._engine.loop.failed_writes import FailedWrites
from durable_queue._engine.loop.slots import Slots
from durable_queue._engine.loop.timers import Timers
from durable_queue._engine.registry import Registry
from durable_queue._engine.run_status import RunStatus
from durable_queue._ordering import is_eligible, is_expired
from durable_queue.tasks import StoredTask, TaskStatus


@attrs.define(kw_only=True, eq=False, repr=False)
class Claimer:
    """Puts the claims into the worker's transactions."""

    _status: RunStatus
    _registry: Registry
    _batching: Batching
    _slots: Slots
    _limiter: Limiter
    _timers: Timers
    _failed: FailedWrites
    _ready: ReadyCache
    _keyed: KeyedReady
    _result_cache: Cache
    _successors: Successors = attrs.field(init=False, factory=Successors)

    @property
    def slots_used(self) -> int:
        """How many slots are taken, by attempts and by claims that the storage has refused."""
        return len(self._slots.attempts) + len(self._failed.claims)

    def free_slots(self, being_freed: int = 0, single: Batch | None = None) -> int:
        """Return how many tasks may be claimed now.

        Args:
            being_freed: how many outcomes the same transaction writes.
            single: the refused claim that is to be repeated, or None for new claims.
        """
        slots = self._slots
        if not self._status.may_claim or slots.is_exiting or slots.seems_to_exit:
            return 0
        if not self._failed.waiting:
            return slots.count - len(slots.attempts) + being_freed
        return 0 if self._failed.blocks_claims(single) else slots.count - self.slots_used + being_freed

    async def claim_into(self, tx: Transaction, batch: Batch, generation: int) -> None:
        """Add the claims of a batch to its transaction.

        Args:
            tx: has the batch's outcomes already.
            batch: gets the claims.
            generation: that of the timers before the transaction's first read.
        """
        if self._keyed.types:
            await self._find_keys_in_use(tx)
        if batch.is_single:
            batch.claimed = await self._repeat_claim(tx, batch) if batch.claimed else []
            return
        if not (self._timers.may_be_ready and self._batching.has_room(tx)):
            return
        if (free_slots := self.free_slots(len(batch.attempts))) <= 0:
            return
        if self._result_cache.is_used and await self._complete_hits(tx):
            return
        limits = self._slots.limits(batch.attempts) if self._limiter.is_limited else None
        batch.claimed = await claim_next(
            tx,
            self._batching.most_claims(free_slots),
            self._ready,
            reason_to_park=self._registry.reason_to_park,
            limits=limits,
            keyed=self._keyed.claims(tx, limits) if limits and self._keyed.types else None,
            without=self._failed.claims if self._failed.waiting else (),
            successors=self._successors,
        )
        if limits is not None:
            self._limiter.remember(limits)
        # Sleep only if the search was conclusive. A claim or a cascade may have left ready tasks unread, and a wake-up
        # during the reads may have added one.
        wrote_only_outcomes = len(tx.journal) == len(batch.attempts)
        if wrote_only_outcomes and self._timers.generation == generation:
            self._timers.nothing_is_ready(tx.now)

    async def _complete_hits(self, tx: Transaction) -> bool:
        """Complete the cached tasks that are next in turn; return whether the next transaction may find more."""
        # After a refused write, tasks are tried one by one.
        if self._failed.skips_hits() or self._failed.waiting:
            return False
        return await complete_hits(tx, self._ready, self._result_cache)

    async def _find_keys_in_use(self, tx: Transaction) -> None:
        """Give the running tasks their keys. A storage may have dropped them, or a type was registered again."""
        keyed = self._keyed
        for attempt in [
            attempt for attempt in self._slots.attempts.values() if keyed.lacks_key(attempt.task)
        ]:
            attempt.update(await keyed.with_key(tx, attempt.task))
        for task in [*filter(keyed.lacks_key, self._limiter.hand_offs.values())]:
            self._limiter.update_hand_off(task, await keyed.with_key(tx, task))

    async def _repeat_claim(self, tx: Transaction, single: Batch) -> list[StoredTask]:
        """Claim a task again whose claim was refused, unless other transactions have since made that impossible.

        A claim that is dropped here is not lost. Its task is still ready, and a later transaction finds it.
        """
        self._timers.note_may_be_ready()
        [refused] = single.claimed
        task = (await tx.get_many([refused.id])).get(refused.id)
        if task is None or task.id in self._slots.attempts or is_expired(task, tx.now):
            return []
        if self._keyed.lacks_key(task):
            task = await self._keyed.with_key(tx, task)
        is_running = task.status is TaskStatus.RUNNING and task.hand_off_reference is None
        if is_running and task.attempts == refused.attempts:
            # A storage that is not atomic has stored this much of the failed write.
            return [task]
        if is_eligible(task, tx.now) and self.free_slots(0, single) > 0 and self._slots.limits().admits(task):
            return [claim(tx, task)]
        return []

    def observe(self, tx: Transaction) -> None:
        """Keep what is known of the ready tasks up to date with a stored transaction."""
        if tx.stopping:
            self._successors.add(tx.stopping)
        if self._status.is_started:
            self._ready.observe(tx)
            if self._keyed.types:
                self._keyed.observe(tx)

    def after_outcomes(self, claimed: Sequence[StoredTask]) -> None:
        """Let tasks start that have waited for a cancelled handler with their key, if that handler has ended."""
        if self._successors:
            self._successors.keep_only([*self._slots.attempts, *(task.id for task in claimed)])

    def clear(self) -> None:
        """Forget the ready tasks."""
        self._ready.clear()
        self._keyed.clear()
