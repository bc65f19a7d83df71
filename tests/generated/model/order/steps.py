"""What a walk does next. It is drawn from the state of the queue, and names its tasks so that it can be repeated."""

from collections.abc import Sequence
from itertools import count
from random import Random
from typing import Any, NamedTuple

from durable_queue import DependencyFailurePolicy, TaskStatus
from tests.generated.model.order.facts import Listing

MINUTE = 60
GROUPS = ("g", "g", "g", "g", "h")

ENQUEUES = ("enqueue", "enqueue_all", "enqueue_chain")
ENDINGS = ("return", "raise", "return children", "spawn", "postpone")
RETRIES = ("retry", "replay", "retry_group", "replay all")

_COMBINED = {
    **dict(zip(ENQUEUES, (14, 5, 3), strict=True)),
    **dict(zip(ENDINGS, (12, 10, 8, 2, 1), strict=True)),
    "cancel": 9,
    "cancel_group": 2,
    "retry": 11,
    "replay": 1,
    "replay all": 2,
    "hold": 1,
    "release": 2,
    "reschedule": 2,
    "purge": 2,
    "delete": 2,
}
"""The weights of the acts that can share a step, and with it a write."""
_ALONE = {
    "retry_group": 5,
    "purge dead": 1,
    "begin enqueue": 2,
    "commit": 3,
    "pass time": 5,
    "set clock back": 2,
    "switch gate": 1,
    "stop": 1,
    "crash": 2,
    "start": 25,
}
VERBS = _COMBINED | _ALONE


class New(NamedTuple):
    """A new call. Its options have names in place of ids, and `takes` for the sibling whose output is an argument."""

    name: str
    function: str
    options: dict[str, Any]


class Act(NamedTuple):
    """One thing that a caller, a function or the world does.

    Attributes:
        target: the name of a task or of a group.
        way: "elsewhere" for a second queue, or "write lost" or "answer lost" for a fault of the storage.
    """

    verb: str
    target: str | None
    options: dict[str, Any]
    new: tuple[New, ...] = ()
    way: str | None = None

    def __str__(self) -> str:
        new = [f"{one.function}({one.name}){one.options or ''}" for one in self.new]
        return " ".join(str(part) for part in (self.verb, self.target, *new, self.options, self.way) if part)


Step = tuple[Act, ...]
"""Acts that begin at the same time."""


class Chooser:
    """Draws the steps of one walk. Each walk has its own weights, so that some dwell on a few verbs."""

    def __init__(self, seed: int) -> None:
        self._chance = Random(seed)
        self._numbers = count(1)
        self._weights = {verb: weight * self._one(0.2, 1, 1, 3) for verb, weight in VERBS.items()}
        self._rate = self._one(0.02, 0.08, 0.2)
        self._listed = Listing()
        # Most walks have no strict task, because a stopped group meets fewer of the other cases.
        self._orders = self._one([True], [True, "strict", "skip_failed"]) if seed % 3 == 2 else []
        if self._orders:
            self._weights["raise"] *= 2
            self._weights["purge dead"] *= 3

    def draw(self, listed: Listing, *, is_started: bool) -> Step:
        self._listed = listed
        size = self._one(1, 1, 1, 1, 1, 1, 2, 4)
        verbs = [verb for verb in (VERBS if size == 1 else _COMBINED) if verb != "start" or not is_started]
        # Behind a long backlog, most acts would meet tasks that only wait.
        is_full = len(listed.active) > 7
        weights = [self._weights[verb] / (8 if is_full and verb in ENQUEUES else 1) for verb in verbs]
        acts = []
        while len(acts) < size:
            [verb] = self._chance.choices(verbs, weights)
            if targets := self._targets(verb):
                way = self._one(*[None] * 14, *["elsewhere"] * 4, "write lost", "answer lost")
                acts.append(Act(verb, self._one(*targets), self._options(verb), self._new(verb), way))
        return tuple(acts)

    def _targets(self, verb: str) -> Sequence[str | None]:
        listed = self._listed
        match verb:
            case "cancel_group" | "retry_group":
                return GROUPS
            case "cancel":
                calls = [*listed.active, *listed.dead[-1:], *(one.root for one in listed.active if one.owner)]
                calls += listed.stopping * 3
            case "hold" | "reschedule":
                calls = listed.active
            case "release":
                calls = [call for call, task in listed.items() if task.held]
            case "retry" | "replay":
                calls = [*listed.dead, *listed.dead[-3:], *listed.having(TaskStatus.RETRY_SCHEDULED)]
            case "delete":
                calls = [call for call in listed if call not in listed.active] + listed.stopping * 3
            case _ if verb in ENDINGS:
                calls = listed.having(TaskStatus.RUNNING)
            case _:
                return [None]
        return [call.name for call in calls]

    def _options(self, verb: str) -> dict[str, Any]:
        match verb:
            case "retry":
                return self._some(0.25, fresh=True, causes=True) | self._some(0.4, dependents=False)
            case "replay all":
                reason = self._one("attempts", "attempts", "dependency", "expired", "interrupted")
                return {"reason": reason, **self._some(0.4, dependents=False)}
            case "cancel" | "cancel_group":
                return self._one({}, {"force": False}, {"force": False}, {"force": True})
            case "hold":
                return self._some(0.25, interrupt=True)
            case "reschedule":
                return self._one({"delay": 0}, {"delay": 5 * MINUTE}, {"priority": 9})
            case "purge dead":
                return {
                    "statuses": self._chance.sample(["completed", "failed", "cancelled"], self._one(2, 3))
                }
            case "pass time" | "set clock back":
                return {"minutes": self._one(1, 6, 90)}
        return {}

    def _new(self, verb: str) -> tuple[New, ...]:
        if verb == "return children":
            children = []
            for _ in range(self._one(1, 2, 2, 3)):
                options = self._some(self._rate, delay=MINUTE, group="h", key=f"own {next(self._numbers)}")
                options |= self._some(0.25, is_tolerated=True)
                if children and "key" not in options:
                    options |= self._some(0.2, takes=children[-1].name)
                children.append(self._call(options))
            return tuple(children)
        sizes = {
            "enqueue": 1,
            "begin enqueue": 1,
            "spawn": self._one(1, 2),
            "enqueue_all": 3,
            "enqueue_chain": 2,
        }
        return tuple(self._member(may_have_key=verb != "enqueue_chain") for _ in range(sizes.get(verb, 0)))

    def _member(self, *, may_have_key: bool) -> New:
        options = {"group": self._one(*GROUPS), **self._some(0.85, in_order="skip_failed")}
        if self._orders and "in_order" in options:
            options["in_order"] = self._one(*self._orders)
        options |= self._some(
            self._rate,
            delay=self._one(1, 5) * MINUTE,
            expires_in=6 * MINUTE,
            priority=self._one(-1, 5),
            on_dependency_failure=self._one(*DependencyFailurePolicy),
        )
        # After a purge, a key gives its id to a later task. An earlier task that depends on that id could never start.
        if others := [call.name for call, task in self._listed.items() if task.key is None]:
            options |= self._some(self._rate, depends_on=[self._one(*others[-6:])])
        if may_have_key:
            options |= self._some(self._rate, key=self._one("k", "l"))
        return self._call(options)

    def _call(self, options: dict[str, Any]) -> New:
        function = self._one("once", "once", "once", "twice", "gated", "quick")
        return New(f"c{next(self._numbers)}", function, options)

    def _one(self, *choices):
        return self._chance.choice(choices)

    def _some(self, rate: float, **options: Any) -> dict[str, Any]:
        return {name: value for name, value in options.items() if self._chance.random() < rate}
