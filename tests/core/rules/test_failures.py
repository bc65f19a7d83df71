"""Why a task is a dead letter: told by its record alone."""

import attrs
import pytest

from durable_queue import DeadReason, RetryPolicy, StoredTask, TaskFailure, TaskStatus
from durable_queue._core.rules.failures import reason_of, status_of
from tests.core.rules.world import NOW, record

TWICE = RetryPolicy.fixed(max_attempts=2, delay=NOW - NOW)
FAILED, CANCELLED = TaskStatus.FAILED, TaskStatus.CANCELLED


def ended(status, error_type, error="", **fields):
    """A task that ended with a failure; raised by a handler when it has a trace."""
    failure = TaskFailure(
        error=error,
        error_type=error_type,
        failed_at=NOW,
        stack_trace=fields.pop("trace", None),
        cause_task_id=fields.pop("cause", None),
    )
    return record("t", status=status, last_failure=failure, **fields)


@pytest.mark.parametrize(
    ("task", "reason"),
    [
        (ended(FAILED, "ValueError", trace="...", attempts=1), DeadReason.ATTEMPTS),
        (ended(FAILED, "TaskTimeoutError", attempts=2, retry_policy=TWICE), DeadReason.ATTEMPTS),
        (ended(FAILED, "ValueError", attempts=1, retry_policy=TWICE), DeadReason.REFUSED),
        (ended(FAILED, "PayloadError", trace="...", attempts=1, retry_policy=TWICE), DeadReason.REFUSED),
        (
            ended(
                FAILED, "UnknownTaskTypeError", "no handler is registered for the type 'work'", trace="..."
            ),
            DeadReason.UNKNOWN_TYPE,
        ),
        (
            ended(FAILED, "UnknownTaskTypeError", "Mail is not registered", trace="...", attempts=1),
            DeadReason.ATTEMPTS,
        ),
        (ended(FAILED, "TaskInterruptedError", attempts=1, retry_policy=TWICE), DeadReason.INTERRUPTED),
        (ended(FAILED, "TaskInterruptedError", trace="...", attempts=1), DeadReason.ATTEMPTS),
        (ended(FAILED, "DependencyFailedError", cause="root"), DeadReason.DEPENDENCY),
        (ended(FAILED, "DependencyFailedError", trace="...", attempts=1), DeadReason.ATTEMPTS),
        (ended(CANCELLED, "TaskExpiredError"), DeadReason.EXPIRED),
        (ended(CANCELLED, "TaskExpiredError", trace="..."), None),
        (ended(CANCELLED, "TaskCancelledError"), None),
        (ended(CANCELLED, "DependencyFailedError", cause="root"), None),
        (record("t", status=FAILED), DeadReason.ATTEMPTS),
        (record("t", status=CANCELLED), None),
    ],
    ids=lambda value: (
        value.last_failure and value.last_failure.error_type if isinstance(value, StoredTask) else None
    ),
)
def test_the_record_tells_the_reason(task, reason):
    """S16.9: by status, last failure, attempts and policy, so that old records and new ones are evaluated alike."""
    assert reason_of(attrs.evolve(task, type="work")) is reason


@pytest.mark.parametrize(
    "status", sorted(set(TaskStatus) - {FAILED, CANCELLED}, key=lambda status: status.value)
)
def test_others_are_no_dead_letters(status):
    """S16.9: whatever their last failure was."""
    assert reason_of(ended(status, "TaskExpiredError")) is None


def test_each_reason_belongs_to_one_status():
    """S16.9: expired tasks are cancelled, all others failed."""
    assert {reason for reason in DeadReason if status_of(reason) is CANCELLED} == {DeadReason.EXPIRED}
    assert {status_of(reason) for reason in DeadReason} == {FAILED, CANCELLED}


EARLIER_TRACE = """\
  File "/lib/durable_queue/_engine/attempts/attempt.py", line 158, in _run
    instance = task_type.decode(self.task)
  File "/lib/durable_queue/_engine/registry.py", line 150, in decode
    return self.codec.decode(task.payload_text)
"""


def test_a_payload_failure_of_an_earlier_release_is_known_by_its_traceback():
    """S16.9: it has no kind."""
    assert reason_of(ended(FAILED, "PayloadError", trace=EARLIER_TRACE)) is DeadReason.PAYLOAD


def test_a_stored_kind_goes_before_any_guess():
    """S16.9: a handler's own module may have the names that the queue's had."""
    task = ended(FAILED, "PayloadError", trace=EARLIER_TRACE, attempts=1)
    raised = attrs.evolve(task, last_failure=attrs.evolve(task.last_failure, kind="error"))

    assert reason_of(StoredTask.from_json(raised.to_json())) is DeadReason.ATTEMPTS


def test_a_failure_is_read_with_an_unknown_kind():
    failure = TaskFailure(error="", error_type="OSError", failed_at=NOW, kind="error")

    assert TaskFailure.from_json(failure.to_json() | {"kind": "of a newer release"}).kind is None
