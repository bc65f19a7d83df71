"""The record of a schedule's run: which schedule and time it belongs to, and the fields that follow from those."""

from datetime import datetime, timedelta
from typing import Any, NamedTuple

from durable_queue._core.model.schedules import ScheduleRule
from durable_queue._core.model.tasks import StoredTask, format_instant
from durable_queue._core.rules.transitions import changed
from durable_queue._core.util.json_text import JsonText
from durable_queue._core.util.times import later

GROUP = "#schedules"
"""The group of all runs: its pending members that have a rule are the schedules."""

_CALL = (
    *("type", "payload_text", "payload_facts", "payload_version", "call_form"),
    *("retry_policy", "priority", "limit_key", "runs_once"),
)
"""The fields that a run copies from the record of its call."""


class RunLimits(NamedTuple):
    """For how long after its planned time a run may start, and may be tried; None for no limit."""

    expires_in: timedelta | None
    try_for: timedelta | None

    @classmethod
    def of(cls, run: StoredTask) -> RunLimits:
        """Return those of a run that has not started."""
        planned = run.next_attempt_at
        return cls(
            *(limit - planned if limit and planned else None for limit in (run.expires_at, run.try_until))
        )

    def fields(self, at: datetime) -> dict[str, Any]:
        """Return them as the fields of a run that is planned for a time."""
        try_until = None if self.try_for is None else later(at, self.try_for)
        expires_at = min((later(at, limit) for limit in self if limit is not None), default=None)
        return {"expires_at": expires_at, "try_until": try_until, "limits_from": expires_at and at}


def at_time(run: StoredTask, rule: ScheduleRule, at: datetime, limits: RunLimits) -> StoredTask:
    """Return a run as it is planned for a time. Its idempotency key is made of the name and that time (S18.8)."""
    key = f"{rule.name}@{format_instant(at)}"
    return changed(run, schedule=rule, next_attempt_at=at, idempotency_key=key, **limits.fields(at))


def schedule_name_of(run: StoredTask) -> str:
    """Return the name of the schedule that a member of `GROUP` belongs to."""
    return (run.idempotency_key or "").rpartition("@")[0]


def time_of(run: StoredTask) -> datetime:
    """Return the time that a member of `GROUP` was planned for."""
    return _time_in(run.idempotency_key or "")


def is_of_later_run(task: StoredTask, than: datetime) -> bool:
    """Whether a task is a run that was planned for after an instant, or has inherited its group from one (S23.3)."""
    key = task.idempotency_key if task.group == GROUP else task.group if task.inherits_group else None
    try:
        return key is not None and "@" in key and _time_in(key) > than
    except TypeError, ValueError:
        return False


def _time_in(key: str) -> datetime:
    # The key of an extra run has its id after the time.
    return datetime.fromisoformat(key.rpartition("@")[2].partition("/")[0])


def with_call(run: StoredTask, call: StoredTask) -> StoredTask:
    """Return a run with the function, arguments and options of a call."""
    return changed(run, **{name: getattr(call, name) for name in _CALL}, lacks_call=False)


def without_call(run: StoredTask) -> StoredTask:
    """Return a run whose call has yet to be made. It keeps the type and the options of the last one."""
    if run.is_encrypted:
        # A program without a key cannot write another payload.
        return changed(run, lacks_call=True)
    return changed(run, payload_text=JsonText("{}"), payload_facts=None, lacks_call=True)


def has_same_call(run: StoredTask, other: StoredTask) -> bool:
    """Whether two runs call the same function in the same way. Equal records may differ in that."""
    return all(getattr(run, name) == getattr(other, name) for name in (*_CALL, "lacks_call"))
