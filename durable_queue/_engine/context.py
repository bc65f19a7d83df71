"""The context that a handler receives, and the progress reports of running tasks."""

from __future__ import annotations

import asyncio
import contextvars
import math
from collections.abc import Callable, Collection, Coroutine
from datetime import datetime, timedelta
from functools import cached_property, partial
from typing import Any, NamedTuple, TypeVar

from durable_queue._checks import check_name, storable
from durable_queue._core.step import Step
from durable_queue._engine.threads import Process, Returned, call_in, is_in
from durable_queue.clock import QueueClock, TimerHandle, check_instant
from durable_queue.errors import HandOffError, QueueStateError, TaskCancelledError
from durable_queue.events import QueueEvent, TaskProgress
from durable_queue.health import ProgressReport
from durable_queue.storage import QueueStorage
from durable_queue.tasks import StoredTask, TaskStatus, effect_key

T = TypeVar("T")

PROGRESS_INTERVAL = 0.25
"""The minimum number of seconds between two progress events of one attempt."""

MESSAGE_LIMIT = 1_000
"""How many characters of a progress message are kept."""

current_context: contextvars.ContextVar[TaskContext | None] = contextvars.ContextVar(
    "durable_queue_current", default=None
)
"""The context of the handler that runs here, or that has started this task or thread (S7.7)."""


class TaskContext:
    """A handler's access to its running attempt.

    A plain-function handler runs in a thread: it may use everything here, and awaits through `call`.

    Attributes:
        task_id: the task's id.
        attempt: which attempt this is, from 1.
        max_attempts: how many its retry policy allows in all.
        idempotency_key: the key given at enqueue, else the task's id: the same for every attempt.
        deduplication_key: the key given at enqueue, or None.
    """

    def __init__(self, task: StoredTask, storage: QueueStorage, progress: ProgressBoard) -> None:
        self.task_id = task.id
        self.attempt = task.attempts
        self.max_attempts = task.retry_policy.max_attempts
        self.idempotency_key = effect_key(task)
        self.deduplication_key = task.deduplication_key
        self._process = Process.current
        self._storage = storage
        self._task = task
        self._progress = progress
        self._loop = asyncio.get_running_loop()
        self._cancellation_requested = task.cancel_requested
        self._has_seen_request = False
        self._hand_off: tuple[str, datetime | None] | None = None
        self._returned = False
        self._has_marked = False

    @cached_property
    def _cancelled(self) -> asyncio.Event:
        return asyncio.Event()

    @property
    def cancellation_requested(self) -> bool:
        """Whether the task was asked to stop; a long-running handler should check this regularly.

        A plain function that has seen True here and then returns None is treated as if it had called
        `raise_if_cancelled`.
        """
        is_requested = self._cancellation_requested
        if is_requested:
            self._has_seen_request = True
        return is_requested

    def raise_if_cancelled(self) -> None:
        """Raise if the task was asked to stop; call it between two parts of long work.

        Raises:
            TaskCancelledError: it was. Let the error propagate: after a stop of the queue the task is put back,
                after its time-out the attempt fails, and otherwise the task is cancelled.
        """
        if self.cancellation_requested:
            raise TaskCancelledError("the handler ended because it was asked to")

    async def wait_cancelled(self) -> None:
        """Wait until the task is asked to stop; see `cancellation_requested`."""
        if not self._cancellation_requested:
            await self._cancelled.wait()
        self._has_seen_request = True

    def hand_off(self, reference: str | None = None, *, deadline: datetime | None = None) -> str:
        """Leave the task to outside work: when the handler returns, it stays running and holds no slot.

        Args:
            reference: what the report must name, unique per attempt; None makes ``{task_id}:{attempt}``.
            deadline: when the report must have come, aware; after it the attempt fails.

        Returns:
            The reference.

        Raises:
            HandOffError: the attempt is handed off already, or has ended.
            ValueError: the reference is invalid, or the deadline is naive.
        """
        if self._returned:
            raise HandOffError(
                f"the attempt of task {self.task_id!r} has ended; it cannot be handed off any more"
            )
        if self._hand_off is not None:
            raise HandOffError(f"task {self.task_id!r} is handed off already")
        if reference is None:
            reference = f"{self.task_id}:{self.attempt}"
        check_name(reference, "reference")
        self._hand_off = (reference, None if deadline is None else check_instant(deadline, "deadline"))
        return reference

    def report_progress(self, fraction: float, message: str | None = None) -> None:
        """Report the progress of the attempt; safe to call from any thread.

        Nothing is stored. `DurableQueue.progress_of` returns it at once; `TaskProgress` events are throttled, so
        frequent calls are fine. Once the handler has returned, it does nothing.

        Args:
            fraction: from 0 to 1.
            message: what it is doing, in a few words; the middle of a long one is cut out.

        Raises:
            TypeError: an argument has the wrong type.
            ValueError: `fraction` is not from 0 to 1.
            QueueStateError: called in a process that the handler has forked.
        """
        self._process.check()
        if not self._returned:
            latest = self._progress.make_report(fraction, message)
            self._progress.report(
                Subject(self.task_id, self._task.type, self.attempt), latest, loop=self._loop
            )

    async def dependencies(self) -> list[StoredTask]:
        """Return the records of the dependencies, however they ended, in the order of `depends_on`.

        One that is no longer stored is absent.
        """
        ids = self._task.depends_on
        stored = await self._storage.get_many(ids) if ids else {}
        return [stored[task_id] for task_id in ids if task_id in stored]

    async def dependency_results(self) -> dict[str, Any]:
        """Return the results of the dependencies that completed, by id.

        A dependency that did not complete or is no longer stored is absent.
        """
        return {
            task.id: task.result for task in await self.dependencies() if task.status is TaskStatus.COMPLETED
        }

    def call(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in the queue's event loop and return its result; for plain-function handlers only.

        Raises:
            QueueStateError: called from the event loop itself, where it would deadlock: use await there. Or
                from a process that the handler has forked.
            RuntimeError: the event loop has been closed.
        """
        if self._process.is_parent:
            coroutine.close()
            self._process.check()
        if is_in(self._loop):
            coroutine.close()
            raise QueueStateError("context.call is for plain-function handlers; await the coroutine here")

        async def carry() -> Returned:
            return Returned(await coroutine)

        carried = carry()
        try:
            answer = asyncio.run_coroutine_threadsafe(carried, self._loop)
        except RuntimeError:
            # The loop was closed while the handler was still running.
            carried.close()
            coroutine.close()
            raise
        value: T = answer.result().value
        return value

    def _check_finished(self) -> None:
        """Raise if a handler has returned None after seeing the request to stop (S5.10)."""
        if self._has_seen_request and not self._has_marked:
            raise TaskCancelledError(
                "the handler returned without a result after it had seen that it is to end"
            )

    def _request_cancellation(self) -> None:
        self._cancellation_requested = True
        self._cancelled.set()


def calling_task(progress: ProgressBoard) -> str | None:
    """Return the id of the task whose running handler is the caller, if it belongs to the queue with this board."""
    context = current_context.get()
    if context is None or context._returned or context._progress is not progress:  # noqa: SLF001 - same module
        return None
    return context.task_id


class Subject(NamedTuple):
    """The attempt that a report is about."""

    task_id: str
    task_type: str
    attempt: int


class ProgressBoard:
    """Keeps the latest progress of each running task, and publishes it as throttled events (S15.1).

    Args:
        clock: the time.
        emit: publishes an event.
        running: returns the ids of the tasks that hold a slot.
    """

    def __init__(
        self,
        clock: QueueClock,
        emit: Callable[[QueueEvent], object],
        running: Callable[[], Collection[str]],
    ) -> None:
        # Handler threads insert entries, so iterate only over a copy.
        self.entries: dict[str, _Entry] = {}
        self._clock = clock
        self._emit = emit
        self._running = running

    def find(self, task_id: str) -> ProgressReport | None:
        """Return the last report about a task, or None."""
        entry = self.entries.get(task_id)
        return None if entry is None else entry.latest

    def latest(self) -> dict[str, ProgressReport]:
        """Return the last report about each task."""
        return {task_id: entry.latest for task_id, entry in self.entries.copy().items()}

    def find_hand_off(self, task_id: str) -> tuple[Subject, str] | None:
        """Return the attempt and reference of a hand-off that has reported progress before, or None."""
        entry = self.entries.get(task_id)
        return None if entry is None or entry.reference is None else (entry.subject, entry.reference)

    def make_report(self, fraction: float, message: str | None) -> ProgressReport:
        """Return a validated report with the current time.

        Raises:
            TypeError: an argument has the wrong type.
            ValueError: `fraction` is not from 0 to 1.
        """
        return ProgressReport(
            fraction=_check_fraction(fraction), message=_check_message(message), at=self._clock.now()
        )

    def report(
        self,
        subject: Subject,
        latest: ProgressReport,
        *,
        loop: asyncio.AbstractEventLoop,
        reference: str | None = None,
    ) -> None:
        """Record a report; safe to call from any thread.

        Args:
            subject: the attempt.
            latest: the result of `make_report`.
            loop: the queue's event loop.
            reference: the reference of the hand-off, when outside work reports.
        """
        entry = self.entries.get(subject.task_id)
        if entry is None or entry.subject.attempt < subject.attempt:
            entry = self.entries[subject.task_id] = _Entry(subject, latest)
        elif entry.subject.attempt > subject.attempt:
            return
        entry.latest = latest
        entry.reference = reference or entry.reference
        # Checked after `latest` is set, so that a concurrent `_publish` cannot lose the report.
        if entry.is_pending:
            return
        entry.is_pending = True
        call_in(loop, self._publish_when_due, entry)

    def observe(self, step: Step) -> None:
        """Publish the pending reports of the tasks in a stored step, and drop the attempts that have ended."""
        for task_id, task in step.records.items():
            entry = self.entries.get(task_id)
            if entry is None:
                continue
            if entry.is_pending:
                self._publish(entry)
            if (
                task is None
                or task.status is not TaskStatus.RUNNING
                or task.attempts != entry.subject.attempt
            ):
                self._drop(entry)

    def clear(self) -> None:
        """Drop all reports when the queue stops."""
        for entry in list(self.entries.values()):
            self._drop(entry)

    def _publish_when_due(self, entry: _Entry) -> None:
        if entry.reference is None and entry.subject.task_id not in self._running():
            # A thread that outlived its handler reported after the attempt had ended.
            self._drop(entry)
            return
        wait = entry.published_at + PROGRESS_INTERVAL - self._clock.monotonic()
        if wait > 0:
            entry.timer = self._clock.call_later(timedelta(seconds=wait), partial(self._publish, entry))
        else:
            self._publish(entry)

    def _publish(self, entry: _Entry) -> None:
        entry.disarm()
        entry.published_at = self._clock.monotonic()
        entry.is_pending = False
        latest = entry.latest
        self._emit(
            TaskProgress(
                task_id=entry.subject.task_id,
                task_type=entry.subject.task_type,
                at=latest.at,
                fraction=latest.fraction,
                message=latest.message,
            )
        )

    def _drop(self, entry: _Entry) -> None:
        entry.disarm()
        if self.entries.get(entry.subject.task_id) is entry:
            del self.entries[entry.subject.task_id]


class _Entry:
    """The progress of one attempt.

    Attributes:
        subject: the attempt.
        latest: the last report.
        reference: that of its hand-off, once outside work has reported.
        is_pending: whether the last report has not been published yet.
        published_at: when the last event was sent, on the monotonic clock.
        timer: publishes the pending report.
    """

    def __init__(self, subject: Subject, latest: ProgressReport) -> None:
        self.subject = subject
        self.latest = latest
        self.reference: str | None = None
        self.is_pending = False
        self.published_at = -math.inf
        self.timer: TimerHandle | None = None

    def disarm(self) -> None:
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None


def _check_fraction(value: float) -> float:
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise TypeError(f"fraction must be a number from 0 to 1, not {type(value).__name__}")
    if not 0 <= value <= 1:
        raise ValueError(f"fraction must be from 0 to 1, not {value}")
    return float(value)


def _check_message(text: str | None) -> str | None:
    if text is None:
        return None
    if not isinstance(text, str):
        raise TypeError(f"message must be a string, not {type(text).__name__}")
    # Often the output of another program: a strange or long line must not fail the task.
    return storable(text, MESSAGE_LIMIT)
