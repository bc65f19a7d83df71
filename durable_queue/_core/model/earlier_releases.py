"""The facts that a record lacks if an earlier release wrote it, or if its adapter drops newer fields.

The names and texts below are stored formats: they stay as they are when the code that they came from changes.
"""

import re
from typing import Any

from durable_queue._core.errors import PAYLOAD_NOTE, FailureKind

_EARLIER_PAYLOAD_TRACE = (
    r", in (?:_run|_remember|_collect)\n(?:    .*\n)*"
    r"  File \".*(?:registry|serialization)\.py\", line \d+, in (?:decode|encode_result)\n"
)

_KINDS_WITHOUT_TRACE: dict[str, FailureKind] = {
    "TaskCancelledError": "cancelled",
    "TaskExpiredError": "expired",
    "TaskInterruptedError": "interrupted",
    "TaskStoppedError": "stopped",
    "TaskParkedError": "parked",
}


def guess_kind(error_type: str, error: str, trace: str | None, cause_task_id: str | None) -> FailureKind:
    """Return the kind of a failure from its other fields; a handler can raise the same classes as the queue."""
    if error_type == "DependencyFailedError" and cause_task_id is not None:
        return "dependency"
    if error_type == "UnknownTaskTypeError" and error.startswith("no handler is registered for the type "):
        return "unknown_type"
    if trace is None:
        return _KINDS_WITHOUT_TRACE.get(error_type, "error")
    if error_type == "PayloadError" and (
        trace.endswith(PAYLOAD_NOTE) or re.search(_EARLIER_PAYLOAD_TRACE, trace)
    ):
        return "payload"
    return "error"


def guess_attempts_reset(task: Any) -> bool:
    """Whether a `StoredTask` that has failed or was postponed shows that its attempts were set back."""
    if not task.attempts:
        # The failure on a planned run is that of its planning.
        return task.schedule is None
    if task.last_failure is not None and task.last_failure.attempt > task.attempts:
        return True
    return (task.hand_off_reference or "").startswith(f"{task.id}:{task.attempts}:")


def guess_has_turn_time(task: Any, user: Any) -> bool:
    """Whether an input seems to have its time from a task that needs it, if the adapter drops the facts of calls."""
    at = task.next_attempt_at
    return task.call_form is None and at is not None and at == user.next_attempt_at
