"""How an attempt has ended, and what becomes of its task: completed, retried and when, failed, or put back."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import TypeAlias

import attrs

from durable_queue._checks import storable
from durable_queue._core import transitions
from durable_queue._core.failures import interrupted_failure, is_stopped
from durable_queue._core.step import Step
from durable_queue._core.transitions import changed
from durable_queue._json import JsonText
from durable_queue.clock import LONGEST_WAIT, later
from durable_queue.events import QueueEvent, TaskHandedOff, TaskPostponed, TaskRetryScheduled
from durable_queue.tasks import StoredTask, TaskFailure, TaskStatus

TEXT_LIMIT = 1_000
"""How many characters of an error's text the failure history keeps."""

TRACE_LIMIT = 3_000
"""The same for a traceback. Far less than in `last_failure`, because every change of a task rewrites its history."""


@attrs.define(kw_only=True)
class Completed:
    """The handler, or outside work, returned.

    Attributes:
        result_text: the encoded result, or None.
        duration: how long the attempt took; None where it was not measured.
        skipped: whether nothing was called, because the effect had been marked as done.
    """

    result_text: JsonText | None = attrs.field(default=None, repr=False)
    duration: timedelta | None = None
    skipped: bool = False


@attrs.frozen(kw_only=True)
class Failed:
    """The attempt failed.

    Attributes:
        failure: why, as text.
        may_retry: whether the kind of error and `retry_if` allow another attempt.
        delay: the wait that `retry_delay` chose; None for the policy's.
        cancels: whether the handler raised TaskCancelledError.
        duration: how long the attempt took; None where it was not measured.
    """

    failure: TaskFailure
    may_retry: bool = True
    delay: timedelta | None = None
    cancels: bool = False
    duration: timedelta | None = None


@attrs.frozen(kw_only=True)
class HandedOff:
    """The handler returned after handing the task off (S9.1)."""

    reference: str = attrs.field(repr=False)
    deadline: datetime | None = None


@attrs.frozen(kw_only=True)
class Postponed:
    """The handler returned after asking to be called again later."""

    until: datetime
    duration: timedelta


@attrs.frozen
class PutBack:
    """The attempt was taken back and does not count (S7.5).

    Attributes:
        has_started: whether the handler was called; otherwise the task may still expire.
    """

    has_started: bool = True


@attrs.frozen(kw_only=True)
class Deferred:
    """The attempt ended because a gate is closed: it does not count, and the task waits for the gate (S14.6).

    Attributes:
        failure: the error that closed the gate.
        duration: how long the attempt took.
    """

    failure: TaskFailure
    duration: timedelta | None = None


@attrs.frozen(kw_only=True)
class Interrupted:
    """The process ended while the task ran.

    Attributes:
        uses_attempt: whether the interruption counts as a failed attempt.
        most: how many interruptions a task may have; None for no bound.
    """

    uses_attempt: bool = True
    most: int | None = 3


Outcome: TypeAlias = Completed | Failed | HandedOff | Postponed | PutBack | Deferred | Interrupted


def conclude(
    step: Step,
    task: StoredTask,
    outcome: Outcome,
    *,
    at: datetime,
    jitter: float = 0.5,
    keep_failures: int = 0,
) -> StoredTask:
    """Put the record that an outcome leads to into the step, and return it.

    The same arguments give the same record, so a write that has failed can be repeated (S10.1).

    Args:
        step: takes the record and its event.
        task: the running record.
        outcome: how the attempt has ended.
        at: when it ended.
        jitter: a random number in [0, 1) for the delay of a retry.
        keep_failures: how many failures the record keeps.
    """
    if isinstance(outcome, Completed):
        return step.finish(
            transitions.complete(task, outcome.result_text, at, skipped=outcome.skipped), outcome.duration
        )
    event: type[QueueEvent] | None = TaskRetryScheduled
    duration: timedelta | None = None
    match outcome:
        case Failed(duration=duration):
            record = _after_failure(task, outcome, at, jitter)
        case Interrupted():
            record = _after_interruption(task, outcome, at, jitter)
        case Deferred(duration=duration):
            record, keep_failures = _put_back(task, at, outcome.failure, task.expires_at), 0
        case PutBack(has_started=False) if not task.cancel_requested:
            record, event = transitions.put_back(task, at, task.expires_at), None
        case PutBack():
            record, event = _put_back(task, at, None, None), None
        case Postponed() if task.cancel_requested:
            record = transitions.cancel(task, at)
        case Postponed(duration=duration):
            record, event = transitions.postpone(task, outcome.until, at), TaskPostponed
        case HandedOff():
            record, event = transitions.hand_off(task, outcome.reference, outcome.deadline, at), TaskHandedOff
            if task.cancel_requested:
                # The reference stays on the record, so that a late report is recognised (S9.3).
                record = transitions.cancel(record, at)
    is_put_back_by_stop = is_stopped(task) and record.status is TaskStatus.PENDING
    if keep_failures and record.last_failure is not task.last_failure and not is_put_back_by_stop:
        record = _with_history(record, keep_failures)
    return step.finish(record, duration) if record.status.is_terminal else step.put(record, event, duration)


def _after_failure(task: StoredTask, outcome: Failed, at: datetime, jitter: float) -> StoredTask:
    """Decide on a retry and its delay: that of the type's `retry_delay`, else that of the task's policy (S5.2)."""
    if task.cancel_requested or outcome.cancels:
        return transitions.cancel(task, at, outcome.failure)
    if not outcome.may_retry or task.attempts >= task.retry_policy.max_attempts:
        return transitions.fail(task, outcome.failure, at)
    delay = outcome.delay
    if delay is None:
        delay = task.retry_policy.delay_after(task.attempts, lambda: jitter)
    return transitions.schedule_retry(task, outcome.failure, later(at, min(delay, LONGEST_WAIT)), at)


def _after_interruption(task: StoredTask, outcome: Interrupted, at: datetime, jitter: float) -> StoredTask:
    """Count a crash, unless a stop has left the task running, and retry or fail the task (S7.2)."""
    failure = interrupted_failure(task, at=at)
    is_too_often = False
    if not is_stopped(task):
        task = transitions.count_interruption(task)
        is_too_often = outcome.most is not None and task.interruptions > outcome.most
    if is_too_often or outcome.uses_attempt:
        return _after_failure(task, Failed(failure=failure, may_retry=not is_too_often), at, jitter)
    return _put_back(task, at, failure, None)


def _put_back(
    task: StoredTask, at: datetime, failure: TaskFailure | None, expires_at: datetime | None
) -> StoredTask:
    if task.cancel_requested:
        return transitions.cancel(task, at, failure)
    return transitions.put_back(
        task, at, expires_at, last_failure=failure or task.last_failure, attempts_reset=True
    )


def _with_history(task: StoredTask, most: int) -> StoredTask:
    """Append a shortened `last_failure` to the record's `failures` (S16.8)."""
    failure = task.last_failure
    if failure is None:
        return task
    trace = failure.stack_trace and storable(failure.stack_trace, TRACE_LIMIT)
    short = attrs.evolve(failure, error=storable(failure.error, TEXT_LIMIT), stack_trace=trace)
    return changed(task, failures=(*task.failures, short)[-most:])
