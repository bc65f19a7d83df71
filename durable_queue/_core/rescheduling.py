"""Give an unfinished task another time or priority (S6.12 to S6.14)."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime

from durable_queue._core.transaction import CHECKPOINT_EVERY, Transaction, checkpoint
from durable_queue._core.transitions import changed
from durable_queue._core.trees import walk
from durable_queue._ordering import can_expire
from durable_queue._times import utc_time
from durable_queue.clock import EPOCH
from durable_queue.errors import TaskStateError
from durable_queue.tasks import StoredTask, TaskStatus, has_time_of_user


async def reschedule(tx: Transaction, task: StoredTask, at: datetime | None, priority: int | None) -> None:
    """Change the earliest start of a task, its priority, or both. None leaves either as it is.

    Raises:
        TaskStateError: the task has ended, or cannot take this time.
    """
    if task.status is TaskStatus.COMPLETED:
        raise TaskStateError(
            f"task {task.id!r} has completed, so it cannot be rescheduled; retry is only for a failed or cancelled "
            "task, so enqueue a new one"
        )
    if task.status.is_terminal:
        raise TaskStateError(
            f"task {task.id!r} is {task.status.value}, so it cannot be rescheduled; retry it to run it again"
        )
    if at is not None:
        _check_time(task, max(at, tx.now))
        task = await _move(tx, task, at if at > tx.now else None)
    if priority is not None and priority != task.priority:
        await _set_priority(tx, task, priority)


def _check_time(task: StoredTask, at: datetime) -> None:
    if task.status is TaskStatus.RUNNING:
        state = "is running" if task.hand_off_reference is None else "is handed off"
    elif task.outlasts:
        state = "ends as soon as the tasks in its tree have ended"
    elif task.children is not None:
        state = "waits for its children"
    elif can_expire(task) and task.expires_at is not None and task.expires_at <= at:
        raise TaskStateError(
            f"task {task.id!r} expires at {utc_time(task.expires_at)}, so it could not start at {utc_time(at)}; "
            "give an earlier time, or cancel it and enqueue a new task"
        )
    else:
        return
    raise TaskStateError(
        f"task {task.id!r} {state}, so it has no start time; only its priority can be changed"
    )


async def _move(tx: Transaction, task: StoredTask, at: datetime | None) -> StoredTask:
    """Give a task and its inputs a later time, or with None make them due. Return the task's new record."""
    inputs = await _inputs_to_move(tx, task, at)
    for index, one in enumerate(inputs, 1):
        tx.put(changed(one, next_attempt_at=at, has_turn_time=at is not None, updated_at=tx.now))
        if index % CHECKPOINT_EVERY == 0:
            await checkpoint()
    if at is None and task.status is TaskStatus.RETRY_SCHEDULED:
        # A scheduled retry always has a time.
        at = tx.now
    return tx.put(changed(task, next_attempt_at=at, has_turn_time=False, updated_at=tx.now))


async def _inputs_to_move(tx: Transaction, task: StoredTask, at: datetime | None) -> list[StoredTask]:
    """Return the inputs of a task, at any depth, that get the time `at` with it."""

    def is_unstarted_input(one: StoredTask) -> bool:
        is_unstarted = one.status in (TaskStatus.PENDING, TaskStatus.WAITING) and one.children is None
        is_input = one.is_owned or one.is_input or has_time_of_user(one, task)
        return is_unstarted and is_input and not one.outlasts

    inputs = {one.id: one async for one in walk(tx, [task], is_unstarted_input)}
    movable = [one for one in inputs.values() if one.next_attempt_at is None or has_time_of_user(one, task)]
    new = at or EPOCH
    earlier = [one for one in movable if (one.next_attempt_at or EPOCH) > new]
    later = [one for one in movable if (one.next_attempt_at or EPOCH) < new]
    needed = await _needed_elsewhere(tx, task, inputs) if later else set()
    return earlier + [one for one in later if one.id not in needed]


async def _needed_elsewhere(tx: Transaction, task: StoredTask, inputs: Mapping[str, StoredTask]) -> set[str]:
    """Return the ids of the inputs that must not be delayed, because more than this task waits for them."""
    # Anybody may have asked for a task with a key. That would have ended its wait for the time of this task.
    left = [
        id_
        for id_, one in inputs.items()
        if not one.is_owned and (one.next_attempt_at is None or one.next_attempt_at != task.next_attempt_at)
    ]
    for other in await tx.waiting_dependents(list(inputs)):
        if other.id != task.id and other.id not in inputs:
            left += other.depends_on
    needed: set[str] = set()
    while left:
        if (id_ := left.pop()) in inputs and id_ not in needed:
            needed.add(id_)
            left += inputs[id_].depends_on
    return needed


async def _set_priority(tx: Transaction, task: StoredTask, priority: int) -> None:
    async for one in walk(tx, [task]):
        if one.priority == task.priority and not one.status.is_terminal:
            tx.put(changed(one, priority=priority, updated_at=tx.now))
    tx.put(changed(task, priority=priority, updated_at=tx.now))
