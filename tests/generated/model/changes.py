"""Stories of a program that changes its mind: it replaces calls, and moves tasks to other times and priorities."""

from datetime import timedelta
from random import Random
from typing import NamedTuple

import attrs

from tests.generated.model.plans import FUNCTIONS, METADATA, Node, Use
from tests.generated.model.sides import ELSEWHERE, Fault
from tests.generated.model.stories import HOUR, Event, Growth, story

KEYS = ("d1", "d2")
"""The trees use these keys too."""

TARGETS = ("any", "delayed", "user", "parent", "running", "retrying", "held", "expiring", "planned")
NEIGHBOURS = ("dependent", "with depends_on", "with input", "as input")

BETWEEN = (
    *("stop", "crash", "wait", "wait", "gate", "report", "hold", "release", "interrupt leaf", "cancel leaf"),
    *(
        "cancel running",
        "cancel group",
        "retry leaf",
        "retry leaf",
        "retry group",
        "replay",
        "purge",
        "delete",
        "standby",
        "pause",
    ),
    *("clock", "encrypt", "rotate", "keyless cancel", "schedule", "park"),
)

RETRIES = ("retry group", "retry group", "replay", "retry", "repair upwards", "cancel")

DISTURBANCES = (
    *("cancel leaf", "raise", "retry causes") * 3,
    *("return", "retry leaf", "repair upwards", "retry group", "hand off", "report", "postpone", "wait"),
    *("cancel running", "interrupt leaf", "release", "standby", "crash", "stop"),
)

OPENINGS = (
    (),
    ("now", "defer", "now", "later", "start now", "gate"),
    ("now", "cancel running", "now", "raise", "now"),
    ("now", "return", "wait", "wait", "now"),
    (),
    ("schedule", "run now", "children", "run now", "put off"),
    ("expiring", "put off", "wait", "later"),
    ("schedule", "with depends_on", "now", "cancel leaf", "later", "dependent", "later"),
    (),
    ("now", "hand off", "now", "now"),
    ("now", "children", "now", "move up", "now"),
    ("now", "pause", "crash", "pause", "stop", "now", "interrupt leaf", "now"),
    ("as input", "now", "later", "start now"),
    ("with input", "put off with inputs", "now", "move up", "start now"),
    ("later", "hold", "put off", "later", "park"),
)
"""How stories begin, by their seeds, because dice seldom get this far. Without one, a story is about trees."""


class Call(NamedTuple):
    """One `enqueue` with a deduplication key. A walk without keys makes a plain call of it.

    Attributes:
        replace: None leaves the option out.
    """

    node: Node
    max_delay: timedelta | None = None
    replace: bool | None = True


class Move(NamedTuple):
    """One `reschedule`.

    Attributes:
        target: one of `TARGETS`.
        delay: from now on; a negative one is given only as `run_at`.
    """

    target: str
    delay: timedelta | None = None
    is_run_at: bool = False
    priority: int | None = None


def story_of_changes(seed: int, length: int) -> list[Event]:
    """Return a story: either an opening and what dice draw for one or two keys, or a story of trees with changes."""
    opening = OPENINGS[seed % len(OPENINGS)]
    dice = _Dice(seed, opening)
    if not opening:
        return [one for event in story(seed, length // 2) for one in (event, dice.change(moves=0.7))]
    events = [dice.scripted(what) for what in opening]
    return events + [dice.event() for _ in range(length - len(events))]


def story_of_retries(seed: int, length: int) -> list[Event]:
    """Return a story in which several calls of one key fail or are cancelled, and are then retried together."""
    dice, events = _Dice(seed, ()), []
    node = Node(name="call", type="function", deduplication_key="d1", group="g1", deduplicate_running=False)
    call = Event("change", change=Call(node, replace=seed % 2 == 1))
    while len(events) < length:
        for _ in range(dice.randint(2, 3)):
            events += [call, dice.scripted("children")] if dice.random() < 0.7 else [call]
            events += [call] if dice.random() < 0.3 else []
            events += map(Event, dice.choices(("raise", "return", "cancel group"), (5, 1, 2), k=4))
        for what in dice.choices(RETRIES, k=3):
            events.append(Event(what, dice.choice((0, 4)), way=dice.choice((None, None, ELSEWHERE))))
    return events


def story_of_one_key(seed: int, length: int) -> list[Event]:
    """Return a story in which a retry lines up failed tasks of one key, and that line is then disturbed."""
    dice = Random(f"one key {seed}")
    node = Node(name="call", type="function", deduplication_key="d1", group="g1", deduplicate_running=False)

    def event(what: str, which: int = 0, growth: Growth | None = None) -> Event:
        fault = Fault(dice.randint(1, 2), after_commit=dice.random() < 0.5)
        return Event(what, which, growth, dice.choices((None, ELSEWHERE, fault), (6, 3, 1))[0])

    def newcomer() -> Event:
        """Enqueue one more task of the key, which may name an earlier one and may take an output."""
        growth = _neighbours("with input", node) if dice.random() < 0.6 else Growth([node], ("call",))
        first = attrs.evolve(growth.nodes[0], is_turn_beside=dice.random() < 0.5)
        growth = growth._replace(nodes=[first, *growth.nodes[1:]], behind=dice.choice((None, *range(5))))
        return event("enqueue", growth=growth)

    count = dice.randint(3, 4)
    events = [Event("enqueue", growth=Growth([node], ("call",))), Event("raise")] * count
    events += [
        Event("enqueue", growth=Growth([Node(name="report")], ("report",), behind=tuple(range(count))))
    ]
    events += [event("retry causes")]
    while len(events) < length:
        is_new = dice.random() < 0.15
        events.append(newcomer() if is_new else event(dice.choice(DISTURBANCES), dice.randrange(4)))
    return events


class _Dice(Random):
    def __init__(self, seed: int, opening: tuple[str, ...]) -> None:
        super().__init__(f"changes {seed}")
        types = ("free", "single", "single", "rated", "function", "function", "limited", "once")
        self._types = {key: self.choice(types) for key in KEYS[: self.randint(1, 2)]}
        if not opening:
            # As most tasks of a tree are.
            self._types = dict.fromkeys(KEYS, "function")
        elif "defer" in opening:
            self._types["d1"] = "single"
        elif "as input" in opening or "with input" in opening:
            self._types["d1"] = self.choice(FUNCTIONS)
        self._delays, self._extras = self.choice((0.15, 0.4, 0.7)), self.choice((0.1, 0.3))
        self._between = self.sample(BETWEEN, self.choice((4, 8, len(BETWEEN))))

    def scripted(self, what: str) -> Event:
        """Return an event of an opening."""
        node = Node(name="call", type=self._types["d1"], deduplication_key="d1", most=3, wait=HOUR)
        later = attrs.evolve(node, delay=HOUR)
        changes = {
            "now": Call(node),
            "later": Call(later),
            "expiring": Call(attrs.evolve(later, delay=3 * HOUR, expires_in=HOUR)),
            "start now": Move("delayed", timedelta(0)),
            "put off": Move("delayed", 2 * HOUR),
            "move up": Move("parent", priority=3),
            "put off with inputs": Move("user", 2 * HOUR),
            "run now": Move("planned", timedelta(0)),
        }
        if what in changes:
            return Event("change", change=changes[what])
        if what == "children":
            # The second event of a story of trees: a handler returns outputs, or spawns.
            return story(self.randrange(2**32), length=0)[1]
        if what in NEIGHBOURS:
            return Event("enqueue", growth=_neighbours(what, later))
        return Event(what)

    def event(self) -> Event:
        if self.random() < 0.45:
            return self.change(moves=0.3)
        if self.random() < 0.55:
            return self._event(self.choice(self._between))
        if self.random() < 0.2:
            node = attrs.evolve(self._call().node, policy="cancel")
            shape = self.choice(NEIGHBOURS if node.type in FUNCTIONS else NEIGHBOURS[:2])
            return self._event("enqueue")._replace(growth=_neighbours(shape, node))
        if self.random() < 0.2:
            return self.scripted("children")
        return self._event(
            self.choice(("return", "return", "raise", "raise", "hand off", "postpone", "defer"))
        )

    def change(self, *, moves: float) -> Event:
        change = self._move() if self.random() < moves else self._call()
        needs_lock = isinstance(change, Move) or change.replace
        what = "change while stopped" if self.random() < 0.08 and needs_lock else "change"
        return self._event(what)._replace(change=change)

    def _event(self, what: str) -> Event:
        fault = Fault(self.randint(1, 4), after_commit=self.random() < 0.5)
        return Event(what, self.randrange(6), way=self._maybe(0.3, fault, ELSEWHERE))

    def _call(self) -> Call:
        key = self.choice(list(self._types))
        type_ = self._maybe(0.08, "free", "function") or self._types[key]
        is_plain = self.random() < 0.15
        node = Node(
            name="call",
            type=type_,
            deduplication_key=key,
            lane=self._maybe(0.8, "a", "b") if type_ == "limited" else None,
            priority=self._maybe(self._extras, 0, 1, 2),
            policy=self.choice(("cancel", "fail", "run")),
            group=self._maybe(self._extras, "g1", "g2"),
            metadata=self._maybe(self._extras, *METADATA),
            delay=self._maybe(self._delays, HOUR, 2 * HOUR, 3 * HOUR),
            expires_in=self._maybe(self._extras, HOUR, 2 * HOUR, 4 * HOUR),
            most=self.randint(1, 3),
            wait=self.choice((timedelta(0), HOUR, HOUR)),
            deduplicate_running=self.random() < 0.7,
        )
        if is_plain:
            return Call(node, replace=self.choice((None, False)))
        return Call(node, self._maybe(0.5, HOUR, 2 * HOUR, 3 * HOUR))

    def _move(self) -> Move:
        delay = self._maybe(0.65, timedelta(0), timedelta(0), HOUR, 2 * HOUR, 3 * HOUR, -HOUR)
        priority = self._maybe(1 if delay is None else 0.2, -1, 0, 1, 2, 3)
        is_run_at = bool(delay) and (delay < timedelta(0) or self.random() < 0.3)
        return Move(self.choice(TARGETS), delay, is_run_at, priority)

    def _maybe(self, chance: float, *values):
        return self.choice(values) if self.random() < chance else None


def _neighbours(shape: str, keyed: Node) -> Growth:
    """Return a dependent of the newest task, or a task with a key that depends on it, has an input or is one."""
    other = Node(name="other", type="function", delay=keyed.delay)
    if shape == "dependent":
        return Growth([other], ("other",), behind=0)
    if shape == "with depends_on":
        return Growth([keyed], ("call",), behind=0)
    user, given = (keyed, other) if shape == "with input" else (other, keyed)
    user = attrs.evolve(user, inputs=(Use(given.name),), is_turn_beside=True)
    return Growth([user, attrs.evolve(given, delay=None)], (user.name,))
