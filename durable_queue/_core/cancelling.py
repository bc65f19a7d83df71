"""Cancel a task or a group, with their trees (S6.1, S6.2, S23.7)."""

from __future__ import annotations

from collections.abc import Container, Sequence

from durable_queue._core import transitions
from durable_queue._core.dependencies import settle
from durable_queue._core.transaction import CHECKPOINT_EVERY, Transaction, checkpoint
from durable_queue._core.transitions import changed
from durable_queue._core.trees import reach, walk
from durable_queue.tasks import StoredTask, TaskStatus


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


async def cancel_trees(tx: Transaction, chosen: Sequence[StoredTask], *, is_group: bool = False) -> list[str]:
    """Cancel what `reach` finds, and return the ids."""
    reached: dict[str, StoredTask] = {}
    while True:
        found = await reach(tx, chosen, is_group=is_group)
        new = [task for task in found.tasks if task.id not in reached]
        reached |= {task.id: task for task in new}
        await _cancel_each(tx, new, found.with_owner)
        if not (new and found.has_spared):
            break
        # The task outside that needed one of them may have fallen with the others.
        chosen = [tx.records.get(task.id) or task for task in chosen]
    if tx.keeps_children and any(task.status is TaskStatus.RUNNING for task in reached.values()):
        await _note_stopping(tx, [task for task in chosen if task.id in reached])
    return list(reached)


async def _cancel_each(tx: Transaction, tasks: Sequence[StoredTask], with_owner: Container[str]) -> None:
    """Cancel those of these tasks that are active, or ask them to stop, and settle what depends on them."""
    ended: list[StoredTask] = []
    for index, stored in enumerate(tasks, 1):
        if not (stored.status.is_terminal or (stored.cancel_requested and stored.id in with_owner)):
            task = changed(stored, cancelled_with_parent=stored.id in with_owner)
            if task.status is not TaskStatus.RUNNING or task.hand_off_reference is not None:
                ended.append(tx.finish(transitions.cancel(task, tx.now)))
            elif stored.cancelled_with_parent or not stored.cancel_requested:
                tx.put(transitions.request_cancel(task, tx.now))
        if index % CHECKPOINT_EVERY == 0:
            await checkpoint()
    await settle(tx, ended)


async def _note_stopping(tx: Transaction, cancelled: Sequence[StoredTask]) -> None:
    """Tell the consumer which handlers still work for the keys that these tasks have given up (S2.15)."""
    for task in cancelled:
        if task.deduplication_key is not None:
            tx.stopping += [(task.deduplication_key, id_) for id_ in await stopping_below(tx, task)]


async def stopping_below(tx: Transaction, task: StoredTask) -> list[str]:
    """Return the ids of the tasks in a tree whose handlers were asked to stop and have not ended."""
    return [one.id async for one in walk(tx, [task]) if is_stopping(one)]


def is_stopping(task: StoredTask) -> bool:
    """Whether the handler of a task was asked to stop and has not ended."""
    return task.status is TaskStatus.RUNNING and task.cancel_requested
