"""Cancel a task or a group, with their trees (S6.1, S6.2, S23.7).

The cascade that follows a cancellation is in `dependencies`.
"""

from __future__ import annotations

from durable_queue._core.dependencies import cancel_trees
from durable_queue._core.transaction import Transaction
from durable_queue.tasks import TaskStatus


async def cancel(tx: Transaction, task_id: str) -> tuple[bool, list[str]]:
    """Cancel a task and its tree, or ask them to stop.

    Returns:
        False if the task itself has completed or failed, and the ids of them all.

    Raises:
        TaskNotFoundError: the id is not stored.
    """
    task = await tx.require(task_id)
    return task.status not in (TaskStatus.COMPLETED, TaskStatus.FAILED), await cancel_trees(tx, [task])


async def cancel_group(tx: Transaction, group: str) -> int:
    """Cancel the members of a group and their trees, and return how many active members that has reached."""
    members = await tx.group(group)
    reached = set(await cancel_trees(tx, members, is_group=True))
    return sum(task.id in reached and not task.status.is_terminal for task in members)
