"""Build the failures that are stored on tasks, and classify stored ones."""

from __future__ import annotations

import re
import traceback
from datetime import datetime

from durable_queue._checks import ERROR_TEXT_LIMIT, STACK_TRACE_LIMIT, storable
from durable_queue._error_json import text_of
from durable_queue.errors import (
    DependencyFailedError,
    PayloadError,
    TaskCancelledError,
    TaskExpiredError,
    TaskInterruptedError,
    TaskParkedError,
    TaskStoppedError,
    UnknownTaskTypeError,
)
from durable_queue.health import DeadReason
from durable_queue.tasks import StoredTask, TaskFailure, TaskStatus

_FRAMES_KEPT = 40

# `Attempt._run`, `Steps._remember` or `Watch._collect`, directly followed by `TaskType.decode` or `encode_result`.
# Stored tracebacks depend on these names.
_PAYLOAD_TRACE = re.compile(
    r", in (?:_run|_remember|_collect)\n(?:    .*\n)*"
    r"  File \".*(?:registry|serialization)\.py\", line \d+, in (?:decode|encode_result)\n"
)


def failure_of(
    error: BaseException, *, at: datetime, attempt: int, leaf: BaseException | None = None
) -> TaskFailure:
    """Return a storable description of an exception, without references to it or its frames.

    Args:
        error: the exception; its `__str__` may raise.
        at: when the attempt ended.
        attempt: which attempt it was.
        leaf: for an error group, the error in it that its text begins with; the first by default.
    """
    text = text_of(error)
    if isinstance(error, BaseExceptionGroup):
        leaf = leaf or leaves_of(error)[0]
        name = type(leaf).__name__
        text = f"{text_of(leaf) or name} ({name} in a group: {text})"
    return TaskFailure(
        error=storable(text, ERROR_TEXT_LIMIT),
        error_type=storable(type(error).__name__, ERROR_TEXT_LIMIT),
        stack_trace=storable(trace_of(error), STACK_TRACE_LIMIT) if error.__traceback__ else None,
        failed_at=at,
        attempt=attempt,
    )


def leaves_of(error: BaseException) -> list[BaseException]:
    """Return the leaves of an exception group, at any depth; for any other error, the error itself."""
    leaves = []
    rest = [error]
    while rest:
        current = rest.pop()
        if isinstance(current, BaseExceptionGroup):
            rest.extend(reversed(current.exceptions))
        else:
            leaves.append(current)
    return leaves


def is_all(error: BaseException, kind: type[BaseException]) -> bool:
    """Whether an error is of a class, or a group that holds nothing else (S5.9)."""
    return isinstance(error, kind) or all(isinstance(leaf, kind) for leaf in leaves_of(error))


def trace_of(error: BaseException) -> str:
    """Format a traceback with the frames nearest to the error and the chain of its causes."""
    try:
        return "".join(traceback.TracebackException.from_exception(error, limit=-_FRAMES_KEPT).format())
    except (KeyboardInterrupt, SystemExit):
        raise
    except BaseException:  # noqa: BLE001 - the outcome must be stored even if formatting raises
        return f"{type(error).__name__}: <its traceback could not be formatted>\n"


def dependency_failure(
    task: StoredTask, *, blocking: str, status: TaskStatus | None, cause: str, at: datetime
) -> TaskFailure:
    """Return the failure of a blocked dependent, naming the dependency and the root cause (S4.5).

    Args:
        task: the dependent.
        blocking: the dependency that did not complete.
        status: its status; None when it is not stored.
        cause: the task at the root.
        at: the time of the failure.
    """
    state = "missing" if status is None else status.value
    return TaskFailure(
        error=f"dependency {blocking!r} is {state}",
        error_type=DependencyFailedError.__name__,
        failed_at=at,
        attempt=task.attempts,
        cause_task_id=cause,
    )


def is_dependency_failure(failure: TaskFailure | None) -> bool:
    """Whether a failure was made by `dependency_failure` and not raised by a handler."""
    return (
        failure is not None
        and failure.cause_task_id is not None
        and failure.error_type == DependencyFailedError.__name__
    )


def is_payload_failure(failure: TaskFailure | None) -> bool:
    """Whether the queue failed to decode a task's payload or to encode its result.

    A handler that enqueues can raise PayloadError too. Only the traceback distinguishes the two, also in records of
    earlier releases.
    """
    return (
        failure is not None
        and failure.error_type == PayloadError.__name__
        and _PAYLOAD_TRACE.search(failure.stack_trace or "") is not None
    )


def cancelled_failure(task: StoredTask, *, at: datetime) -> TaskFailure:
    """Return the failure of a task that was cancelled on request."""
    return _own_failure(TaskCancelledError, "cancelled on request", task, at)


def expired_failure(task: StoredTask, *, at: datetime) -> TaskFailure:
    """Return the failure of a task that had not started by its `expires_at`."""
    return _own_failure(TaskExpiredError, f"had not started by {task.expires_at}", task, at)


def interrupted_failure(task: StoredTask, *, at: datetime) -> TaskFailure:
    """Return the failure of a task whose process or queue ended while it ran."""
    times = f" (interruption {task.interruptions + 1})" if task.interruptions else ""
    why = "it did not end when its queue was stopped" if is_stopped(task) else f"its process ended{times}"
    return _own_failure(TaskInterruptedError, f"attempt {task.attempts} was interrupted: {why}", task, at)


def stopped_failure(task: StoredTask, *, at: datetime) -> TaskFailure:
    """Return the failure that marks a task as left running by a stop."""
    return _own_failure(TaskStoppedError, "the queue was stopped, and the handler did not end", task, at)


def is_stopped(task: StoredTask) -> bool:
    """Whether a running task was left behind by a stop, and not by a crash."""
    return is_own(task.last_failure, TaskStoppedError)


def parked_failure(task: StoredTask, why: str, *, at: datetime) -> TaskFailure:
    """Return the failure of a task that this program cannot run."""
    return _own_failure(TaskParkedError, f"{why}; the task waits for a program that can run it", task, at)


def is_own(failure: TaskFailure | None, kind: type[Exception]) -> bool:
    """Whether the queue itself recorded a failure of this class; a raised error would have a traceback."""
    return failure is not None and failure.stack_trace is None and failure.error_type == kind.__name__


def no_handler(task_type: str) -> str:
    """Return the message for a type without a handler."""
    return f"no handler is registered for the type {task_type!r}"


def reason_of(task: StoredTask) -> DeadReason | None:
    """Return why a task is a dead letter, or None if it is not one.

    A cancelled task is one only if it expired: the user, a handler and a dependency policy cancel on purpose.
    """
    failure = task.last_failure
    if task.status is TaskStatus.CANCELLED:
        return DeadReason.EXPIRED if is_own(failure, TaskExpiredError) else None
    if task.status is not TaskStatus.FAILED:
        return None
    if is_dependency_failure(failure):
        return DeadReason.DEPENDENCY
    if is_own(failure, TaskInterruptedError):
        return DeadReason.INTERRUPTED
    if is_payload_failure(failure):
        return DeadReason.PAYLOAD
    if (
        failure is not None
        and failure.error_type == UnknownTaskTypeError.__name__
        # A handler raises the same error when it enqueues what is not registered.
        and failure.error == no_handler(task.type)
    ):
        return DeadReason.UNKNOWN_TYPE
    has_attempts_left = failure is not None and task.attempts < task.retry_policy.max_attempts
    return DeadReason.REFUSED if has_attempts_left else DeadReason.ATTEMPTS


def status_of(reason: DeadReason) -> TaskStatus:
    """Return the status of the tasks that are dead letters for a reason."""
    return TaskStatus.CANCELLED if reason is DeadReason.EXPIRED else TaskStatus.FAILED


def _own_failure(kind: type[Exception], text: str, task: StoredTask, at: datetime) -> TaskFailure:
    return TaskFailure(error=text, error_type=kind.__name__, failed_at=at, attempt=task.attempts)
