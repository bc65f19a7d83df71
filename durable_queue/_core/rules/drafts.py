"""What an enqueue hands to the rule `admission`."""

from collections.abc import Sequence
from typing import NamedTuple

from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.rules.turns import NO_TURN, Turn


class Draft(NamedTuple):
    """A checked task that is about to be enqueued.

    Attributes:
        name: the name by which other drafts of the same call depend on it.
        record: pending, not yet ordered; where it refers to other tasks it has names of the call or stored ids.
        deduplicate_running: whether a running task holds its key; otherwise this one follows it.
        is_keyed: whether its id is made from the key of its graph.
        is_input: whether it is stored only together with a task that takes its output.
        outputs: the names of the drafts whose outputs it takes.
        turn: what delays its inputs too.
    """

    name: str
    record: StoredTask
    deduplicate_running: bool = True
    is_keyed: bool = False
    is_input: bool = False
    outputs: Sequence[str] = ()
    turn: Turn = NO_TURN

    def __repr__(self) -> str:
        # The name may be confidential (S1.8).
        return f"<Draft of {self.record!r}>"
