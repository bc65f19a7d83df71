"""How the queue stops the handler of an attempt: for a timeout, a cancel, a hold or its own stop.

A stop only asks the handler to end, so the attempt keeps its phase. `Stoppable.stop` does two things. It sets the
flag that the handler sees in its context, and it cancels the handler's coroutine. A runner is cancelled like a
coroutine, and passes that on in its own way. A thread cannot be cancelled, so only its steps are, and it keeps its slot
until it returns.

A handler that returns without having seen the stop completes its task. One that has seen it may have done only a part
of its work, so its return counts as raising `TaskCancelledError`. If a stopped handler raises, the reason for the stop
decides what follows:

    TIMEOUT  The attempt fails with `TaskTimeoutError` in place of the handler's error. It may be retried.
    FORCE    The error stays as it is. The task's record says that it is to be cancelled, so the write cancels it.
             A cancellation that only asks ends the same way, but it only sets the flag.
    GRACE    The task is requeued, and the attempt does not count. The stopping queue waits `CLEANUP_GRACE` for that.
             Then it abandons the attempt: the handler runs on, its outcome is dropped, and the next start recovers it.
             A task with ``rerun_interrupted=False`` that has begun is requeued only if its handler has itself read the
             request, and then raised. Otherwise it fails, as after a crash.
    HOLD     The task is requeued, and the attempt does not count.

Of several reasons the first one decides, except that GRACE overrides the others. A task that is to be cancelled is
never retried or requeued, whichever reason decides.
"""

import asyncio
import weakref
from datetime import timedelta
from enum import Enum
from typing import Any

from durable_queue._core.clock import TimerHandle
from durable_queue._core.engine.attempts.cache_seam import CachedAttempt
from durable_queue._core.engine.attempts.local import LocalBackend, Services
from durable_queue._core.engine.attempts.runner import Runner
from durable_queue._core.engine.notices import OUTLASTS_TIMEOUT
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.rules.outcomes import HandedOff, Outcome

CLEANUP_GRACE = timedelta(seconds=1)
"""How long a cancelled handler may clean up before it is cancelled again or abandoned."""

OVERDUE_SECONDS = 5.0
"""How long a thread may go on after its timeout before the queue says so."""


class Stopped(Enum):
    """Why the queue itself cancelled a handler.

    Attributes:
        TIMEOUT: it has run for longer than the `timeout` of its type.
        FORCE: its task was cancelled, and that cancel does not only ask.
        GRACE: the grace period of a stop is over, the lock is lost, or another handler is ending the program.
        HOLD: a hold interrupts it.
    """

    TIMEOUT = "timeout"
    FORCE = "force"
    GRACE = "grace"
    HOLD = "hold"


class _CancelMessage(str):  # noqa: SLOT000 - it has to take weak references
    """The empty message of a CancelledError, which lives as long as the handler is handling that error.

    asyncio has no other way to tell a handler in its `finally` block from one that has ignored the cancellation.
    """


class Stoppable:
    """The part of an `Attempt` that knows where its handler is, and can stop it.

    Attributes:
        main_task: the asyncio task that runs the attempt.
        outcome: how it ended; None while it runs, and if the program exits meanwhile.
        cached: the cache's part in it; None unless its function is cached.
        is_in_thread: whether the handler runs or is about to run in a thread, which cannot be cancelled.
        has_timed_out: whether it has taken longer than the `timeout` of its type.
        is_overdue: whether its thread was still running `OVERDUE_SECONDS` after that.
        is_cancel_deferred: whether a second cancellation is delayed by `CLEANUP_GRACE`.
    """

    # `Attempt` sets these.
    main_task: asyncio.Task[None]
    _type: TaskType | None
    _runner: Runner | None
    _services: Services
    _backend: LocalBackend

    # These defaults are on the class, because most attempts change few of them.
    outcome: Outcome | None = None
    cached: CachedAttempt | None = None

    # Where the handler is. While its thread waits for a coroutine, `_awaiting` is the asyncio task that runs that.
    is_in_thread = False
    _awaiting: asyncio.Task[Any] | None = None

    # How it was stopped: every reason so far, and the one that decides what an error means.
    has_timed_out = is_overdue = is_cancel_deferred = False
    _stop_reasons: tuple[Stopped, ...] = ()
    _stopped_by: Stopped | None = None
    _cancellation: weakref.ref[_CancelMessage] | None = None
    _timers: tuple[TimerHandle, ...] = ()
    _outlasts_timeout = OUTLASTS_TIMEOUT

    @property
    def is_running(self) -> bool:
        """Whether the handler has not ended yet."""
        return not (self._backend.has_ended or self.main_task.done())

    @property
    def hand_off(self) -> HandedOff | None:
        """The hand-off that the handler has asked for, or None."""
        requested = self._backend.requested
        return requested if isinstance(requested, HandedOff) else None

    @property
    def hands_off(self) -> bool:
        """Whether it is handed off, or will be unless its handler raises."""
        return self.hand_off is not None and (self.outcome is None or isinstance(self.outcome, HandedOff))

    @property
    def is_interruptible(self) -> bool:
        """Whether the handler has neither returned nor handed its work off."""
        return self.is_running and not (self._backend.has_returned or self.hands_off)

    def request_cancellation(self, *, force: bool | None = False) -> None:
        """Ask the handler to stop; with `force` also cancel its coroutine. None does that unless it loses work."""
        self._backend.request_cancel()
        if self.cached is not None:
            self.cached.stop_waiting()
        if force is None:
            # Nobody could tell whether an interrupted task has had its effect, and it must not be repeated.
            runs_once = self._type is not None and self._type.rerun_interrupted is False
            force = not (runs_once or self._backend.has_returned)
        if force:
            self.stop(Stopped.FORCE)

    def interrupt(self) -> None:
        """Stop the handler for a hold, unless it has returned or has handed its work off."""
        if self.is_interruptible:
            self.stop(Stopped.HOLD)

    def _on_timeout(self) -> None:
        if self._backend.has_returned and self._backend.steps is None:
            # Drafting many children takes a while, which is not the handler's time.
            return
        self.has_timed_out = self.is_running
        if self.is_running and self._stopped_by is None:
            self._backend.exceeded = None if self._type is None else self._type.timeout
            self.stop(Stopped.TIMEOUT)
        if self.is_running and self.is_in_thread:
            # In real time, because a fake clock can jump ahead before the thread has had a chance to react.
            self._timers += (self.main_task.get_loop().call_later(OVERDUE_SECONDS, self._on_overdue),)

    def _on_overdue(self) -> None:
        if self.is_in_thread and self._type is not None:
            self.is_overdue = True
            self._type.notices.warn(self._outlasts_timeout)

    def stop(self, why: Stopped) -> None:
        """Set the handler's flag, and cancel its coroutine, once for each reason.

        While the handler cleans up after an earlier cancellation, a further one waits for `CLEANUP_GRACE`.
        """
        self._backend.request_cancel()
        if why in self._stop_reasons:
            return
        self._stop_reasons += (why,)
        if self._stopped_by is None or why is Stopped.GRACE:
            self._stopped_by = why
        is_cleaning_up = self._cancellation is not None and self._cancellation() is not None
        if not is_cleaning_up:
            self._cancel()
        elif self.is_running and not self.is_in_thread:
            self.is_cancel_deferred = True
            self._timers += (self._services.clock.call_later(CLEANUP_GRACE, self._cancel),)

    def _cancel(self) -> None:
        """Cancel the handler's coroutine, or the steps of a handler in a thread."""
        if self.is_in_thread:
            self._backend.stop_steps()
            return
        if self._runner is None:
            # A coroutine that swallows the CancelledError has seen the request.
            self._backend.has_seen_request = True
        message = _CancelMessage()
        self._cancellation = weakref.ref(message)
        (self._awaiting or self.main_task).cancel(message)

    def abort(self) -> None:
        """Cancel the handler unconditionally, as the exit of the program would."""
        if self._backend.steps is not None:
            self._backend.steps.abort()
        if self._awaiting is not None:
            self._awaiting.cancel()
        self.main_task.cancel()
