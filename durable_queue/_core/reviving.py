"""A new task asks for a stored one that was cancelled, held or delayed only for the sake of another (S23.14).

Such a task has a key, so any caller may get it. What was done to its first user must not reach the later ones.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from datetime import datetime
from typing import NamedTuple

from durable_queue._core.batches import Batches
from durable_queue._core.dependencies import blocks, evaluate_waiting, read_states, settle, state_of
from durable_queue._core.holding import release_trees
from durable_queue._core.reopening import resume
from durable_queue._core.transaction import Transaction
from durable_queue._core.transitions import changed
from durable_queue._core.trees import waits_for_turn, walk
from durable_queue.tasks import StoredTask, TaskStatus

MAX_SHARED = 100
"""How far the turn of a new task is followed back. Each link of a long chain may ask."""


class Need(NamedTuple):
    """When a new task needs a stored one; by default at once.

    Attributes:
        at: not before this time, or None.
        is_after: whether the new task waits for others that have to complete first.
        shares: the ids that the new task waits for anyway.
        is_held: whether the new task is held.
    """

    at: datetime | None = None
    is_after: bool = False
    shares: frozenset[str] = frozenset()
    is_held: bool = False


async def revive_for(tx: Transaction, ids: Collection[str]) -> None:
    """Revive the inputs of some new tasks that are waiting. The caller evaluates these tasks afterwards."""
    for task in (await tx.get_many(ids)).values():
        if task.status is TaskStatus.WAITING and task.takes_outputs and task.children is None:
            idle = []
            async for _, inputs in Batches(tx, sorted(task.output_ids)):
                # An owned input was stored together with all its users.
                idle += [
                    id_ for id_, one in inputs.items() if not one.is_owned and state_of(id_, one).is_set_aside
                ]
            if idle:
                await revive_as(tx, idle, task)


async def revive_as(tx: Transaction, ids: Collection[str], user: StoredTask) -> None:
    """Revive some tasks for the turn of a new one, unless that turn will never come."""
    if user.parent_id is not None:
        # The options of a child delay only that child.
        await revive(tx, ids, Need(shares=user.added_dependencies, is_held=user.held))
        return
    others = frozenset(user.depends_on) - user.output_ids
    states = await read_states(tx, others - user.tolerated)
    if not any(blocks(user, id_, state) for id_, state in states.items()):
        at = user.next_attempt_at if (user.next_attempt_at or tx.now) > tx.now else None
        active = [id_ for id_, state in states.items() if state.is_active]
        await revive(tx, ids, Need(at, bool(active), others | await _needed_by(tx, active), user.held))


async def _needed_by(tx: Transaction, ids: Collection[str]) -> set[str]:
    """Return the ids of the nearest tasks that some active ones cannot do without, as the earlier links of a chain."""
    found: set[str] = set()

    def edges(task: StoredTask) -> list[str]:
        needed = (
            [id_ for id_ in task.depends_on if not task.tolerates(id_)] if len(found) < MAX_SHARED else []
        )
        found.update(needed)
        return needed

    async for _ in walk(
        tx, (await tx.get_many(ids)).values(), lambda task: not task.status.is_terminal, edges
    ):
        pass
    return found


async def revive(tx: Transaction, ids: Collection[str], need: Need) -> None:
    """Let some tasks go on as early as a new task needs them."""
    await resume(tx, ids, with_causes=False)
    active = [task for task in (await tx.get_many(ids)).values() if not task.status.is_terminal]
    if not need.is_held:
        await release_trees(tx, [task for task in active if task.held_with_owner])
    if delayed := list(filter(waits_for_turn, (await tx.get_many(ids)).values())):
        await _advance(tx, [*delayed, *[task async for task in walk(tx, delayed, waits_for_turn)]], need)


async def _advance(tx: Transaction, tasks: Collection[StoredTask], need: Need) -> None:
    """Take from some tasks as much of their turn as another user of theirs does not share."""
    # The inputs of a successor stay behind its predecessor.
    kept = need.shares.union(*(task.behind for task in tasks))
    waiting = []
    for task in tasks:
        record = _without_edges(task, task.turn - kept, need, keeps_tolerated=tx.keeps_children)
        if task.has_turn_time and task.next_attempt_at is not None and not need.is_after:
            record = changed(record, next_attempt_at=need.at and min(need.at, task.next_attempt_at))
        if record != task:
            tx.put(changed(record, updated_at=tx.now))
            waiting += [task.id] if task.status is TaskStatus.WAITING else []
    await settle(tx, await evaluate_waiting(tx, (await tx.get_many(waiting)).values()))


def _without_edges(task: StoredTask, ids: Iterable[str], need: Need, *, keeps_tolerated: bool) -> StoredTask:
    edges = frozenset(ids)
    if (need.at is not None or need.is_after) and keeps_tolerated:
        # Nobody knows which turn comes first. The task keeps its own, but no longer falls if that never comes.
        return changed(task, tolerated=task.tolerated | edges)
    return changed(
        task,
        depends_on=tuple(id_ for id_ in task.depends_on if id_ not in edges),
        tolerated=task.tolerated - edges,
        turn=task.turn - edges,
    )
