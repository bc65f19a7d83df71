"""The wording of explanations (S15.8).

Explanations get pasted into tickets, so they contain no payload, key, group or error text.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import TypeAlias

from durable_queue._ordering import can_expire
from durable_queue.explanations import Explanation, ExplanationReason, ReasonKind
from durable_queue.health import Consumer
from durable_queue.tasks import StoredTask, TaskStatus

Cause: TypeAlias = tuple[StoredTask, Sequence[ExplanationReason]]
"""The task that is the root cause of another task's state, with its reasons."""

_QUEUE_SENTENCES = {
    ReasonKind.QUEUE_IDLE: "This queue is not started; a program that runs these tasks can say more.",
    ReasonKind.QUEUE_PAUSED: "The queue is paused.",
    ReasonKind.QUEUE_STOPPING: "The queue is stopping.",
    ReasonKind.STORAGE: "The storage is failing, and nothing starts until it works.",
}

_MEMBER_LABELS = {
    ReasonKind.DEPENDENCY: "waiting for other tasks",
    ReasonKind.HELD: "held",
    ReasonKind.PARKED: "parked",
    ReasonKind.SCHEDULED: "scheduled",
    ReasonKind.RETRY: "waiting for a retry",
    ReasonKind.EXPIRED: "too late to start",
    ReasonKind.NO_HANDLER: "without a handler",
    ReasonKind.POSTPONED: "postponed",
    ReasonKind.LIMIT: "waiting for a concurrency limit",
    ReasonKind.RATE: "waiting for a rate limit",
    ReasonKind.GATE: "waiting for a gate",
    ReasonKind.SLOTS: "waiting for a slot",
    ReasonKind.NEXT: "about to start",
    ReasonKind.RUNNING: "running",
    ReasonKind.HANDED_OFF: "handed off",
    ReasonKind.INTERRUPTED: "running elsewhere or interrupted",
    ReasonKind.QUEUE_IDLE: "ready",
    ReasonKind.QUEUE_PAUSED: "ready in a paused queue",
    ReasonKind.QUEUE_STOPPING: "ready in a queue that is stopping",
    ReasonKind.STORAGE: "ready while the storage fails",
}


def about_task(task: StoredTask, reasons: Sequence[ExplanationReason], cause: Cause | None) -> str:
    """Return the sentences about a task, given its reasons with the most important first."""
    if task.status.is_terminal:
        return f"{_name(task)} {_terminal_phrase(task, reasons, cause)}."
    own = [reason for reason in reasons if reason.kind not in _QUEUE_SENTENCES]
    parts = [f"{_name(task)} {_state(task, own, cause)}."]
    parts += [
        f"Besides, it {_reason_phrase(task, reason, None).removeprefix('is ready and ')}."
        for reason in own[1:]
    ]
    parts += [_QUEUE_SENTENCES[reason.kind] for reason in reasons if reason.kind in _QUEUE_SENTENCES]
    if can_expire(task) and task.expires_at is not None and reasons[0].kind is not ReasonKind.EXPIRED:
        parts.append(f"It will be cancelled unless it starts by {_time(task.expires_at)}.")
    return " ".join(parts)


def about_steps(names: Sequence[str]) -> str:
    """Return the sentence about the remembered steps of a task."""
    latest = ", ".join(map(repr, names[-5:]))
    return f"It will not repeat {_count(len(names), 'step')}{', the latest' if len(names) > 5 else ''}: {latest}."


def about_group(
    statuses: Mapping[TaskStatus, int], reasons: Mapping[ReasonKind, int], members: Sequence[Explanation]
) -> str:
    """Return the sentences about the progress of a group.

    Args:
        statuses: how many members have each status.
        reasons: how many of the unfinished ones wait for what.
        members: the explanations of the first of those.
    """
    total = sum(statuses.values())
    if not total:
        return "No task of this group is stored."
    ended = [f"{count} {status.value}" for status, count in statuses.items() if status.is_terminal and count]
    unfinished = sum(reasons.values())
    if unfinished:
        kinds = ", ".join(f"{count} {_MEMBER_LABELS[kind]}" for kind, count in reasons.items())
        ended.append(f"{unfinished} unfinished ({kinds})")
    first = f" {'The first of these: ' if unfinished > 1 else ''}{members[0]}" if members else ""
    return f"{_count(total, 'task')}: {', '.join(ended)}.{first}"


def _name(task: StoredTask) -> str:
    return f"Task {task.id!r} ({task.type})"


def _cause_phrase(cause: Cause, since: str = "") -> str:
    """Return the name and state of a cause, as part of the sentence about another task."""
    task, reasons = cause
    own = [reason for reason in reasons if reason.kind not in _QUEUE_SENTENCES]
    state = _terminal_phrase(task, reasons, None) if task.status.is_terminal else _state(task, own, None)
    return f"task {task.id!r} ({task.type}), which {since}{state}"


def _state(task: StoredTask, own: Sequence[ExplanationReason], cause: Cause | None) -> str:
    return _reason_phrase(task, own[0], cause) if own else "is ready"


def _reason_phrase(task: StoredTask, reason: ExplanationReason, cause: Cause | None) -> str:
    """Return the phrase for one reason of an active task."""
    until = "" if reason.until is None else _time(reason.until)
    match reason.kind:
        case ReasonKind.DEPENDENCY:
            return _dependency_phrase(reason, cause)
        case ReasonKind.HELD:
            return "is held until it is released"
        case ReasonKind.PARKED:
            return f"is parked: {reason.name}"
        case ReasonKind.SCHEDULED:
            return f"is scheduled for {until}"
        case ReasonKind.POSTPONED:
            return f"was postponed by its handler until {until}"
        case ReasonKind.RETRY:
            return f"waits until {until} for attempt {task.attempts + 1} of {_max_attempts(task)}{_after_error(task)}"
        case ReasonKind.EXPIRED:
            return f"has not started by {until} and is about to be cancelled"
        case ReasonKind.NO_HANDLER:
            return "cannot run here, because no handler is registered for its type"
        case ReasonKind.LIMIT if reason.name:
            return f"is ready and waits for the limit {reason.name!r}, under which {reason.count} may run at once"
        case ReasonKind.LIMIT:
            return f"is ready and waits for others of its type, of which {reason.count} may run at once"
        case ReasonKind.RATE if reason.ahead:
            return (
                f"is ready and waits behind at least {reason.ahead} tasks of its type whose keys have reached the rate "
                f"limit {reason.name!r}, until {until} at the earliest"
            )
        case ReasonKind.RATE:
            return f"is ready and waits for the rate limit {reason.name!r}, until {until} at the earliest"
        case ReasonKind.GATE if reason.outage:
            return f"cannot start, because {reason.outage}"
        case ReasonKind.GATE:
            return f"is ready and waits for the gate {reason.name!r} to open"
        case ReasonKind.SLOTS:
            return f"is ready and waits for a slot{_position_phrase(reason)}"
        case ReasonKind.RUNNING:
            began = "" if reason.since is None else f", which began at {_time(reason.since)}"
            asked = ", and has been asked to stop" if task.cancel_requested else ""
            return f"is running attempt {task.attempts} of {_max_attempts(task)}{began}{asked}"
        case ReasonKind.HANDED_OFF if reason.outage:
            return f"was handed off at {_time(reason.since or task.updated_at)}, but {reason.outage}"
        case ReasonKind.HANDED_OFF:
            report = f"must be reported on by {until}" if until else "has not been reported on yet"
            return f"was handed off at {_time(reason.since or task.updated_at)} and {report}"
        case ReasonKind.INTERRUPTED:
            return "is running in another process, or was interrupted and is recovered at the next start"
        case _:
            return "is ready and about to start"


def _dependency_phrase(reason: ExplanationReason, cause: Cause | None) -> str:
    if reason.count == 0:
        return "is about to be judged, because all that it depends on has ended"
    if not reason.task_ids:
        return "waits for other tasks"
    among = f"{reason.count} tasks, among them " if (reason.count or 0) > 1 else ""
    if reason.count is None:
        among = "its many dependencies, among them "
    *between, last = reason.task_ids
    end = f"task {last!r}, whose record cannot be read" if cause is None else _cause_phrase(cause)
    if not between:
        return f"waits for {among}{end}"
    others = f" and {_count(len(between) - 1, 'other')}" if len(between) > 1 else ""
    return f"waits for {among}task {between[0]!r}, and through it{others} for {end}"


def _terminal_phrase(task: StoredTask, reasons: Sequence[ExplanationReason], cause: Cause | None) -> str:
    """Return the phrase for how a terminal task ended."""
    at = _time(task.updated_at)
    failure = task.last_failure
    if task.status is TaskStatus.COMPLETED:
        if task.skipped:
            return f"was completed at {at} without running, because its effect had been found done"
        return f"completed at {at}" + (f" on attempt {task.attempts}" if task.attempts > 1 else "")
    verb = "failed" if task.status is TaskStatus.FAILED else "was cancelled"
    if reasons and reasons[0].kind is ReasonKind.EXPIRED:
        return f"{verb} at {at}, because it had not started in time"
    if reasons and reasons[0].task_ids:
        return f"{verb} at {at} because of {_root_cause_phrase(reasons[0].task_ids[-1], cause)}"
    if task.status is TaskStatus.FAILED and failure is not None:
        return f"failed at {at} with {failure.error_type} on attempt {task.attempts} of {_max_attempts(task)}"
    return f"{verb} at {at}"


def _root_cause_phrase(task_id: str, cause: Cause | None) -> str:
    if cause is None:
        return f"task {task_id!r}, whose record is gone"
    if cause[0].status in (TaskStatus.FAILED, TaskStatus.CANCELLED):
        return _cause_phrase(cause)
    return _cause_phrase(cause, "has been retried since and ")


def retry_advice(explained: Explanation, retries: Sequence[str]) -> str:
    """Return a sentence with the calls of `retry` that reopen a failed or cancelled task."""
    if not retries:
        return "It does not run by itself any more."
    calls = [
        f"queue.retry({id_!r}{'' if id_ == explained.task_id else ', dependents=True'})" for id_ in retries
    ]
    if explained.cause is not None and retries == [explained.cause.task_id]:
        return f"Neither runs again by itself; {calls[0]} reopens both."
    return f"It does not run again by itself; {', then '.join(calls)} reopens it."


def _position_phrase(reason: ExplanationReason) -> str:
    taken = "the only one is taken" if reason.count == 1 else f"all {reason.count} are taken"
    if reason.ahead is None:
        return f": {taken}"
    others = "1 ready task comes" if reason.ahead == 1 else f"{reason.ahead} ready tasks come"
    place = "it is the next" if reason.ahead == 0 else f"{others} before it"
    return f": {taken}, and {place}"


def _after_error(task: StoredTask) -> str:
    if task.last_failure is None:
        return ""
    return f", after {task.last_failure.error_type} on attempt {task.attempts}"


def _max_attempts(task: StoredTask) -> int:
    return max(task.retry_policy.max_attempts, task.attempts)


def _count(number: int, what: str) -> str:
    return f"{number} {what}" if number == 1 else f"{number} {what}s"


def _time(instant: datetime) -> str:
    return f"{instant:%Y-%m-%d %H:%M:%S} UTC"


def unanswered(sentence: str, consumer: Consumer, silence: str = "did not answer") -> str:
    """Return a sentence made from the storage alone, with the reason why there is no more (S19.7)."""
    stored = sentence.replace(f" {_QUEUE_SENTENCES[ReasonKind.QUEUE_IDLE]}", "")
    return f"{stored} This is all that the file tells: the consumer, {consumer}, {silence}."
