"""Waits until the tasks of a run can make no more progress."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress

from durable_queue._engine.registry import Registry
from durable_queue._script.marks import mark_of
from durable_queue.blocking import BlockingQueue
from durable_queue.clock import FakeQueueClock, QueueClock
from durable_queue.gates import ManualGate
from durable_queue.tasks import CLAIMABLE_STATUSES, StoredTask, TaskStatus

TICK = 0.1
"""The seconds between two reports of progress."""

HORIZON = 10.0
"""A task that is due more seconds ahead than this is a long wait, which the run explains on stderr."""

_PAGE = 50


class Waiting:
    """The wait of one run.

    Args:
        queue: running.
        registry: its functions.
        clock: its clock.
        gates: its gates, by name.
    """

    def __init__(
        self, queue: BlockingQueue, registry: Registry, clock: QueueClock, gates: Mapping[str, ManualGate]
    ) -> None:
        self._queue = queue
        self._registry = registry
        self._clock = clock
        self._gates = gates

    def until_idle(self, tick: Callable[[], object], on_long_wait: Callable[[StoredTask], object]) -> None:
        """Return once no task of the run is running or can still start.

        Args:
            tick: called now and then.
            on_long_wait: called while nothing runs, with a task that the run waits for.
        """
        is_fake = isinstance(self._clock, FakeQueueClock)
        while True:
            tick()
            try:
                left = self._queue.drain() if is_fake else self._queue.drain(within=HORIZON, timeout=TICK)
            except TimeoutError:
                continue
            if not (left.scheduled or left.handed_off):
                return
            awaited = self._next_to_come()
            if awaited is None:
                if self._is_drained():
                    return
            elif not self._skip_time(awaited):
                on_long_wait(awaited)
                self._queue.call(asyncio.sleep(TICK))

    def _is_drained(self) -> bool:
        """Whether the queue is still idle; a task may have started or ended while the others were read."""
        before = self._queue.counts()
        with suppress(TimeoutError):
            self._queue.drain(timeout=TICK)
            return self._next_to_come() is None and self._queue.counts() == before
        return False

    def _next_to_come(self) -> StoredTask | None:
        """Return a task of the run that time or outside work will move on."""
        return next(
            (task for task in self._unblocked() if mark_of(task) and self._can_still_start(task)), None
        )

    def _unblocked(self) -> Iterator[StoredTask]:
        # Claimable tasks first: with a fake clock, their time has to pass while outside work is awaited.
        for status in (CLAIMABLE_STATUSES, TaskStatus.RUNNING):
            after = None
            while page := self._queue.get_tasks(status=status, limit=_PAGE, after=after):
                yield from page
                after = page[-1]

    def _can_still_start(self, task: StoredTask) -> bool:
        if task.status is TaskStatus.RUNNING:
            return True
        found = self._registry.types.get(task.type)
        gates = [self._gates[name] for name in found.gates] if found else []
        # A subclass such as `PollingGate` opens by itself. A manual gate would need the caller, who is waiting here.
        return not task.held and all(gate.is_open or type(gate) is not ManualGate for gate in gates)

    def _skip_time(self, awaited: StoredTask) -> bool:
        """Move a fake clock to its next timer, if the awaited task waits for a time; return whether it has moved."""
        clock, queue = self._clock, self._queue.asynchronous
        waits_for_work = awaited.status is TaskStatus.RUNNING and awaited.hand_off_deadline is None
        if not isinstance(clock, FakeQueueClock) or waits_for_work:
            return False

        async def skip() -> bool:
            when = clock.next_timer_at(ignoring=queue.background_timers)
            if when is not None:
                clock.advance(when - clock.now())
            return when is not None

        return self._queue.call(skip())
