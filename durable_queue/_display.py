"""Tasks as text for people; shared by the command and the dashboard."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import datetime, timedelta

from durable_queue.clock import SystemQueueClock
from durable_queue.explanations import Explanation
from durable_queue.health import Consumer
from durable_queue.tasks import StoredTask

SHORT_ID_LENGTH = 8
SHORT_ID = re.compile("[0-9a-f]" * SHORT_ID_LENGTH)

_GENERATED_ID = re.compile(r"[0-9a-f-]{32,36}")
# Controls, line and paragraph separators, marks that reorder text, and surrogates.
_INVISIBLE = re.compile(
    r"[\x00-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]"
)
_QUOTED = r"""(?:'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*")"""
_RETRY_CALL = rf"queue\.retry\({_QUOTED}(?:, dependents=True)?\)"
_PYTHON_ADVICE = re.compile(rf"; {_RETRY_CALL}(?:, then {_RETRY_CALL})* reopens (?:it|both)(?=\.)")
_UTC_TIME = r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d UTC"


def visible(text: str) -> str:
    r"""Return a text on one line, with control characters written as escapes such as ``\n`` and ``\x1b``."""
    return _INVISIBLE.sub(lambda found: ascii(found[0])[1:-1], text)


def short_id(task_id: str) -> str:
    """Return the end of a generated id, whose beginning is the time; an id that the application chose stays whole."""
    return task_id[-SHORT_ID_LENGTH:] if _GENERATED_ID.fullmatch(task_id) else task_id


def label(task: StoredTask) -> str:
    """Return a task's name, or else its type and short id, with control characters visible."""
    return visible(task.name or f"{task.type} {short_id(task.id)}")


def describe_count(count: int, noun: str) -> str:
    """Return ``1 job`` or ``2,000 jobs``."""
    return f"{count} {noun}" if count == 1 else f"{count:,} {noun}s"


def describe_duration(duration: timedelta) -> str:
    """Return a duration in at most two units: ``0.4 s``, ``2 min 5 s``, ``1 h 2 min``, ``3 d 4 h``."""
    seconds = max(0.0, duration.total_seconds())
    if seconds < 59.95:
        return f"{seconds:.1f} s"
    whole = round(seconds)
    if whole < 3600:
        return f"{whole // 60} min {whole % 60} s"
    if whole < 2 * 86400:
        return f"{whole // 3600} h {whole % 3600 // 60} min"
    return f"{whole // 86400} d {whole % 86400 // 3600} h"


def describe_time(instant: datetime, *, with_date: bool = False) -> str:
    """Return an instant in local time; the date of today is left out unless `with_date` is set."""
    try:
        local = instant.astimezone()
    except (OverflowError, OSError, ValueError):
        # Outside the range of the platform's local time.
        return f"{instant:%Y-%m-%d %H:%M:%S} UTC"
    if not with_date and local.date() == SystemQueueClock().now().astimezone().date():
        return f"{local:%H:%M:%S}"
    return f"{local:%Y-%m-%d %H:%M:%S}"


def describe_stopped(consumer: Consumer) -> str:
    """Return, in lower case, why nothing runs beside a consumer that `is_stopped`."""
    return f"process {consumer.pid} has stopped its queue, but keeps the lock until a handler ends"


def mentioned_ids(explanation: Explanation) -> list[str]:
    """Return the ids of the tasks that the sentence of an explanation names."""
    paths = [reason.task_ids for reason in explanation.reasons if reason.task_ids]
    return list(dict.fromkeys([explanation.task_id, *(path[end] for path in paths for end in (0, -1))]))


def sentence(explanation: Explanation, labels: Mapping[str, str], *, local_time: bool = True) -> str:
    """Return the sentence of an explanation with labels instead of ids, and without calls in Python.

    Args:
        explanation: from `DurableQueue.explain`.
        labels: the label of each task of `mentioned_ids`; a task without one keeps its id.
        local_time: whether to convert times from UTC.
    """
    types = {one.task_id: one.task_type for one in (explanation, explanation.cause) if one is not None}
    names = {
        f"{word} {task_id!r}" + (f" ({types[task_id]})" if task_id in types else ""): text
        for task_id, text in labels.items()
        for word in ("Task", "task")
    }

    def replace(found: re.Match[str]) -> str:
        if found[0] in names or not local_time:
            return names.get(found[0], found[0])
        try:
            return describe_time(datetime.fromisoformat(found[0].replace(" UTC", "Z")))
        except ValueError:
            return found[0]

    # One pass, so that nothing inside a label is replaced.
    pattern = "|".join([*map(re.escape, names), _UTC_TIME])
    return visible(re.sub(pattern, replace, _PYTHON_ADVICE.sub("", explanation.sentence)))
