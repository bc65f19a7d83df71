"""What the worker does besides outcomes and claims: expiries, deadlines, and what other programs have left."""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Collection, Iterable
from datetime import datetime

from durable_queue._core.concluding import conclude
from durable_queue._core.dependencies import end_expired
from durable_queue._core.recovery import replan_batch, review
from durable_queue._core.reviving import revive_for
from durable_queue._core.scheduling import TaskFactory
from durable_queue._core.transaction import Transaction
from durable_queue._engine.attempts.errors import failed_outcome
from durable_queue._engine.loop.timers import (
    HOUSEKEEPING_BATCH,
    Timers,
)
from durable_queue._engine.registry import Registry
from durable_queue.clock import QueueClock
from durable_queue.errors import HandOffExpiredError, TaskParkedError
from durable_queue.tasks import StoredTask, TaskStatus

CLOCK_SETBACK = 3600.0
"""Seconds by which the clock must go back before tasks are planned again; less only makes waits a little longer."""


class Housekeeping:
    """What a transaction does besides outcomes and claims: expiries, deadlines, and what other programs have left.

    Attributes:
        factories: what makes the tasks of schedules, by their names, as far as this program has said.
        to_review: ids of tasks that others have inserted or parked.
        taken: what the transaction under way has taken from `to_review` and from the deadlines, and whether it replans.
    """

    def __init__(
        self,
        timers: Timers,
        registry: Registry,
        keep_failures: int,
        invalidate: Callable[[Iterable[str]], None],
    ) -> None:
        self.factories: dict[str, TaskFactory] = {}
        self.to_review: list[str] = []
        self.taken: tuple[list[str], list[tuple[datetime, str]], bool] | None = None
        self._timers = timers
        self._registry = registry
        self._keep_failures = keep_failures
        self._invalidate = invalidate
        self._types_checked: int | None = None
        self._is_replanning = False
        self._replan_after: StoredTask | None = None
        self._clock_offset = -math.inf

    def start(self) -> None:
        """Check for parked and misplanned tasks in the next transaction."""
        self._types_checked = None
        self._begin_replanning()

    def check_clock(self, clock: QueueClock) -> None:
        """Plan retries and schedules again if the wall clock has been set back a long way (S12.5)."""
        offset = clock.now().timestamp() - clock.monotonic()
        if offset < self._clock_offset - CLOCK_SETBACK:
            self._begin_replanning()
        self._clock_offset = offset

    def _begin_replanning(self) -> None:
        self._is_replanning, self._replan_after, self._timers.needs_housekeeping = True, None, True

    async def run(self, tx: Transaction) -> list[StoredTask]:
        """Put a batch of all that is due into the transaction, and return the tasks that this has ended."""
        timers, registry = self._timers, self._registry
        timers.needs_housekeeping = False
        ids: list[str] = []
        late: list[tuple[datetime, str]] = []
        self.taken = ids, late, self._is_replanning
        if timers.is_poll_due:
            # Cleared first: a wake-up during the read may be about a later commit.
            timers.is_poll_due = False
            try:
                inserted = await tx.storage.changes_elsewhere()
            except BaseException:
                timers.mark_poll_due()
                raise
            timers.arm_poll()
            if inserted is not None:
                self._invalidate(inserted)
        if self._types_checked != (registrations := registry.registrations):
            parked = await tx.storage.get_held_ids(TaskParkedError.__name__)
            self.to_review += parked
            self._types_checked = registrations
        if self._is_replanning:
            tasks, self._replan_after = await replan_batch(tx, self._replan_after, self.factories)
            timers.has_postponed |= any(task.is_postponed for task in tasks)
            self._is_replanning = self._replan_after is not None
        ids += self.to_review[:HOUSEKEEPING_BATCH]
        del self.to_review[:HOUSEKEEPING_BATCH]
        while timers.deadlines and timers.deadlines[0][0] <= tx.now:
            late.append(heapq.heappop(timers.deadlines))
        if self.to_review or self._is_replanning:
            timers.needs_housekeeping = True
        ended = []
        if ids:
            await revive_for(tx, ids)
            ended = await review(tx, ids, registry.can_run)
        if late:
            ended += await self._fail_late(tx, [task_id for _, task_id in late])
        return ended + [end_expired(tx, task) for task in await timers.find_expired(tx)]

    def restore(self) -> None:
        """Do the housekeeping of the last `run` again: its transaction was not written."""
        if self.taken is not None:
            (ids, late, was_replanning), self.taken = self.taken, None
            self.to_review += ids
            for deadline in late:
                heapq.heappush(self._timers.deadlines, deadline)
            if was_replanning:
                self._begin_replanning()
            self._timers.needs_housekeeping = True

    async def _fail_late(self, tx: Transaction, ids: Collection[str]) -> list[StoredTask]:
        """Fail the attempts of hand-offs that are past their deadline (S9.4)."""
        records = []
        for task in (await tx.get_many(ids)).values():
            deadline = task.hand_off_deadline
            if task.status is TaskStatus.RUNNING and deadline is not None and deadline <= tx.now:
                error = HandOffExpiredError(f"no report had come by {deadline}")
                outcome = failed_outcome(task, self._registry.types.get(task.type), error, at=tx.now)
                records.append(conclude(tx, task, outcome, at=tx.now, keep_failures=self._keep_failures))
        return [task for task in records if task.status.is_terminal]
