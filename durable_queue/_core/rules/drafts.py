"""What an enqueue hands to the rule `admission`."""

from collections import defaultdict
from collections.abc import Hashable, Sequence
from typing import NamedTuple

from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import renamed
from durable_queue._core.rules.turns import NO_TURN, Turn
from durable_queue._core.util.json_text import Unordered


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


def call_of(record: StoredTask, *, takes_outputs: bool) -> Hashable:
    """Return the function and the arguments of a record, to compare them. The ids of outputs do not count."""
    text = renamed(record.payload_text, defaultdict(str)) if takes_outputs else record.payload_text
    return record.type, Unordered(text).sorted()


def is_equal_call(draft: Draft, task: StoredTask) -> bool:
    """Whether a draft has the function and the arguments of a stored task."""
    wanted = call_of(draft.record, takes_outputs=bool(draft.outputs))
    return wanted == call_of(task, takes_outputs=task.takes_outputs)
