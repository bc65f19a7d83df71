"""Which cases of `reschedule` a walk reaches. A walk that misses one proves nothing about it."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from tests.generated.model.changes import Move
from tests.generated.model.changing import ChangingOracle
from tests.generated.model.oracle import Item
from tests.generated.model.sides import Fault, Way

STOPPED = "while stopped"
"""The way of a call that another queue makes while there is no consumer."""

_STATES = {
    "time": "pending, delayed, held, retrying, requeued, with inputs, extra run",
    "priority": "pending, running, parent, with its tree, without a part of its tree",
    "move": "elsewhere, while stopped, write lost, answer lost",
    "move refused": "ended, running, parent, expiry, planned run",
}
ALL = tuple(f"{kind}: {state}" for kind, states in _STATES.items() for state in states.split(", "))


class Cases:
    """Counts by what the oracle of the memory has before and after a call."""

    def __init__(self) -> None:
        self.reached: Counter[str] = Counter()

    @contextmanager
    def of_move(self, oracle: ChangingOracle, task_id: str, move: Move, way: Way) -> Iterator[None]:
        """Enclose a call of `reschedule`."""
        before = oracle.saved()
        yield
        item = before.get(task_id)
        changed = {one for one, now in oracle.items.items() if now != before.get(one)}
        if item is None:
            return
        if changed:
            self._count_way("move", way)
            self._count_change(oracle, item, move, changed)
        elif not item.is_active or item.every:
            self._count("move refused", "planned run" if item.every else "ended")
        elif move.delay is not None and (item.children or item.status == "running"):
            self._count("move refused", "parent" if item.children else "running")
        elif move.delay is not None and item.expires and oracle.now + move.delay > item.expires:
            self._count("move refused", "expiry")
        elif isinstance(way, Fault):
            self._count("move", "write lost")

    def _count_change(self, oracle: ChangingOracle, item: Item, move: Move, changed: set[str]) -> None:
        if item.every:
            self._count("time", "extra run")
            return
        if move.delay is not None:
            self._count("time", *_states(item, oracle), *(["with inputs"] if changed - {item.id} else []))
        if move.priority is not None:
            self._count(
                "priority", *_states(item, oracle), *(["with its tree"] if changed - {item.id} else [])
            )
            if any(oracle.items[one].is_active for one in item.taken & oracle.items.keys() - changed):
                self._count("priority", "without a part of its tree")

    def _count_way(self, kind: str, way: Way) -> None:
        if way is not None:
            self._count(kind, "answer lost" if isinstance(way, Fault) else way)

    def _count(self, kind: str, *states: str) -> None:
        self.reached.update(case for state in states if (case := f"{kind}: {state}") in ALL)


def _states(item: Item, oracle: ChangingOracle) -> list[str]:
    is_delayed = item.due is not None and item.due > oracle.now
    states = {
        "pending": item.status == "pending" and not is_delayed,
        "delayed": is_delayed and item.status != "retryScheduled",
        "held": item.held,
        "running": item.holds_slot,
        "retrying": item.status == "retryScheduled",
        "requeued": item.has_started and item.status == "pending",
        "parent": item.children,
    }
    return [state for state, applies in states.items() if applies]
