"""Puts retried tasks with `in_order` back in their places, or refuses the retry (S32.5, S32.6).

This comes at the end of a retry, because the tasks of one retry are not reopened in the order of their places.
"""

from __future__ import annotations

from collections.abc import Container, Sequence

from durable_queue._core.dependencies import evaluate_waiting, settle
from durable_queue._core.ordering import ahead_of, is_in_line, passed_among
from durable_queue._core.transaction import Transaction
from durable_queue._core.trees import parents_above
from durable_queue.errors import TaskStateError
from durable_queue.storage._ordering import order_key
from durable_queue.tasks import StoredTask, TaskStatus


async def rejoin_order(tx: Transaction, mark: int, plain_parents: Container[str] = ()) -> None:
    """Line up the tasks with `in_order` that were reopened since a mark of the journal.

    `plain_parents` has the ids of parents that need not be read, because no task with `in_order` is at or above them.

    Raises:
        TaskStateError: a task or a child would run out of order. The caller has to undo the retry.
    """
    # The children of such a task have a group too.
    members = {id_: task for id_, task, _, _ in tx.journal[mark:] if task and task.group is not None}.values()
    waiting = [task for task in members if is_in_line(task)]
    parents = [task for task in members if task.in_order and task.children is not None]
    for parent in parents:
        # Its children exist already, and would start at once.
        if (ahead := await ahead_of(tx, parent)) and order_key(ahead) < order_key(parent):
            raise TaskStateError(
                f"task {parent.id!r} has in_order and children, so it cannot be retried while the earlier task "
                f"{ahead.id!r} of its group is active; retry it by id when that has ended, or with fresh=True"
            )
    await _check_not_passed(tx, [*waiting, *parents])
    active = [task for task in members if not task.status.is_terminal]
    for parent in await parents_above(tx, active, without=plain_parents):
        if parent.in_order and parent.status.is_terminal:
            way_out = "enqueue the call again" if parent.status is TaskStatus.COMPLETED else "retry that task"
            raise TaskStateError(
                f"a child of task {parent.id!r} cannot be retried alone, because that task has in_order and has "
                f"ended; {way_out}"
            )
    await settle(tx, await evaluate_waiting(tx, waiting))


async def _check_not_passed(tx: Transaction, tasks: Sequence[StoredTask]) -> None:
    for task_id, later in (await passed_among(tx, tasks)).items():
        state = "has completed" if later.status is TaskStatus.COMPLETED else "is at the front"
        raise TaskStateError(
            f"task {task_id!r} cannot be retried: it has in_order, and the later task {later.id!r} of its group "
            f"{state}; enqueue the call again if it is still wanted"
        )
