"""What one step of a walk has shown: the tasks before and after it, the events, and what was asked for."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from operator import attrgetter
from typing import Any, NamedTuple

import attrs

from durable_queue import StoredTask, TaskStatus
from tests.generated.model.plans import Node, Plan


class Enqueued(NamedTuple):
    """A call of `enqueue`, or the new tasks of the handler of the task `by`."""

    plan: Plan
    by: str | None = None


class Replaced(NamedTuple):
    """A call with ``replace=True``."""

    node: Node
    max_delay: timedelta | None


class Retried(NamedTuple):
    """A call of `retry`, `retry_group` or `replay`.

    Attributes:
        is_chosen: whether the call surely asks for a failed or cancelled task.
        with_dependents: whether it also asks for what has ended because of those tasks.
        renews: whether it gives new time to a task whose limit has passed.
    """

    is_chosen: Callable[[StoredTask], bool]
    with_dependents: bool = False
    renews: bool = True


class Purged:
    """A call of `purge`."""


Act = Enqueued | Replaced | Retried | Purged


@attrs.frozen(kw_only=True)
class Step:
    """All that a law may know.

    Attributes:
        before: the stored tasks by id, oldest first, while the queue rested before the step.
        after: the same after the step.
        events: the names of the events with the ids of their tasks, in order.
        acts: each with its answer, or the name of its error. A handler has no answer.
        with_steps: the ids of the tasks that had stored steps before.
        is_complete: whether the storage has all capabilities.
    """

    before: Mapping[str, StoredTask]
    after: Mapping[str, StoredTask]
    events: Sequence[tuple[str, str]]
    acts: Sequence[tuple[Act, Any]]
    with_steps: Collection[str]
    now: datetime
    is_complete: bool

    def holders(self, key: str | None, tasks: Mapping[str, StoredTask]) -> list[StoredTask]:
        """S2.3, S8.3: return those of some tasks that have a key, and are active and not past their time."""
        return [
            task
            for task in tasks.values()
            if key and task.deduplication_key == key and is_active(task) and not self.is_overdue(task)
        ]

    def is_overdue(self, task: StoredTask) -> bool:
        """S8.1, S8.4."""
        if task.try_until is not None and task.try_until <= self.now:
            return task.status is not TaskStatus.RUNNING and task.children is None
        is_unstarted = task.attempts == 0 and task.status is not TaskStatus.RUNNING
        return is_unstarted and task.expires_at is not None and task.expires_at <= self.now

    def was_late(self, task: StoredTask) -> bool:
        """S8.8: whether a task had ended before the step, and has a limit that has passed."""
        limits = task.try_until, None if task.attempts else task.expires_at
        return has_failed(task) and any(limit and limit <= self.now for limit in limits)

    def is_new(self, task_id: str) -> bool:
        return task_id in self.after and task_id not in self.before

    def are_side_by_side(self, task: StoredTask, other: StoredTask) -> bool:
        """S2.11: an input is no successor of a task that is stored with it. They only do not run at once."""
        # The input of a child is stored as a child itself.
        of_children = {
            id_
            for one in self.after.values()
            if one.parent_id and one.children is None
            for id_ in one.output_ids
        }
        has_input = any(one.is_input or one.id in of_children for one in (task, other))
        return self.is_new(task.id) and self.is_new(other.id) and has_input

    @property
    def reopened(self) -> list[StoredTask]:
        """The tasks that had ended, and are active again."""
        return [
            task
            for task in self.after.values()
            if is_active(task) and task.id in self.before and not is_active(self.before[task.id])
        ]

    def ids_of(self, *events: str) -> set[str]:
        """Return the tasks that have had one of some events."""
        return {task_id for name, task_id in self.events if name in events}


def is_active(task: StoredTask | None) -> bool:
    return task is not None and not task.status.is_terminal


def has_failed(task: StoredTask | None) -> bool:
    """Whether a task is stored, and has failed or was cancelled."""
    return task is not None and task.status in (TaskStatus.FAILED, TaskStatus.CANCELLED)


def has_fallen(task: StoredTask) -> bool:
    """Whether a task has ended because of a dependency."""
    return has_failed(task) and task.last_failure.error_type == "DependencyFailedError"


def is_stopping(task: StoredTask | None) -> bool:
    """Whether a handler was asked to stop, and still runs."""
    return task is not None and task.status is TaskStatus.RUNNING and task.cancel_requested


def last_of(holders: Sequence[StoredTask]) -> list[StoredTask]:
    """Return the holders of a key that no other one depends on. A cancel or a retry can leave several (S2.22)."""
    return [task for task in holders if not any(task.id in other.depends_on for other in holders)]


def below(
    tasks: Mapping[str, StoredTask],
    roots: Iterable[StoredTask],
    follows: Callable[[StoredTask], bool] = attrgetter("is_owned"),
    edges: Callable[[StoredTask], Iterable[str]] = attrgetter("output_ids"),
) -> dict[str, StoredTask]:
    """Return by id what can be reached from some tasks. By default these are their trees (S23)."""
    found, left = {}, list(roots)
    while left:
        for one in filter(None, map(tasks.get, edges(left.pop()))):
            if one.id not in found and follows(one):
                found[one.id] = one
                left.append(one)
    return found


def needed_by(tasks: Mapping[str, StoredTask], roots: Iterable[StoredTask]) -> dict[str, StoredTask]:
    """Return by id all that some tasks depend on and that has not completed, at any depth."""
    return below(tasks, roots, lambda one: one.status is not TaskStatus.COMPLETED, attrgetter("depends_on"))


def own_parts(tasks: Mapping[str, StoredTask], top: StoredTask) -> list[StoredTask]:
    """Return the tasks in a tree that no task outside depends on, directly or through other parts."""
    tree = below(tasks, [top])
    outside = [task for task in tasks.values() if task.id not in tree and task.id != top.id]
    shared = below(tasks, outside, lambda one: one.id in tree, attrgetter("depends_on"))
    return [task for task in tree.values() if task.id not in shared]
