"""Log failed tasks, and report failures of the storage."""

from __future__ import annotations

import asyncio
import logging
import math
import traceback
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta
from typing import Generic, Protocol, TypeVar

from durable_queue._checks import STACK_TRACE_LIMIT, storable
from durable_queue._core.failures import trace_of
from durable_queue._core.outcomes import Interrupted
from durable_queue.clock import QueueClock, TimerHandle, within
from durable_queue.errors import CorruptRecordError, StorageError
from durable_queue.events import QueueEvent, QueueStorageFailure
from durable_queue.storage import QueueStorage
from durable_queue.tasks import StoredTask, kind_of

logger = logging.getLogger("durable_queue")

PATIENCE = 3
"""How often a write of the worker may fail before other tasks start ahead of it."""

LOG_RESET_AFTER = timedelta(minutes=1)
"""The time without a failure after which the log counts from one again, so that an intermittent fault counts as one."""


class Part(Protocol):
    """One outcome or claim of the worker, with the number of its failed writes."""

    failures: int


_T = TypeVar("_T")
_Part = TypeVar("_Part", bound=Part)


class Retries(Generic[_Part]):
    """The worker's refused parts, and when each is tried again.

    A fault is first taken for a passing one: the part stays first in line and nothing new is claimed, so the order of
    tasks is kept. After `PATIENCE` failures the record itself may be the cause, and other work goes on beside it.

    Attributes:
        parts: what waits, in the order of the next tries; each keeps its slot.
        is_backing_off: whether all work of the worker waits for the delay.
    """

    def __init__(self, clock: QueueClock, delay: timedelta, on_due: Callable[[], object]) -> None:
        self.parts: list[_Part] = []
        self.is_backing_off = False
        self._clock = clock
        self._delay = delay
        self._on_due = on_due
        self._timer: TimerHandle | None = None
        self._taken: _Part | None = None
        self._was_refused = False

    @property
    def is_due(self) -> bool:
        """Whether the delay since the last failure is over."""
        return self._timer is None

    def blocks_claims(self, part: _Part | None) -> bool:
        """Whether a new claim, or that of a part, would overtake one whose fault may be a passing one."""
        return (part is None or part is not self._taken) and self.parts[0].failures < PATIENCE

    def start_delay(self) -> None:
        """Begin the delay, unless it runs already."""
        if self._timer is None:
            self._timer = self._clock.call_later(self._delay, self._end_delay)

    def back_off(self) -> None:
        """Make all work wait for the rest of the delay."""
        self.is_backing_off = not self.is_due

    def add(self, part: _Part) -> None:
        """Keep a refused part."""
        is_first = part is self._taken and part.failures < PATIENCE
        self.parts.insert(0 if is_first else len(self.parts), part)
        self.parts.sort(key=lambda waiting: waiting.failures >= PATIENCE)
        self._was_refused = True

    def take(self, *, has_other_work: bool) -> _Part | None:
        """Return the part to try now, or None."""
        # After each refusal other work gets a turn, which a short delay would never leave it.
        must_yield, self._was_refused = self._was_refused and has_other_work, False
        self._taken = self.parts.pop(0) if self.is_due and not must_yield else None
        return self._taken

    def clear(self) -> None:
        """Drop the parts and the delay."""
        if self._timer is not None:
            self._timer.cancel()
        self.parts, self._timer, self._taken, self.is_backing_off = [], None, None, False

    def _end_delay(self) -> None:
        self._timer, self.is_backing_off = None, False
        self._on_due()


class Faults:
    """Reports failures of the storage as events, and logs them without flooding the log (S10.2).

    Args:
        clock: what the delay is measured by.
        delay: how long to wait after a failure.
        emit: publishes an event.

    Attributes:
        consecutive: how often in a row the storage has failed; 0 while it works.
        is_failing: whether `clear` has something to do.
    """

    def __init__(self, clock: QueueClock, delay: timedelta, emit: Callable[[QueueEvent], None]) -> None:
        self.is_failing = False
        self._clock = clock
        self.delay = delay
        self._emit = emit
        self.consecutive = 0
        self._write_failed = False
        self._logged = 0
        self._failed_at = -math.inf
        self._has_warned = False
        self._parked_types: set[str] = set()
        self._unreadable: set[str | None] = set()

    def report(
        self, operation: str, error: BaseException, failures: int = 0, *, is_write: bool = False
    ) -> None:
        """Publish a failure, and log it at exponentially growing intervals.

        Args:
            operation: what was being done.
            error: what the storage raised.
            failures: how often this write has failed, even if others have succeeded in between.
            is_write: whether a write failed; a successful read then does not clear the fault.
        """
        self.is_failing = True
        self._write_failed = is_write
        self.consecutive = max(self.consecutive + 1, failures)
        self.announce(operation, error, self.consecutive)
        self._log(operation, error)

    def _log(self, operation: str, error: BaseException) -> None:
        now = self._clock.monotonic()
        if now - self._failed_at > max(LOG_RESET_AFTER, 2 * self.delay).total_seconds():
            self._logged = 0
        self._failed_at = now
        self._logged += 1
        # 1, 2, 4, 8, ...: an outage of a day leaves seventeen lines.
        if self._logged & (self._logged - 1) == 0:
            self._has_warned = True
            logger.warning(
                "the storage failed in %s with %s (failure %d); trying again every %s s",
                operation,
                type(error).__name__,
                self._logged,
                self.delay.total_seconds(),
            )

    def report_end(self, error: BaseException, *, is_final: bool) -> None:
        """Publish and log why the queue no longer consumes."""
        self.announce("consume", error, is_final=is_final)
        logger.warning("%s", error)

    def announce(
        self, operation: str, error: BaseException, consecutive: int = 1, *, is_final: bool = False
    ) -> None:
        """Emit a QueueStorageFailure."""
        trace = storable(trace_of(error), STACK_TRACE_LIMIT)
        _clear_tracebacks(error)
        self._emit(
            QueueStorageFailure(
                at=self._clock.now(),
                operation=operation,
                error=error,
                traceback=trace,
                consecutive=consecutive,
                is_final=is_final,
            )
        )

    def clear(self, *, wrote: bool, quiet: bool) -> None:
        """Record a successful storage call.

        Args:
            wrote: whether it was a write.
            quiet: whether another write still fails, so that recovery is not logged yet.
        """
        if self._write_failed and not wrote:
            return
        self.consecutive = 0
        if self._has_warned and not quiet:
            self._has_warned = False
            logger.info("the storage works again after %d failure%s", self._logged, "s" * (self._logged > 1))
        self.is_failing = self._has_warned

    async def wait(self, until: asyncio.Event | None = None) -> None:
        """Sleep for the retry delay, or until an event is set."""
        with suppress(TimeoutError):
            await within(self._clock, self.delay, (until or asyncio.Event()).wait(), "")

    async def retry(
        self, operation: str, call: Callable[[], Awaitable[_T]], *, while_: Callable[[], bool]
    ) -> _T:
        """Return the answer of a call to the storage, waiting out its faults while a condition holds."""
        has_failed = False
        while True:
            try:
                answer = await call()
            except Exception as error:
                if isinstance(error, NotImplementedError) or not while_():
                    raise
                has_failed = True
                self.report(operation, error)
                await self.wait()
            else:
                if has_failed:
                    self.clear(wrote=False, quiet=False)
                return answer

    async def report_unreadable(self, storage: QueueStorage) -> list[CorruptRecordError]:
        """Report each unreadable record once (S7.3); return those that queries have met since the last call."""
        errors = await storage.take_unreadable()
        for error in errors:
            if error.task_id not in self._unreadable:
                self._unreadable.add(error.task_id)
                self.announce("read a record", error)
        return errors

    def log_parked(self, task: StoredTask) -> None:
        """Log the first parked task of each type."""
        if task.last_failure is not None and task.type not in self._parked_types:
            self._parked_types.add(task.type)
            logger.warning(
                "task %r of type %r does not start, nor will others like it: %s",
                task.id,
                task.type,
                task.last_failure.error,
                extra={"task_id": task.id, "task_type": task.type},
            )


def log_failed(task: StoredTask, raised_at: str | None, rule: Interrupted) -> None:
    """Log a task's final failure, without the error's text, which may contain application data (S1.8).

    The log record has the attributes `task_id` and `task_type` for filtering.

    Args:
        task: its record.
        raised_at: the file and line of the error, where they are known.
        rule: how an interruption counts for its type.
    """
    logger.warning(
        "task %r of type %r failed (attempt %d of %d): %s",
        task.id,
        task.type,
        task.attempts,
        task.retry_policy.max_attempts,
        _failure_summary(task, raised_at, rule),
        extra={"task_id": task.id, "task_type": task.type},
    )


def _failure_summary(task: StoredTask, raised_at: str | None, rule: Interrupted) -> str:
    failure = task.last_failure
    if failure is None:
        return "for no known reason"
    kind = kind_of(failure)
    if kind == "interrupted":
        if rule.most is not None and task.interruptions > rule.most:
            return (
                f"TaskInterruptedError: {failure.error}; "
                f"with a higher max_interruptions than {rule.most}, or None, it runs again"
            )
        return f"TaskInterruptedError: {failure.error}; with rerun_interrupted=True such a task runs again"
    if kind == "unknown_type":
        return "UnknownTaskTypeError: no handler is registered for its type"
    if kind == "dependency":
        return "DependencyFailedError: a task that it depends on has not completed"
    return failure.error_type if raised_at is None else f"{failure.error_type} at {raised_at}"


def is_locked(error: Exception) -> bool:
    """Whether a storage has failed because another program holds a lock."""
    return isinstance(error, StorageError) and error.kind == "locked"


def operation_of(error: Exception) -> str:
    """Return the name of the storage method that has raised an error, from its traceback; else "read"."""
    for frame, _ in traceback.walk_tb(error.__traceback__):
        name = frame.f_code.co_name
        is_of_engine = frame.f_globals.get("__package__") in ("durable_queue._core", "durable_queue._engine")
        if not is_of_engine and name in vars(QueueStorage):
            return "get_ready" if name == "read_ahead" else name
    return "read"


def _clear_tracebacks(error: BaseException) -> None:
    # The event outlives the call: the frames, and the locals in them, must not.
    seen: set[int] = set()
    left: list[BaseException | None] = [error]
    while left:
        link = left.pop()
        if link is not None and id(link) not in seen:
            seen.add(id(link))
            link.__traceback__ = None
            left += [link.__cause__, link.__context__]
