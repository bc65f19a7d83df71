"""When the storage may block the event loop of a `BlockingQueue`, and what callers do if that takes long (S13.13).

The switch to a storage's thread and back costs a third as much as a commit on a fast disk. It buys nothing while the
loop has nothing else to do. But any disk can stall, and then the loop's timers stand still, so each blocked caller also
watches its own deadline.
"""

import asyncio
import threading
from collections.abc import Callable
from datetime import timedelta
from typing import Any, NamedTuple
from weakref import WeakSet

from durable_queue._core.clock import QueueClock
from durable_queue._core.storage.inline import offer
from durable_queue._core.util.loops import Returned

TURN_EVERY = 0.005
"""Seconds after which inline calls that follow each other give the loop a turn."""

TURNS_TO_BEGIN = 3
"""The turns of the loop until a call from another thread has taken effect; `close` needs the most."""

STALL = 0.05
"""Seconds after which an inline call, or the wait for the loop, counts as a stall."""

FALLBACK_SECONDS = 1.0
"""How long the loop waits for a fallback to end: a signal handler may have interrupted it, and wait for the loop."""


class Fallback(NamedTuple):
    """What a blocked caller calls itself, for its result or its error, if the loop is stalled after some seconds."""

    function: Callable[[], object]
    after: float = 0.0


class InlineCalls:
    """Serves `run_inline` in the thread of one event loop.

    Args:
        clock: measures stalls.
        can_block: says whether the queue itself can do without its loop.
    """

    def __init__(self, clock: QueueClock, can_block: Callable[[], bool]) -> None:
        self._clock = clock
        self._can_block = can_block
        self._application_tasks: WeakSet[asyncio.Task[Any]] = WeakSet()
        self._began: float | None = None
        # Reentrant, because a signal handler may use the queue.
        self._falling_back = threading.RLock()
        self._turn_at = 0.0

    def offer_in(self, loop: asyncio.AbstractEventLoop) -> None:
        """Begin to serve the calling thread, which runs this loop."""
        # The queue makes its own tasks without `create_task`, so a factory sees just those of the application.
        if loop.get_task_factory() is None:
            loop.set_task_factory(self._make_task)
            offer.run = self._run

    def withdraw(self) -> None:
        """Stop serving, and let go of the queue: the finalizer of a `BlockingQueue` keeps this object."""
        self._can_block = lambda: False

    def track(self, task: asyncio.Task[Any]) -> None:
        """Refuse inline calls until a task of the application is done."""
        self._application_tasks.add(task)
        task.add_done_callback(self._application_tasks.discard)

    def if_stalled(self, function: Callable[[], object]) -> Returned | None:
        """Return what a function returns if an inline call has stalled, else None; the loop waits for it."""
        with self._falling_back:
            if (began := self._began) is not None and self._clock.monotonic() - began >= STALL:
                return Returned(function())
        return None

    def _make_task(
        self, loop: asyncio.AbstractEventLoop, coroutine: Any, /, **options: Any
    ) -> asyncio.Task[Any]:
        task = asyncio.Task(coroutine, loop=loop, **options)
        self.track(task)
        return task

    async def _run(self, function: Callable[[], object]) -> bool:
        # Under a factory of the application its tasks may go unseen.
        if (
            self._application_tasks
            or not self._can_block()
            or asyncio.get_running_loop().get_task_factory() != self._make_task
        ):
            return False
        self._began = self._clock.monotonic()
        try:
            function()
        finally:
            self._began = None
            if self._falling_back.acquire(timeout=FALLBACK_SECONDS):
                self._falling_back.release()
        if self._clock.monotonic() >= self._turn_at:
            # Before the queue acts on the answer: a stop that came during a stall must keep a claim from starting.
            for _ in range(TURNS_TO_BEGIN):
                await asyncio.sleep(0)
            self._turn_at = self._clock.monotonic() + TURN_EVERY
        return True


class Deadline:
    """A timeout or a grace, counted from the moment when another thread makes its call."""

    def __init__(self, clock: QueueClock, span: timedelta | None) -> None:
        self._clock, self._span, self._began = clock, span, clock.monotonic()

    def left(self) -> timedelta | None:
        """Return the span, less the time since the call if the loop has kept it waiting."""
        waited = self._clock.monotonic() - self._began
        if self._span is None or waited < STALL or self._clock.is_simulated:
            return self._span
        return max(timedelta(0), self._span - timedelta(seconds=waited))
