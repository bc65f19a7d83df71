"""The error of `result` for a task that has not completed."""

from __future__ import annotations

from durable_queue._core.failures import has_contents, traceback_of
from durable_queue.errors import StoredTraceback, TaskFailedError
from durable_queue.tasks import StoredTask, TaskStatus


def failed_error(
    task: StoredTask, cause: StoredTask | None, *, is_confidential: bool, advice: str = ""
) -> TaskFailedError:
    """Return the error for a task, given the record that its failure names as the cause.

    Args:
        task: its record.
        cause: that record; None if there is none.
        is_confidential: whether the queue encrypts. An uncaught error must then not print the stored texts.
        advice: what to do, where a retry would be refused.
    """
    error = TaskFailedError(task, cause)
    if advice:
        error._advice = advice  # noqa: SLF001 - it is not for applications
    first = error.cause
    failure = (
        first.last_failure if first and first.status in (TaskStatus.FAILED, TaskStatus.CANCELLED) else None
    )
    if failure is not None and has_contents(failure) and not (is_confidential or failure.is_encrypted):
        error.__cause__ = StoredTraceback(f"\n{traceback_of(failure)}")
    return error
