"""What the worker does besides outcomes and claims: expiries, deadlines, and what other programs have left."""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Collection, Iterable
from datetime import datetime

from durable_queue._core.concluding import conclude
from durable_queue._core.dependencies import end_expired
from durable_queue._core.recovery import replan_batch, review
from durable_queue._core.scheduling import TaskFactory
from durable_queue._core.transaction import Step
from durable_queue._engine.attempts.errors import failed_outcome
from durable_queue._engine.loop.timers import (
    CHORE_BATCH,
    Wakeups,
)
from durable_queue._engine.registry import Registry
from durable_queue.clock import QueueClock
from durable_queue.errors import HandOffExpiredError, TaskParkedError
from durable_queue.tasks import StoredTask, TaskStatus

CLOCK_SETBACK = 3600.0
"""Seconds by which the clock must go back before tasks are planned anew; less only makes waits a little longer."""


class Chores:
    """What a step does besides outcomes and claims: expiries, deadlines, and what other programs have left.

    Attributes:
        factories: what makes the tasks of schedules, by their names, as far as this program has said.
        to_review: ids of tasks that others have inserted or parked.
        taken: what the step under way has taken from `to_review` and from the deadlines, and whether it replans.
    """

    def __init__(
        self,
        wakeups: Wakeups,
        registry: Registry,
        keep_failures: int,
        invalidate: Callable[[Iterable[str]], None],
    ) -> None:
        self.factories: dict[str, TaskFactory] = {}
        self.to_review: list[str] = []
        self.taken: tuple[list[str], list[tuple[datetime, str]], bool] | None = None
        self._wakeups = wakeups
        self._registry = registry
        self._keep_failures = keep_failures
        self._invalidate = invalidate
        self._types_checked: int | None = None
        self._is_replanning = False
        self._replan_after: StoredTask | None = None
        self._clock_offset = -math.inf

    def start(self) -> None:
        """Check for parked and misplanned tasks in the next step."""
        self._types_checked = None
        self._begin_replanning()

    def check_clock(self, clock: QueueClock) -> None:
        """Plan retries and schedules anew if the wall clock has been set back a long way (S12.5)."""
        offset = clock.now().timestamp() - clock.monotonic()
        if offset < self._clock_offset - CLOCK_SETBACK:
            self._begin_replanning()
        self._clock_offset = offset

    def _begin_replanning(self) -> None:
        self._is_replanning, self._replan_after, self._wakeups.has_chores = True, None, True

    async def run(self, step: Step) -> list[StoredTask]:
        """Put a batch of each due chore into the step, and return the tasks that have ended by them."""
        wakeups, registry = self._wakeups, self._registry
        wakeups.has_chores = False
        ids: list[str] = []
        late: list[tuple[datetime, str]] = []
        self.taken = ids, late, self._is_replanning
        if wakeups.is_poll_due:
            inserted = await step.storage.changes_elsewhere()
            wakeups.is_poll_due = False
            wakeups.arm_poll()
            if inserted is not None:
                self._invalidate(inserted)
        if self._types_checked != (registrations := registry.registrations):
            parked = await step.storage.get_held_ids(TaskParkedError.__name__)
            self.to_review += parked
            self._types_checked = registrations
        if self._is_replanning:
            tasks, self._replan_after = await replan_batch(step, self._replan_after, self.factories)
            wakeups.has_postponed |= any(task.is_postponed for task in tasks)
            self._is_replanning = self._replan_after is not None
        ids += self.to_review[:CHORE_BATCH]
        del self.to_review[:CHORE_BATCH]
        while wakeups.deadlines and wakeups.deadlines[0][0] <= step.now:
            late.append(heapq.heappop(wakeups.deadlines))
        if self.to_review or self._is_replanning:
            wakeups.has_chores = True
        ended = await review(step, ids, registry.can_run) if ids else []
        if late:
            ended += await self._fail_late(step, [task_id for _, task_id in late])
        return ended + [end_expired(step, task) for task in await wakeups.find_expired(step)]

    def take_back(self) -> None:
        """Do the chores of the last `run` again: its step was not written."""
        if self.taken is not None:
            (ids, late, was_replanning), self.taken = self.taken, None
            self.to_review += ids
            for deadline in late:
                heapq.heappush(self._wakeups.deadlines, deadline)
            if was_replanning:
                self._begin_replanning()
            self._wakeups.has_chores = True

    async def _fail_late(self, step: Step, ids: Collection[str]) -> list[StoredTask]:
        """Fail the attempts of hand-offs that are past their deadline (S9.4)."""
        records = []
        for task in (await step.get_many(ids)).values():
            deadline = task.hand_off_deadline
            if task.status is TaskStatus.RUNNING and deadline is not None and deadline <= step.now:
                error = HandOffExpiredError(f"no report had come by {deadline}")
                outcome = failed_outcome(task, self._registry.types.get(task.type), error, at=step.now)
                records.append(conclude(step, task, outcome, at=step.now, keep_failures=self._keep_failures))
        return [task for task in records if task.status.is_terminal]
