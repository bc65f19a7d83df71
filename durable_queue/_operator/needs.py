"""Finds the failed tasks whose retry would be of no use."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection

from durable_queue._core.family import MAX_ANCESTORS, Relatives
from durable_queue.tasks import StoredTask, TaskStatus

_MAX_EXTRA_DEPENDENTS = 200
"""A level of tasks may have one dependent for each task, and this many more. Reading others would cost too much."""


async def unneeded_among(records: Relatives, tasks: Collection[StoredTask]) -> set[str]:
    """Return the ids of the children and inputs among some tasks whose results no job can use any more.

    A task that was enqueued itself, or has a key, is always needed. Any other task is needed if a chain of dependents
    leads from it to such a task, and none of them has completed or was cancelled on purpose. In doubt a task is needed.
    """
    seen = {task.id for task in tasks}
    needed = {task.id for task in tasks if not task.is_owned}
    level = seen - needed
    needs_of: dict[str, set[str]] = defaultdict(set)
    for _ in range(MAX_ANCESTORS):
        ids = await records.get_dependent_ids(level) if level else ()
        if not level or len(ids) > len(level) + _MAX_EXTRA_DEPENDENTS:
            break
        found = await records.get_many(ids)
        if len(found) < len(ids):
            break
        dependents = [task for task in found.values() if _may_go_on(task)]
        for task in dependents:
            needs_of[task.id] |= level.intersection(task.depends_on) - task.added_dependencies
        needed.update(task.id for task in dependents if not task.is_owned)
        level = {task.id for task in dependents if task.is_owned} - seen
        seen |= level
    # If a level is left, its dependents were too many, too far up or damaged, so nothing is known about them.
    needed |= level
    spreading = list(needed)
    while spreading:
        reached = needs_of[spreading.pop()] - needed
        needed |= reached
        spreading += reached
    return {task.id for task in tasks} - needed


def _may_go_on(task: StoredTask) -> bool:
    """Whether a task is unfinished or has failed, or was cancelled only because of another task."""
    if task.status is TaskStatus.CANCELLED:
        return bool(task.last_failure and task.last_failure.cause_task_id)
    return task.status is not TaskStatus.COMPLETED
