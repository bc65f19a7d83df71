"""The buttons that change tasks: their names in an address, their words, and what they call."""

from __future__ import annotations

from collections.abc import Callable, Coroutine

import attrs

from durable_queue._operator.advising import Advice, offers_for
from durable_queue._operator.change import Change, cancel_and_count, retry_with_causes
from durable_queue.queue import DurableQueue
from durable_queue.tasks import StoredTask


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


RETRY = Verb(
    "retry",
    "Retried",
    "Failed and cancelled tasks run again, with the dependents that ended because of them. "
    "A scheduled retry becomes due now.",
    # The causes are not retried for a selection, because the confirmation page shows only the selected tasks.
    Change("retry"),
    retry_with_causes,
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
    cancel_and_count,
)
ALL_VERBS = VERBS | {verb.name: verb for verb in (FRESH, CANCEL_CHILDREN)}
"""`VERBS`, and the verbs that only the page of a single task offers."""


def buttons_for(task: StoredTask, advice: Advice) -> list[tuple[Verb, StoredTask]]:
    """Return the buttons of a task's page, each with the task that it changes; the remedies come first."""
    return [(_verb_for(change, target), target) for change, target in offers_for(task, advice)]


def _verb_for(change: Change, target: StoredTask) -> Verb:
    if change.verb == "cancel" and target.status.is_terminal:
        return CANCEL_CHILDREN
    return FRESH if change.fresh else VERBS[change.verb]
