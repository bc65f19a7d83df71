"""The children and the ancestors of a task, for people to look at; each with a bounded number of reads (S15.10)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from typing import NamedTuple

from durable_queue._core.outputs import Records
from durable_queue._core.transaction import READ_BATCH, checkpoint
from durable_queue._ordering import order_key
from durable_queue.tasks import StoredTask, TaskStatus

MAX_CHILDREN = 10_000
"""Up to how many children are counted by status."""

MAX_ANCESTORS = 100
"""How many parents of parents are followed."""

QUERY_COST = 20
"""A read counts as at least so many records, so that a long chain is bounded as a wide fan is."""


class Family(NamedTuple):
    """The stored children of one parent.

    Attributes:
        size: how many there are; a lower bound without `statuses`.
        statuses: how many have each status that occurs; empty if there are too many to read.
        cost: what the reads have cost, in records.
    """

    size: int
    statuses: dict[TaskStatus, int]
    cost: int = 0


async def family_of(records: Records, parent: StoredTask, most: int = MAX_CHILDREN) -> Family:
    """Count the children of a task: the outputs that it has returned, and their inputs (S23.1)."""
    returned = parent.children.ids if parent.children else frozenset()
    statuses: Counter[TaskStatus] = Counter()
    # The tasks that it has needed itself are no children, unless it has returned them.
    seen, left, cost = {parent.id, *parent.depends_on}, list(returned), 0
    while left:
        if cost + len(left) > most:
            return Family(statuses.total() + len(left), {}, cost)
        batch, left = left[:READ_BATCH], left[READ_BATCH:]
        cost += max(len(batch), QUERY_COST)
        for task in (await records.get_many(batch)).values():
            is_own = task.parent_id == parent.id
            if is_own or task.key or task.deduplication_key or task.id in returned:
                statuses[task.status] += 1
            if is_own:
                inputs = [id_ for id_ in task.own_dependencies if id_ not in seen]
                seen.update(inputs)
                left += inputs
        await checkpoint()
    return Family(statuses.total(), dict(statuses), cost)


async def families_of(
    records: Records, tasks: Iterable[StoredTask], most: int = MAX_CHILDREN
) -> dict[str, Family]:
    """Count the children of the waiting parents among some tasks, by id; `most` holds for all together."""
    families = {}
    for task in tasks:
        if task.children is not None and task.status is TaskStatus.WAITING:
            families[task.id] = await family_of(records, task, most)
            most -= families[task.id].cost
    return families


async def ancestors_of(records: Records, task: StoredTask) -> list[StoredTask]:
    """Return the nearest stored ancestors of a task, its parent first."""
    found = {task.id: task}
    while (id_ := task.parent_id) and id_ not in found and len(found) <= MAX_ANCESTORS:
        if not (parent := (await records.get_many([id_])).get(id_)):
            break
        task = found[id_] = parent
    return list(found.values())[1:]


async def tops_of(records: Records, tasks: Collection[StoredTask]) -> list[StoredTask]:
    """Return, in order, the highest ancestors of some tasks that are within reach and not among them."""
    given = {task.id for task in tasks}
    seen, tops, level = set(given), [], list(tasks)
    for _ in range(MAX_ANCESTORS):
        tops += [task for task in level if task.parent_id is None]
        ids = {task.parent_id for task in level if task.parent_id is not None} - seen
        seen |= ids
        if not (level := list((await records.get_many(ids)).values()) if ids else []):
            break
    return sorted((task for task in (*tops, *level) if task.id not in given), key=order_key)
