"""What `run` says on stderr and in its errors."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import PurePath

import attrs

from durable_queue._engine.registry import Registry
from durable_queue._operator.display import describe_count, describe_time, label, short_id, visible
from durable_queue._script.marks import ROOT_KEY
from durable_queue._script.stored_run import StoredRun
from durable_queue.errors import DurableQueueError, QueueStateError
from durable_queue.tasks import StoredTask, TaskStatus, kind_of

MOST_LISTED = 10
"""How many failed tasks are named."""

ABOUT_FRESH = (
    "This run has kept the plan and the results of an earlier one. To begin anew, pass fresh=True to run."
)

ABOUT_INSTANCE = (
    "The instance is not stored. If a finished task has set attributes on self, later tasks may lack them."
)


def say(text: str) -> None:
    """Write a line to stderr, if the program has one that is open."""
    if sys.stderr is not None:
        with suppress(OSError, ValueError):
            sys.stderr.write(f"{text}\n")
            sys.stderr.flush()


def continuing(root: StoredTask, done: int, total: int, *, keeps_uncached: bool) -> str:
    """Return the line of a run that goes on."""
    verb = "is" if 1 in (done, total) else "are"
    line = f"Continuing the run of {_began(root)}: {done:,} of {describe_count(total, 'task')} {verb} done"
    # Only the results of cached functions are compared with the present code and files.
    return (
        f"{line}. Uncached results are kept even if code or files have changed; fresh=True drops them."
        if keeps_uncached
        else line
    )


def replacing_outdated(changes: str) -> str:
    """Return the line of a run that begins anew because of some changes."""
    return f"Beginning anew, because {changes}."


def keeping_outdated(changes: str) -> str:
    """Return the warning of a run that goes on in spite of some changes."""
    return (
        f"Warning: {changes}. This run goes on with the old results, because beginning anew would forget other "
        "work. For new results, pass fresh=True to run."
    )


def advice(*, needs_manual_retry: bool) -> str:
    """Return the end of the error of a run that has failed."""
    if needs_manual_retry:
        return "Running the script again is not enough; see the note on rerun_interrupted."
    return "Fix the cause, and run the script again."


def interrupted(running: int) -> str:
    """Return the line after the first Ctrl+C."""
    return f"Waiting for {describe_count(running, 'running task')}. Press Ctrl+C again to stop at once."


def summary(counts: Mapping[TaskStatus, int], hits: int) -> str:
    """Return the line below the bar."""
    done, total = counts[TaskStatus.COMPLETED], sum(counts.values())
    tasks = describe_count(total, "task") if done == total else f"{done:,} of {describe_count(total, 'task')}"
    return f"{tasks} completed" + (f", {hits:,} of them from the cache" if hits else "")


def _began(root: StoredTask) -> str:
    return describe_time(root.created_at, with_seconds=False)


@attrs.frozen
class Messages:
    """The messages that name tasks.

    Attributes:
        registry: reads the arguments of tasks.
        file: what stands for the storage in a command.
        is_confidential: whether the queue encrypts, so that no argument is shown.
    """

    registry: Registry
    file: str
    is_confidential: bool

    def foreign_storage(self, task: StoredTask) -> QueueStateError:
        """Return the error for a storage with a task that is not of a run."""
        return QueueStateError(
            f"this storage is the queue of an application: it has the task {task.id!r} of {task.type!r}, which run "
            "has not made. Give run a file or a schema of its own"
        )

    def other_run(self, root: StoredTask, kept: str, *, is_elsewhere: bool) -> QueueStateError:
        """Return the error for a storage whose unfinished run is of another call.

        Args:
            root: the root of that run.
            kept: what would be forgotten.
            is_elsewhere: whether it was started in another working directory.
        """
        where = " in another working directory" if is_elsewhere else ""
        return QueueStateError(
            f"this storage has an unfinished run of another call: {self._call(root)}, begun at {_began(root)}{where}. "
            f"Beginning anew would forget {kept}. Finish that run by making its call again, pass fresh=True to give "
            f"it up, or use another file. To see its arguments: durable-queue show --payload {self.file} {ROOT_KEY}"
        )

    def what_has_changed(self, attributes: Sequence[str], outdated: Sequence[StoredTask]) -> str:
        """Return a clause about changed attributes of an instance and about outdated calls; empty without any."""
        clauses = []
        if attributes:
            names = ", ".join(visible(f"self.{name}") for name in attributes[:MOST_LISTED])
            clauses.append(f"{names} {'have' if attributes[1:] else 'has'} changed since the run began")
        if outdated:
            others = f" and {describe_count(len(outdated) - 1, 'other call')}" if outdated[1:] else ""
            clauses.append(f"the files, code or settings of {self._call(outdated[0])}{others} have changed")
        return ", and ".join(clauses)

    def tolerated(self, failures: Sequence[StoredTask]) -> str:
        """Return the lines about the failures that have not kept a run from its result."""
        return self._list(f"The run has gone on without {describe_count(len(failures), 'task')}:", failures)

    def fatal(self, run: StoredRun, failures: Sequence[StoredTask]) -> list[str]:
        """Return the notes for the error of a run that has failed."""
        heading = f"{len(failures):,} of {describe_count(len(run.tasks), 'task')} failed:"
        notes = [self._list(heading, failures)] if failures else []
        if unsafe := [short_id(task.id) for task in failures if run.needs_manual_retry(task)]:
            notes.append(
                "A task with rerun_interrupted=False was interrupted, and may have had its effect. It is not retried "
                f"until you say so: durable-queue retry {self.file} {' '.join(unsafe)}"
            )
        return notes

    def stuck(self, explanation: str) -> QueueStateError:
        """Return the error for a run that waits for something that cannot come."""
        return QueueStateError(
            f"the run cannot go on. {explanation} For the ways out: durable-queue why {self.file} {ROOT_KEY}"
        )

    def _list(self, heading: str, failures: Sequence[StoredTask]) -> str:
        lines = [
            f"  {self._call(task)}, task {short_id(task.id)}: {_how(task)}" for task in failures[:MOST_LISTED]
        ]
        if len(failures) > MOST_LISTED:
            lines.append(f"  and {len(failures) - MOST_LISTED:,} more")
        command = f"durable-queue show --payload {self.file} {short_id(failures[0].id)}"
        return "\n".join([heading, *lines, f"To see the arguments and the traceback of one: {command}"])

    def _call(self, task: StoredTask) -> str:
        """Return a task as a call. Only paths and numbers are shown, because any text may be a secret."""
        found = self.registry.types.get(task.type)
        if task.name is not None:
            return label(task)
        if found is not None and not self.is_confidential:
            with suppress(DurableQueueError):
                values = vars(found.decode(task)).values()
                shown = (str(one) if isinstance(one, PurePath | int | float) else "..." for one in values)
                return visible(f"{task.type}({', '.join(shown)})")
        return visible(f"{task.type}(...)")


def _how(task: StoredTask) -> str:
    failure = task.last_failure
    is_cancelled = task.status is TaskStatus.CANCELLED and kind_of(failure) != "expired"
    return "cancelled" if failure is None or is_cancelled else visible(failure.error_type)
