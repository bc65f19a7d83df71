"""Folds many tasks into a few boxes or rows, for the graph and the timeline."""

from __future__ import annotations

from collections.abc import Collection

from durable_queue._ordering import order_key
from durable_queue.tasks import StoredTask, TaskStatus

FEW = 3
"""So many similar tasks are not worth folding, and so many failed ones stay apart."""


def fold(families: list[list[StoredTask]], pinned: Collection[str], most: int) -> list[list[StoredTask]]:
    """Return a list of tasks for each box or row.

    Args:
        families: the tasks, with similar ones together.
        pinned: the ids of the tasks that stay apart in any case.
        most: how many lists there may be besides the tasks that stay apart. The smallest ones are merged.
    """
    failed = [task for family in families for task in family if task.status is TaskStatus.FAILED]
    # The task with the error is of more interest than those that have failed because of it.
    failed.sort(key=lambda task: bool(task.last_failure and task.last_failure.cause_task_id))
    apart = {*pinned, *(task.id for task in failed[:FEW])}
    parts: list[list[StoredTask]] = []
    for family in families:
        rest = [task for task in family if task.id not in apart]
        parts += [rest] if len(rest) > FEW else [[task] for task in rest]
    if len(parts) > most:
        parts.sort(key=len, reverse=True)
        parts[most - 1 :] = [sorted((task for part in parts[most - 1 :] for task in part), key=order_key)]
    return parts + [[task] for family in families for task in family if task.id in apart]
