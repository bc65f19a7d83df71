"""Changes to many tasks: which calls to make, in which order, and what has come of them.

One call can change many tasks, such as a tree or the dependents of a failure. Those tasks must get no call of their
own: a child with its own hold would stay behind when its root is released, and a dependent that has failed again would
run a third time. So `choose` puts the tasks in order, `plan` tries the calls out to drop the needless ones, and
`call_each` makes the rest. `change_many` does all three, for a caller that has nothing to show in between.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import attrs

from durable_queue._operator.change import Change
from durable_queue._operator.selection import Selection
from durable_queue.errors import DurableQueueError, TaskNotFoundError, TaskStateError
from durable_queue.preview import Preview
from durable_queue.queue import DurableQueue
from durable_queue.tasks import StoredTask

BATCH = 500
"""How many calls are made at once; they share the consumer's polls and writes."""


@attrs.define
class Outcome:
    """What has come of the calls for some tasks.

    Attributes:
        counts: by id, the number of changes that a task stands for.
        refusals: by id, why a task was not changed.
        error: what has ended the work early.
    """

    counts: dict[str, int] = attrs.Factory(dict)
    refusals: dict[str, Exception] = attrs.Factory(dict)
    error: Exception | None = None

    @property
    def changed(self) -> int:
        """How many tasks were changed."""
        return sum(self.counts.values())


async def choose(
    queue: DurableQueue,
    change: Change,
    selection: Selection,
    where: Callable[[StoredTask], bool],
    unreadable: set[str] | None = None,
) -> list[str]:
    """Return the ids of the selected tasks that meet `where`, in the order in which to change them."""
    tops, below = list[str](), list[str]()
    async for task in selection.targets(queue, change, unreadable):
        if where(task):
            is_below = task.held_with_owner if change.verb == "release" else task.is_owned
            # A failed leaf is the cause of its tree's failure, so a retry does not put it behind the tops.
            (below if is_below and change.verb != "retry" else tops).append(task.id)
    # Dependents are newer: they are stopped before, and started after, what they depend on.
    return (tops if change.verb in ("hold", "cancel") else tops[::-1]) + below[::-1]


async def plan(preview: Preview, change: Change, ids: Sequence[str]) -> Outcome:
    """Try a change out. The keys of the outcome's `counts` are the ids that need a call, in order."""
    needless = set()

    async def try_out(task_id: str) -> int:
        if not _has_reached(preview, change, task_id):
            return await change.make(preview, task_id)
        needless.add(task_id)
        return 0

    outcome = await _call_each(try_out, ids, at_once=1)
    return attrs.evolve(outcome, counts={one: n for one, n in outcome.counts.items() if one not in needless})


async def call_each(queue: DurableQueue | Preview, change: Change, ids: Sequence[str]) -> Outcome:
    """Make a change to each of these tasks, and return what the queue has answered."""
    return await _call_each(
        partial(change.make, queue), ids, at_once=1 if isinstance(queue, Preview) else BATCH
    )


async def change_many(
    queue: DurableQueue, change: Change, selection: Selection, newest: StoredTask
) -> Outcome:
    """Change the selected tasks up to `newest`. Each counts once, also if the call for another has changed it."""
    last, are_related = (newest.created_at, newest.sequence), False

    def is_chosen(task: StoredTask) -> bool:
        nonlocal are_related
        are_related |= bool(task.depends_on or task.parent_id or task.is_input or task.held_with_owner)
        return (task.created_at, task.sequence) <= last

    ids = await choose(queue, change, selection, is_chosen)
    if not are_related:
        # No call can reach another of these tasks, and a plan would take as long as the calls.
        return await call_each(queue, change, ids)
    changed, refusals, error = set[str](), dict[str, Exception](), None
    # A preview keeps its records in memory, so each batch gets a new one.
    for start in range(0, len(ids), BATCH):
        preview = queue.preview()
        planned = await plan(
            preview, change, [one for one in ids[start : start + BATCH] if one not in changed]
        )
        made = Outcome() if planned.error else await call_each(queue, change, list(planned.counts))
        changed.update(one for one, count in made.counts.items() if count)
        refusals |= planned.refusals | made.refusals
        if error := planned.error or made.error:
            break
        reached = {one for one in preview.changes if _has_reached(preview, change, one)}
        changed |= reached - planned.counts.keys()
    refusals = {one: why for one, why in refusals.items() if one not in changed}
    return Outcome({one: 1 for one in ids if one in changed}, refusals, error)


def _has_reached(preview: Preview, change: Change, task_id: str) -> bool:
    """Return whether the calls so far have made this change to a task."""
    task = preview.changes.get(task_id)
    # The status does not tell for a retry, because a reopened parent may end again at once.
    return task is not None and (change.verb == "retry" or not change.applies_to(task))


async def _call_each(call: Callable[[str], Awaitable[int]], ids: Sequence[str], *, at_once: int) -> Outcome:
    outcome = Outcome()

    async def note(task_id: str) -> None:
        try:
            outcome.counts[task_id] = await call(task_id)
        except (TaskNotFoundError, TaskStateError) as error:
            outcome.refusals[task_id] = error
        except (DurableQueueError, OSError) as error:
            outcome.error = outcome.error or error

    while True:
        for start in range(0, len(ids), at_once):
            await asyncio.gather(*map(note, ids[start : start + at_once]))
            if outcome.error:
                return outcome
        if len(outcome.refusals) in (0, len(ids)):
            return outcome
        # A later call may have allowed what was refused.
        ids, outcome.refusals = [one for one in ids if one in outcome.refusals], {}
