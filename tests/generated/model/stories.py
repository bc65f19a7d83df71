"""The life of a tree: what its handlers return, and what an operator does meanwhile.

Drawn by plain dice, since Hypothesis mostly repeats the simplest values of so large a structure.
"""

from collections.abc import Sequence
from datetime import timedelta
from random import Random
from typing import Any, NamedTuple

from tests.generated.model.plans import FUNCTIONS, METADATA, Node, Use
from tests.generated.model.sides import ELSEWHERE, Fault, Way

HOUR = timedelta(hours=1)

ENDS = ("return",) * 6 + ("raise", "hand off", "postpone")

REMEDIES = (
    *("ask", "ask group", "finish in spite", "give up", "call again", "retry twice"),
    *("cancel", "force", "cancel leaf", "cancel group", "hold", "release", "delete", "purge", "purge failed"),
    *("retry", "undo", "fresh", "retry leaf", "repair upwards", "retry causes") * 2,
    *("hold tree", "interrupt", "release tree", "hold group", "release group", "cancel user", "retry user"),
    *("retry group", "replay", "report", "wait", "crash", "stop"),
    *("encrypt", "rotate", "keyless cancel", "keyless delete", "keyless retry"),
)


class Growth(NamedTuple):
    """New tasks.

    Attributes:
        nodes: calls, each of which may take the outputs of later ones, and perhaps a class task.
        asked: the names of those that are enqueued or spawned.
        returned: the outputs that a handler returns.
        behind: a stored task on which the first node depends, or several.
    """

    nodes: list[Node]
    asked: tuple[str, ...]
    returned: tuple[Use, ...] = ()
    behind: int | tuple[int | str, ...] | None = None


class Event(NamedTuple):
    """One step of a story.

    Attributes:
        what: enqueue, together, defer, declare, change, change while stopped,
            report a pause, or one of `ENDS`, `REMEDIES`, `plans.PAUSES` and `changes.BETWEEN`.
        which: chooses the task.
        change: a `Call` or a `Move` of `changes`.
    """

    what: str
    which: int = 0
    growth: Growth | None = None
    way: Way = None
    change: Any = None


def story(seed: int, length: int) -> list[Event]:
    """Return a story; each has a mood of its own, so that some are full of keys and others have none."""
    dice = _Dice(seed)
    events = [Event("enqueue", growth=dice.calls()), Event("return", growth=dice.growth())]
    return events + [dice.event() for _ in range(length)]


class _Dice(Random):
    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._keys, self._groups, self._defaults, self._extras = self.choices((0, 0.15, 0.3, 0.6), k=4)
        self._remedies = self.sample(REMEDIES, self.choice((4, 8, len(REMEDIES))))

    def event(self) -> Event:
        what, growth = self.choices(
            [
                (self.choice(("return", "raise")), None),
                (self.choice(ENDS), self.growth),
                ("together", self.growth),
                ("enqueue", self.calls),
                (self.choice(self._remedies), None),
            ],
            weights=(8, 4, 0.5, 1, 8),
        )[0]
        fault = Fault(self.randint(1, 4), after_commit=self.random() < 0.5)
        return Event(what, self.randrange(6), growth and growth(), self._maybe(0.2, fault, ELSEWHERE))

    def calls(self) -> Growth:
        nodes = self._nodes()
        return Growth(nodes, tuple(node.name for node in nodes[: self.randint(1, 2)]), (), self._behind())

    def growth(self) -> Growth:
        nodes = self._nodes()
        spawned = self._maybe(0.25, ("n0",), ("class",), ("class", "n0")) or ()
        returned = self._uses([node.name for node in nodes], least=0 if spawned else 1)
        return Growth([*nodes, self._node("class", "free", ())], spawned, returned, self._behind())

    def _nodes(self) -> list[Node]:
        names = [f"n{number}" for number in range(self.randint(1, 4))]
        return [
            self._node(name, self._maybe(self._extras, *FUNCTIONS) or "function", self._uses(names[number:]))
            for number, name in enumerate(names, 1)
        ]

    def _node(self, name: str, type_: str, inputs: tuple[Use, ...]) -> Node:
        key = self._maybe(self._keys, "k1", "k2", "k3", "d1", "d2")
        return Node(
            name=name,
            type=type_,
            version=self._maybe(0.3, 2) if key and key[0] == "k" else None,
            lane=self._maybe(0.8, "a", "b") if type_ == "limited" else None,
            inputs=inputs,
            priority=self._maybe(self._extras, 0, 1, 2),
            policy=self.choice(("cancel", "fail") if inputs else ("cancel", "fail", "run")),
            key=key if key and key[0] == "k" else None,
            deduplication_key=key if key and key[0] == "d" else None,
            group=self._maybe(self._groups, "g1", "g2"),
            metadata=self._maybe(self._groups, *METADATA),
            delay=self._maybe(self._extras / 3, HOUR, 2 * HOUR),
            expires_in=self._maybe(self._extras / 2, HOUR, 2 * HOUR),
            most=self._maybe(self._extras, 2) or 1,
            wait=self.choice((timedelta(0), HOUR)),
            is_turn_beside=self.random() < 0.6,
            deduplicate_running=self.random() < 0.7,
        )

    def _uses(self, names: Sequence[str], least: int = 0) -> tuple[Use, ...]:
        chosen = self.choices(names, k=self.randint(least, least + 2)) if names else ()
        return tuple(Use(name, self.random() < self._defaults) for name in chosen)

    def _behind(self) -> int | None:
        return self._maybe(self._extras / 2, *range(10))

    def _maybe(self, chance: float, *values):
        return self.choice(values) if self.random() < chance else None
