"""The law of ``in_order="skip_failed"``, checked for one group from what its callers and functions have journalled.

A moment is a reading of a clock that all processes share.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import combinations, permutations
from math import inf
from typing import NamedTuple


class Append(NamedTuple):
    """A call that was given to an enqueue.

    Attributes:
        text: its arguments, unlike those of any other call.
        begun: a moment before the enqueue, and before its transaction.
        acknowledged: a moment after its commit; infinite if the caller has not heard of one.
        ahead: the texts before it in the same enqueue or transaction.
        may_die: whether it is meant to fail, or somebody has asked to cancel it.
        is_retried: whether somebody has asked to retry it.
    """

    text: str
    begun: float
    acknowledged: float = inf
    ahead: Sequence[str] = ()
    may_die: bool = False
    is_retried: bool = False

    def precedes(self, other: "Append") -> bool:
        return self.acknowledged < other.begun or self.text in other.ahead


class Attempt(NamedTuple):
    """A call of the function, or of a child; `ended` is the last moment at which it is known to have run."""

    text: str
    begun: float
    ended: float


def check_order(appends: Sequence[Append], attempts: Sequence[Attempt]) -> Iterator[str]:
    """S32.1, S32.5: yield each breach of the order."""
    starts = defaultdict(list)
    for attempt in attempts:
        starts[attempt.text].append(attempt.begun)
    for first, second in combinations(sorted(attempts, key=lambda attempt: attempt.begun), 2):
        if first.text != second.text and second.begun < first.ended:
            yield f"{first.text!r} and {second.text!r} ran at once"
    for one, other in permutations([append for append in appends if append.text in starts], 2):
        if max(starts[one.text]) < min(starts[other.text]):
            continue
        if one.precedes(other):
            if not (one.is_retried and other.may_die):
                yield f"{one.text!r} ran after the later {other.text!r}"
        elif min(starts[one.text]) < min(starts[other.text]) and not one.is_retried:
            # Enqueues that overlap may count in either order, but the first to start has to end first.
            yield f"{other.text!r} ran between two attempts of {one.text!r}"


def check_arrival(appends: Sequence[Append], arrived: set[str]) -> Iterator[str]:
    """S32.2: at the end of a run, yield each acknowledged call whose work was not done, although it should be."""
    for append in appends:
        if append.acknowledged < inf and not append.may_die and append.text not in arrived:
            yield f"{append.text!r} was acknowledged, and never arrived"
