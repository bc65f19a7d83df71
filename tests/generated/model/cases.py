"""Which cases of ``replace=True`` and `reschedule` a walk reaches. A walk that misses one proves nothing about it."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from durable_queue import StoredTask
from tests.generated.model.changes import WRONG_CALLS, WRONG_MOVES, Call, Move
from tests.generated.model.changing import ChangingOracle
from tests.generated.model.oracle import Item
from tests.generated.model.sides import Fault, Way

STOPPED = "while stopped"
"""The way of a call that another queue makes while there is no consumer."""

_STATES = {
    "replace": "free, pending, delayed, held, parked, following, owned, with dependents, bounded by max_delay",
    "behind": "running, retrying, handed off, requeued, gated, interrupted, parent, asked to stop",
    "between": "stop, crash, failed write, cancel, retry, expiry, retention, plain call, rotate, clock",
    "call": "elsewhere, while stopped, write lost, answer lost",
    "call refused": ", ".join([*WRONG_CALLS, "other function", "holder has inputs", "holder has depends_on"]),
    "time": "pending, delayed, held, following, retrying, requeued, with inputs, extra run",
    "priority": "pending, running, parent, with its tree, without a part of its tree",
    "move": "elsewhere, while stopped, write lost, answer lost",
    "move refused": ", ".join([*WRONG_MOVES, "ended", "running", "parent", "expiry", "planned run"]),
}
ALL = tuple(f"{kind}: {state}" for kind, states in _STATES.items() for state in states.split(", "))


class Cases:
    """Counts by what the oracle of the memory has before and after a call."""

    def __init__(self) -> None:
        self.reached: Counter[str] = Counter()
        self._since: defaultdict[str, set[str]] = defaultdict(set)
        self._last: dict[str, str] = {}

    def note_event(self, what: str) -> None:
        """Note what happens between two replacing calls."""
        for events in self._since.values():
            events.add(what.removesuffix(" leaf"))

    @contextmanager
    def of_call(
        self, oracle: ChangingOracle, call: Call, way: Way, records: Sequence[StoredTask]
    ) -> Iterator[None]:
        """Enclose a call with a deduplication key."""
        key, before = call.node.deduplication_key, oracle.saved()
        holder = next((before[one.id] for one in reversed(oracle.holders(key))), None)
        yield
        if not call.replace:
            self._since[key] |= {"plain call"} if holder and oracle.items == before else set()
        elif call.wrong:
            self._count("call refused", call.wrong)
        elif oracle.items != before:
            self._count_way("call", way)
            self._count_between(key, before)
            self._since[key] = {"failed write"} if isinstance(way, Fault) else set()
            now = oracle.holders(key)[-1]
            self._last[key] = now.id
            if holder is None:
                self._count("replace", "free")
            elif holder.has_started:
                self._count("behind", *_states(holder, oracle))
            else:
                is_parked = any(task.id == holder.id and task.hold_reason == "parked" for task in records)
                self._count("replace", *(["parked"] if is_parked else _states(holder, oracle)))
                if call.node.delay and now.due < oracle.now + call.node.delay:
                    self._count("replace", "bounded by max_delay")
        elif isinstance(way, Fault):
            self._count("call", "write lost")
            self._since[key].add("failed write")
        elif holder and holder.node.type != call.node.type:
            self._count("call refused", "other function")
        elif holder:
            self._count("call refused", "holder has inputs" if holder.inputs else "holder has depends_on")

    def _count_between(self, key: str, before: dict[str, Item]) -> None:
        if key in self._last:
            last, since = before.get(self._last[key]), self._since[key]
            if last is None:
                since = set() if since & {"purge", "delete"} else {"retention"}
            elif last.reason == "TaskExpiredError":
                since = since | {"expiry"}
            self._count("between", *since)

    @contextmanager
    def of_move(self, oracle: ChangingOracle, task_id: str, move: Move, way: Way) -> Iterator[None]:
        """Enclose a call of `reschedule`."""
        before = oracle.saved()
        yield
        item = before.get(task_id)
        changed = {one for one, now in oracle.items.items() if now != before.get(one)}
        if move.wrong:
            self._count("move refused", move.wrong)
        elif item is None:
            return
        elif changed:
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
    is_requeued = item.has_started and item.status == "pending"
    states = {
        "pending": item.status == "pending" and not is_delayed,
        "delayed": is_delayed and item.status != "retryScheduled",
        "held": item.held,
        "following": item.status == "waiting" and item.follows,
        "owned": item.parent or item.is_input,
        "with dependents": any(item.id in one.depends_on for one in oracle.items.values()),
        "running": item.holds_slot,
        "retrying": item.status == "retryScheduled",
        "handed off": item.status == "running" and not item.holds_slot,
        "requeued": is_requeued,
        "gated": is_requeued and item.node.type == "single" and not oracle.is_gate_open,
        "interrupted": item.status != "running"
        and (item.interruptions or (is_requeued and item.is_interrupted)),
        "parent": item.children,
        "asked to stop": item.asked_to_stop,
    }
    return [state for state, applies in states.items() if applies]
