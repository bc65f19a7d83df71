"""What a walk knows about its calls, and what a listing of the queue says about them.

A call is known by the name in its arguments. Its place and its owner come from the walk, and never from a record.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf

from durable_queue import StoredTask, TaskStatus


class BrokenLawError(AssertionError):
    """Its arguments are the name of a law, and what has happened."""


def demand(condition: object, law: str, text: str) -> None:
    if not condition:
        raise BrokenLawError(law, text)


@dataclass(eq=False)
class Call:
    """A call that was enqueued, spawned or returned.

    Attributes:
        order: its group if it has `in_order`.
        is_strict: whether that is not ``in_order="skip_failed"``.
        parent: the call that has returned it.
        owner: that parent, unless this call has a key.
        needs: the names of the calls that it depends on, takes or has returned.
        ahead: the names of the calls before it in the same enqueue.
        begun: the step in which its enqueue began.
        stored: the step after which it was first listed.
        has_completed: stays true when its record is deleted.
    """

    name: str
    order: str | None = None
    is_strict: bool = False
    parent: "Call | None" = None
    owner: "Call | None" = None
    needs: tuple[str, ...] = ()
    ahead: tuple[str, ...] = ()
    begun: int = 0
    stored: float = inf
    has_returned: bool = False
    has_completed: bool = False

    def __repr__(self) -> str:
        return self.name

    @property
    def root(self) -> "Call":
        return self.owner.root if self.owner else self

    def is_below(self, other: "Call") -> bool:
        return self.parent is not None and (self.parent is other or self.parent.is_below(other))

    def shares_order_with(self, other: "Call") -> bool:
        return self is not other and self.order is not None and self.order == other.order

    def precedes(self, other: "Call") -> bool:
        return self.shares_order_with(other) and (self.stored < other.begun or self.name in other.ahead)

    def may_precede(self, other: "Call") -> bool:
        """Enqueues that overlap may count in either order."""
        return self.shares_order_with(other) and not other.precedes(self)


class Listing(dict[Call, StoredTask]):
    """All stored tasks at one moment.

    Attributes:
        active: the calls that have not ended.
        dead: those that have failed or are cancelled.
        stopping: the strict calls that have failed.
        busy: the roots of the active calls.
    """

    def __init__(self, tasks: Iterable[tuple[Call, StoredTask]] = ()) -> None:
        super().__init__(tasks)
        self.active = [call for call, task in self.items() if not task.status.is_terminal]
        self.dead = self.having(TaskStatus.FAILED, TaskStatus.CANCELLED)
        self.stopping = [call for call in self.having(TaskStatus.FAILED) if call.is_strict]
        self.busy = list(dict.fromkeys(call.root for call in self.active))

    @property
    def has_work_below_a_dead_child(self) -> bool:
        return any(call.is_below(child) for child in self.dead if child.owner for call in self.active)

    def stops_of(self, call: Call) -> list[Call]:
        return [failed for failed in self.stopping if call.is_strict and failed.precedes(call)]

    def may_be_stopped(self, call: Call) -> bool:
        return call.is_strict and any(failed.may_precede(call) for failed in self.stopping)

    def is_child_above_work(self, name: str) -> bool:
        children = [call for call in self if call.name == name and call.parent]
        return any(call.is_below(child) for child in children for call in self.active)

    def having(self, *statuses: TaskStatus) -> list[Call]:
        return [call for call, task in self.items() if task.status in statuses]
