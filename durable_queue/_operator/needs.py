"""Finds the failed tasks whose retry would be of no use."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection

from durable_queue._core.family import MAX_ANCESTORS, Relatives
from durable_queue.tasks import StoredTask, TaskStatus

_MAX_EXTRA_USERS = 200
"""If some tasks have many more dependents than this, reading them costs too much, and the tasks count as needed."""


async def unneeded_among(records: Relatives, tasks: Collection[StoredTask]) -> set[str]:
    """Return the ids of the children and inputs among some tasks whose results no job can use any more.

    That happens when a failure was tolerated and its user has completed, when the job was cancelled or deleted, and
    when a fresh retry has replaced the task. A task that was enqueued itself, or has a key, is always needed.
    """
    seen = {task.id for task in tasks}
    needed = {task.id for task in tasks if not task.is_owned}
    level = seen - needed
    used_by: dict[str, set[str]] = defaultdict(set)
    for _ in range(MAX_ANCESTORS):
        ids = await records.get_dependent_ids(level) if level else ()
        if not level or len(ids) > len(level) + _MAX_EXTRA_USERS:
            break
        users = [user for user in (await records.get_many(ids)).values() if _may_go_on(user)]
        for user in users:
            used_by[user.id] |= level.intersection(user.depends_on) - user.added_dependencies
        needed.update(user.id for user in users if not user.is_owned)
        level = {user.id for user in users if user.is_owned} - seen
        seen |= level
    needed |= level
    spreading = list(needed)
    while spreading:
        reached = used_by[spreading.pop()] - needed
        needed |= reached
        spreading += reached
    return {task.id for task in tasks} - needed


def _may_go_on(task: StoredTask) -> bool:
    """Whether a task is unfinished or has failed, or was cancelled only because of another task."""
    if task.status is TaskStatus.CANCELLED:
        return bool(task.last_failure and task.last_failure.cause_task_id)
    return task.status is not TaskStatus.COMPLETED
