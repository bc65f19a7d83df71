"""The recovery of a queue that has just become the consumer."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from datetime import timedelta
from functools import partial

import attrs

from durable_queue._boundary import StorageBoundary
from durable_queue._core.recovery import recover_batch
from durable_queue._core.transaction import Page, Transaction
from durable_queue._engine.attempts.runner import Runners
from durable_queue._engine.faults import Faults
from durable_queue._engine.loop.housekeeping import Housekeeping
from durable_queue._engine.loop.outages import Outages
from durable_queue._engine.loop.timers import Timers
from durable_queue._engine.loop.writer import Writer
from durable_queue._engine.outcome_settings import OutcomeSettings
from durable_queue._engine.registry import Registry
from durable_queue.clock import QueueClock
from durable_queue.health import RecoveryReport
from durable_queue.tasks import StoredTask, TaskStatus


@attrs.define(kw_only=True, eq=False, repr=False)
class Recovery:
    """Deals with what the last consumer has left, and with what was stored while there was none."""

    _storage: StorageBoundary
    _clock: QueueClock
    _registry: Registry
    _settings: OutcomeSettings
    _writer: Writer
    _timers: Timers
    _housekeeping: Housekeeping
    _outages: Outages
    _runners: Runners
    _faults: Faults

    async def run(self, check_lock: Callable[[], None]) -> RecoveryReport:
        """Recover, and return what has become of the interrupted tasks.

        Args:
            check_lock: raises if the queue has lost the consumer lock.
        """
        at, began = self._clock.now(), self._clock.monotonic()
        statuses = await self._recover_running(check_lock)
        await self._faults.report_unreadable(self._storage)
        return RecoveryReport(
            at=at,
            duration=timedelta(seconds=self._clock.monotonic() - began),
            retried=statuses[TaskStatus.PENDING] + statuses[TaskStatus.RETRY_SCHEDULED],
            failed=statuses[TaskStatus.FAILED],
            cancelled=statuses[TaskStatus.CANCELLED],
        )

    async def review_arrivals(self) -> None:
        """Have the worker review the waiting tasks that other processes have inserted while there was no consumer."""
        self._housekeeping.review_later(await self._storage.changes_elsewhere() or ())

    async def _recover_running(self, check_lock: Callable[[], None]) -> Counter[TaskStatus]:
        """Conclude the interrupted tasks and take on the open hand-offs; return how many tasks got each status."""

        async def recover(tx: Transaction, after: StoredTask | None) -> tuple[Page, list[TaskStatus]]:
            recovered = await recover_batch(
                tx,
                after=after,
                rule_for=self._registry.interruption_of,
                random_fraction=self._settings.draw_jitter,
                keep_failures=self._settings.keep_failures,
            )
            # Without the lock, the running tasks that were just read may be those of the next consumer.
            check_lock()
            return recovered

        statuses: Counter[TaskStatus] = Counter()
        after = None
        self._outages.clear()
        while True:
            (tasks, after), became = await self._writer.submit(partial(recover, after=after))
            statuses.update(became)
            for task in tasks:
                self._timers.add_deadline(task)
                runner = self._runners.by_type.get(task.type)
                self._outages.check_watched(task, runner, is_registered=task.type in self._registry.types)
            if after is None:
                return statuses
