"""The buttons that change tasks: their names in an address, their words, and what they call."""

from __future__ import annotations

from collections.abc import Callable, Coroutine

import attrs

from durable_queue._operator.advising import Advice
from durable_queue._operator.change import Change
from durable_queue.errors import TaskStateError
from durable_queue.queue import DurableQueue
from durable_queue.tasks import StoredTask

_MAX_TARGETS = 3
"""For how many tasks of one remedy there is a button."""


@attrs.frozen
class Verb:
    """A change that the page offers.

    Attributes:
        change: what it does to each task of a selection.
        call: what it does to a single task.
    """

    name: str
    participle: str
    effect: str
    change: Change
    call: Callable[[DurableQueue, str], Coroutine[object, None, object]]


async def _retry_with_causes(queue: DurableQueue, task_id: str) -> str:
    try:
        return await queue.retry(task_id, dependents=True)
    except TaskStateError:
        # Only if it helps: a consumer of an earlier release cannot read a request with `causes`.
        await queue.preview().retry(task_id, causes=True)
        return await queue.retry(task_id, causes=True)


RETRY = Verb(
    "retry",
    "Retried",
    "Failed and cancelled tasks run again, with the dependents that ended because of them. "
    "A scheduled retry becomes due now.",
    # Without `causes`: the confirmation has not shown the causes outside the selection.
    Change("retry"),
    _retry_with_causes,
)
HOLD = Verb(
    "hold",
    "Held",
    "A held task does not start until it is released, and neither do its inputs and children. "
    "A running attempt continues.",
    Change("hold"),
    DurableQueue.hold,
)
RELEASE = Verb(
    "release",
    "Released",
    "A released task keeps its place in the order. What is held with it is released too.",
    Change("release"),
    DurableQueue.release,
)
CANCEL = Verb(
    "cancel",
    "Cancelled",
    "Running tasks are asked to stop, and inputs and children are cancelled. "
    "Dependents follow their policy, which by default cancels them too.",
    Change("cancel"),
    DurableQueue.cancel,
)
VERBS = {verb.name: verb for verb in (RETRY, HOLD, RELEASE, CANCEL)}


async def _cancel_children(queue: DurableQueue, task_id: str) -> int:
    # The answer of `cancel` is only about the task itself.
    preview = queue.preview()
    await preview.cancel(task_id)
    await queue.cancel(task_id)
    return len(preview.changes)


FRESH = Verb(
    "fresh",
    "Retried",
    "Its handler is called again and makes new children. The old ones without a key are cancelled.",
    Change("retry", fresh=True),
    Change("retry", fresh=True).make,
)
CANCEL_CHILDREN = Verb(
    "cancelChildren",
    "Cancelled",
    "Its unfinished inputs and children are cancelled, except those with a key.",
    Change("cancel"),
    _cancel_children,
)
ALL_VERBS = VERBS | {verb.name: verb for verb in (FRESH, CANCEL_CHILDREN)}
"""Also those that only the page of one task offers."""


def buttons_for(task: StoredTask, advice: Advice) -> list[tuple[Verb, StoredTask]]:
    """Return the buttons of a task's page, each with the task that it changes; the remedies come first."""
    buttons = []
    for remedy in advice.remedies:
        verb, targets = VERBS[remedy.change.verb], remedy.targets
        if remedy.change.fresh:
            verb = FRESH
        elif verb is CANCEL:
            verb = CANCEL_CHILDREN
        elif verb is RETRY and len(targets) > 1:
            # A button names one task, and this one retries all its causes.
            targets = (task,)
        buttons += [(verb, target) for target in targets[:_MAX_TARGETS]]
    # The advice for a task that has ended has all the retries that make sense.
    if not (task.status.is_terminal and advice.retry):
        buttons += [(verb, task) for verb in VERBS.values() if verb.change.applies_to(task)]
    return list({(verb.name, target.id): (verb, target) for verb, target in buttons}.values())
