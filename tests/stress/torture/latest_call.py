"""The law of `enqueue(replace=True)`, checked for one key from what its callers and handlers have journalled.

A moment is any number that orders the lines of all processes, such as a line's place or a shared clock.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple


class Edit(NamedTuple):
    """A replacing call that was not refused.

    Attributes:
        text: its arguments, unlike those of any other call.
        begun: the moment before the call.
        over: a moment after its answer, or after the death of its process.
        task_id: the answer; None if the call was not acknowledged.
    """

    text: str
    begun: float
    over: float
    task_id: str | None


class Cancel(NamedTuple):
    """A call of `cancel`, answered or not; `over` is as in `Edit`."""

    task_id: str
    over: float


class Attempt(NamedTuple):
    """A call of the handler; `ended` is the last moment at which it is known to have run."""

    task_id: str
    text: str
    idempotency_key: str
    begun: float
    ended: float


def check_key(edits: Sequence[Edit], cancels: Sequence[Cancel], attempts: Sequence[Attempt]) -> Iterator[str]:
    """Yield each breach of the law. A task that has yet to run counts as an attempt in the future."""
    attempts = sorted(attempts, key=lambda attempt: attempt.begun)
    for first, second in pairwise(attempts):
        if second.begun < first.ended:
            yield f"{first.text!r} and {second.text!r} ran at once"
    for field in ("task_id", "idempotency_key"):
        texts = defaultdict(set)
        for attempt in attempts:
            texts[getattr(attempt, field)].add(attempt.text)
        if changed := [sorted(some) for some in texts.values() if len(some) > 1]:
            yield f"a started task got other arguments: {changed}"
            break
    over = {edit.text: edit.over for edit in edits}
    if unasked := {attempt.text for attempt in attempts} - over.keys():
        yield f"{sorted(unasked)} ran, although the call was refused or never made"
        return
    ids = [attempt.task_id for attempt in attempts]
    for edit in (edit for edit in edits if edit.task_id is not None):
        if edit.task_id in ids:
            # Calls that overlap may count in either order.
            since = attempts[ids.index(edit.task_id) :]
            if older := [attempt.text for attempt in since if over[attempt.text] < edit.begun]:
                yield f"{edit.text!r} was acknowledged, and then undone by the earlier {older[0]!r}"
        elif not any(one.task_id == edit.task_id and one.over > edit.begun for one in cancels):
            yield f"{edit.text!r} was acknowledged as {edit.task_id}, which never ran and had no later cancel"
