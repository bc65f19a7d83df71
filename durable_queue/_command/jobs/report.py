"""Format the command's output: one line for each event, and the summary."""

from __future__ import annotations

import logging
from collections import Counter, defaultdict
from collections.abc import Collection, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

from durable_queue._command.jobs.jobfile import Job
from durable_queue._command.jobs.logs import last_output
from durable_queue._command.jobs.plan import Action, Plan, Run
from durable_queue._command.jobs.printer import LOG, QUOTE
from durable_queue._command.jobs.stored_run import job_name
from durable_queue._command.terminal import columns_of, cut, pad
from durable_queue._display import describe_count, describe_duration, describe_time
from durable_queue.errors import DependencyFailedError
from durable_queue.events import (
    QueueEvent,
    QueueStorageFailure,
    TaskCancelled,
    TaskCompleted,
    TaskFailed,
    TaskRetryScheduled,
    TaskStarted,
)
from durable_queue.tasks import DependencyFailurePolicy, StoredTask, TaskFailure, TaskStatus

_STORAGE_REPEAT = timedelta(minutes=1)
_MOST_NAMED = 3
_MOST_TAILS = 10
_TAIL_LINES = 10
_TAIL_COLUMNS = 500
_NAME_COLUMNS = 30


class Report:
    """Formats the events and the summary of one run.

    Args:
        jobs: the jobs by name.
        names: the name of each task's job, by task id.
        logs: the path of each job's log, by name.
    """

    def __init__(self, jobs: Mapping[str, Job], names: Mapping[str, str], logs: Mapping[str, Path]) -> None:
        self._jobs = jobs
        self._names = names
        self._logs = logs
        self._storage_said_at: datetime | None = None
        self._cascades: dict[tuple[str, str], list[str]] = defaultdict(list)

    def lines(self, event: QueueEvent) -> list[str]:
        """Return the lines to print after an event. Jobs that end because of another are collected until `flush`."""
        if isinstance(event, TaskFailed | TaskCancelled) and event.task_id in self._names and not _ran(event):
            word = "failed" if isinstance(event, TaskFailed) else "cancelled"
            self._cascades[word, self._reason(event.failure)].append(self._names[event.task_id])
            return []
        line = self.line(event)
        return [] if line is None else [*self.flush(), line]

    def flush(self) -> list[str]:
        """Return the lines for the collected jobs, and forget them."""
        lines = [stamped(datetime.now(UTC), word, text) for word, text in _folded(self._cascades)]
        self._cascades.clear()
        return lines

    def line(self, event: QueueEvent) -> str | None:
        """Return the line for an event, or None if it has no line of its own."""
        if isinstance(event, QueueStorageFailure):
            return self._storage_line(event)
        name = self._names.get(getattr(event, "task_id", ""))
        if name is None:
            return None
        if isinstance(event, TaskStarted):
            return stamped(event.at, "started", name + self._of(name, event.attempt))
        if isinstance(event, TaskCompleted):
            return stamped(event.at, "completed", name + _took(event.duration))
        if isinstance(event, TaskRetryScheduled):
            wait = describe_duration(event.next_attempt_at - event.at)
            text = f"{name}{self._of(name, event.attempt)}: {self._reason(event.failure)}; again in {wait}"
            return stamped(event.at, "retry", text + self._log(name))
        if isinstance(event, TaskFailed):
            return stamped(event.at, "failed", self._failed(name, event.attempt, event.failure))
        return None

    def summary(self, run: Run, names: Collection[str], took: timedelta | None) -> list[str]:
        """Return the counts, the jobs that did not run, and last the failures with the end of their output.

        Args:
            run: the run.
            names: the jobs to count.
            took: how long the command worked on them, or None when it did not.
        """
        statuses = {name: run.record.jobs[name].status for name in names}
        count = Counter(status.value if status.is_terminal else "left" for status in statuses.values())
        counts = ", ".join(f"{count[word]:,} {word}" for word in ("completed", "failed", "cancelled"))
        left = f", {count['left']:,} left" if count["left"] else ""
        others = defaultdict(list)
        failed = []
        for name, status in statuses.items():
            if status not in (TaskStatus.FAILED, TaskStatus.CANCELLED):
                continue
            task = run.task_of(name)
            if task is None:
                others[status.value, "purged from the database"].append(name)
            elif status is TaskStatus.FAILED and not _is_verdict(task.last_failure):
                failed.append((name, task))
            else:
                others[status.value, self._reason(task.last_failure)].append(name)
        lines = [f"{counts}{left} of {describe_count(len(names), 'job')}{_took(took)}"]
        lines += [_row(word, text) for word, text in _folded(others)]
        for position, (name, task) in enumerate(failed):
            lines.append(_row("failed", self._failed(name, task.attempts, task.last_failure)))
            if position >= len(failed) - _MOST_TAILS:
                lines += [
                    QUOTE + cut(line, _TAIL_COLUMNS) for line in last_output(self._logs[name], _TAIL_LINES)
                ]
        return lines

    def _storage_line(self, event: QueueStorageFailure) -> str | None:
        # Limited by time, because the queue retries without end and a fault may be intermittent.
        if self._storage_said_at is not None and abs(event.at - self._storage_said_at) < _STORAGE_REPEAT:
            return None
        self._storage_said_at = event.at
        kind = type(event.error).__name__
        then = "failed" if event.is_final else "failed and is tried again"
        return stamped(event.at, "storage", f"{event.operation} {then}: {kind}: {event.error}")

    def _failed(self, name: str, attempt: int, failure: TaskFailure | None) -> str:
        return f"{name}{self._of(name, attempt)}: {self._reason(failure)}{self._log(name)}"

    def _reason(self, failure: TaskFailure | None) -> str:
        if failure is None:
            return "no reason is known"
        if _is_verdict(failure):
            cause = self._names.get(failure.cause_task_id or "")
            return "a job that it needs did not complete" if cause is None else f"because of {cause}"
        return _message(failure)

    def _of(self, name: str, attempt: int) -> str:
        attempts = self._jobs[name].retries + 1
        return "" if attempts == 1 else f" (attempt {attempt} of {attempts})"

    def _log(self, name: str) -> str:
        return f"{LOG}{self._logs[name]}"


def stamped(at: datetime, word: str, text: str) -> str:
    """Return a line of the form ``12:03:44 started    pack``, in local time."""
    return f"{at.astimezone():%H:%M:%S} {_row(word, text)}"


def describe_progress(done: int, total: int, running: Sequence[StoredTask]) -> str:
    """Return a text such as ``37/200 done, 2 running: encode (4 min 2 s), fetch (0.3 s)``."""
    now = datetime.now(UTC)
    names = [
        f"{job_name(task)} ({describe_duration(now - (task.started_at or task.updated_at))})"
        for task in running[:_MOST_NAMED]
    ]
    more = ", ..." if len(running) > len(names) else ""
    return f"{done}/{total} done" + (f", {len(running)} running: {', '.join(names)}{more}" if running else "")


def describe_plan(plan: Plan | None, with_retry: Plan) -> list[str]:
    """Return a line for each job of `with_retry`, and how many jobs would run by either plan; None runs none."""
    width = min(_NAME_COLUMNS, max(map(columns_of, with_retry.selected)))
    starting = _starting(with_retry)
    lines = [
        f"{'run' if name in starting else 'keep':<6} {pad(name, width)}  {_note(with_retry, name)}"
        for name in with_retry.selected
    ]
    total = f"{len(starting):,} of {describe_count(len(with_retry.selected), 'job')} would run"
    without = len(_starting(plan)) if plan else 0
    if without != len(starting):
        total += f" with --retry, {f'{without:,}' if without else 'none'} without"
    return [*lines, f"{total}." if starting else f"{total}; --again runs all."]


def _starting(plan: Plan) -> set[str]:
    """Return the jobs to run, without those that a failure which is kept will end at once."""
    dead: set[str] = set()
    for name, action in plan.actions.items():
        job = plan.file.jobs[name]
        if action is Action.KEEP:
            if plan.run.record.jobs[name].status is not TaskStatus.COMPLETED:
                dead.add(name)
        elif job.if_needed_fails is not DependencyFailurePolicy.RUN and not dead.isdisjoint(job.needs):
            dead.add(name)
    return set(plan.to_run) - dead


def _note(plan: Plan, name: str) -> str:
    if name in plan.reasons:
        return plan.reasons[name]
    task = plan.run.task_of(name)
    if task is None:
        return f"{plan.run.record.jobs[name].status}, purged"
    ended = f"{plan.run.record.jobs[name].status} {describe_time(task.updated_at)}"
    if plan.actions[name] is Action.KEEP:
        return ended
    if task.held and task.id not in plan.run.record.own_holds:
        return "held; after a release"
    if need := next(
        (need for need in plan.file.jobs[name].needs if plan.actions[need] is not Action.KEEP), None
    ):
        return f"needs {need}"
    if plan.actions[name] is Action.RESUME:
        return "not finished"
    failure = task.last_failure
    reason = "" if failure is None or _is_verdict(failure) else f" ({_message(failure)})"
    return f"{ended}{reason}; with --retry"


def _folded(jobs: Mapping[tuple[str, str], list[str]]) -> list[tuple[str, str]]:
    """Return a word and a text for each job, or for all that share word and reason if they are many."""
    rows = []
    for (word, reason), names in jobs.items():
        if len(names) <= _MOST_NAMED:
            rows += [(word, f"{name}: {reason}") for name in names]
        else:
            joint = f" {word} " if reason.startswith("because") else ": "
            rows.append((word, f"{describe_count(len(names), 'job')}{joint}{reason}"))
    return rows


def _message(failure: TaskFailure) -> str:
    # The cancellation of a running job is recorded as that of its coroutine, without a text.
    fallback = "cancelled on request" if failure.error_type == "CancelledError" else failure.error_type
    return " ".join(failure.error.split()) or fallback


def _ran(event: TaskFailed | TaskCancelled) -> bool:
    return isinstance(event, TaskFailed) and not _is_verdict(event.failure)


def _row(word: str, text: str) -> str:
    return f"{word:<11} {text}"


def _took(duration: timedelta | None) -> str:
    return "" if duration is None else f" in {describe_duration(duration)}"


def _is_verdict(failure: TaskFailure | None) -> bool:
    return failure is not None and failure.error_type == DependencyFailedError.__name__


def is_not_printed(record: logging.LogRecord) -> bool:
    """Return whether a log record is news: the command prints failed tasks and a refused start itself."""
    return not hasattr(record, "task_id")
