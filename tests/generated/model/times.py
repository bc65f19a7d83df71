"""Stories of a laptop: it sleeps, its clock is set and its program restarts, amid schedules, rates and limits."""

from datetime import timedelta
from random import Random

import attrs

from tests.generated.model.changes import Move
from tests.generated.model.plans import PAUSES, Node, Use
from tests.generated.model.sides import ELSEWHERE, Fault
from tests.generated.model.stories import HOUR, Event, Growth

LAPTOP = ("wait", "wait", "wait", "clock", "clock", "crash", "stop", "standby")

OF_SCHEDULES = (
    *("return", "raise", "children", "children", "run now") * 2,
    *("declare", "enqueue", "hand off", "report", "postpone", "hold", "release", "interrupt leaf"),
    *("ask", "cancel leaf", "retry", "undo", "fresh", "repair upwards", "retry leaf", "replay"),
)

OF_RATES = (
    *("enqueue", "return", "return", "start now") * 2,
    *PAUSES,
    *("raise", "hand off", "report a pause", "retry throttled", "move throttled"),
    *("cancel leaf", "delete", "purge", "purge failed", "keyless retry"),
)

OF_LIMITS = (
    *("enqueue", "children", "raise", "retry group", "replay", "repair upwards") * 2,
    *("return", "postpone", "hold", "release", "cancel", "cancel user", "cancel leaf", "cancel group"),
    *("retry", "fresh", "retry user", "retry leaf", "retry causes", "keyless retry"),
)


def story_of_schedules(seed: int, length: int) -> list[Event]:
    """S18.3, S18.10, S23.4: return a story in which runs are slow, fail, have children and miss their times."""
    dice = _Dice(f"schedules {seed}", ("function", "function", "free", "single", "rated"), limited=0.3)
    return dice.story(["declare", "wait"], OF_SCHEDULES, length)


def story_of_rates(seed: int, length: int) -> list[Event]:
    """S14.19 to S14.21: return a story in which rates and pauses outlast their queues and their tasks."""
    dice = _Dice(f"rates {seed}", ("rated", "rated", "limited"), limited=0.1)
    return dice.story(["enqueue"], OF_RATES, length)


def story_of_late_retries(seed: int, length: int) -> list[Event]:
    """S8.6 to S8.8: return a story in which tasks and trees are retried before and after their limits."""
    dice = _Dice(f"late retries {seed}", ("function",), limited=0.5)
    return dice.story(["enqueue"], OF_LIMITS, length)


class _Dice(Random):
    """Draws tasks of some types, which have each of the two limits with the chance `limited`."""

    def __init__(self, seed: str, types: tuple[str, ...], *, limited: float) -> None:
        super().__init__(seed)
        self._types, self._limited = types, limited

    def story(self, opening: list[str], choices: tuple[str, ...], length: int) -> list[Event]:
        later = [self.choice(LAPTOP if self.random() < 0.3 else choices) for _ in range(length)]
        return list(map(self._event, opening + later))

    def _event(self, what: str) -> Event:
        fault = Fault(self.randint(1, 4), after_commit=self.random() < 0.5)
        event = Event(what, self.randrange(6), way=self._maybe(0.2, fault, ELSEWHERE))
        match what:
            case "declare":
                return event._replace(growth=Growth([self._node("run", self.choice(self._types))], ()))
            case "enqueue":
                behind = self._maybe(self._limited, *range(4))
                return event._replace(growth=Growth(self._nodes(), ("n0", "n1"), behind=behind))
            case "children":
                returned = (self._use("n0"), self._use("n1"))[: self.randint(1, 2)]
                return event._replace(what="return", growth=Growth(self._nodes(("function",)), (), returned))
            case "run now" | "start now":
                move = Move("planned" if what == "run now" else "any", timedelta(0))
                return event._replace(what="change", change=move)
        return event

    def _nodes(self, types: tuple[str, ...] = ()) -> list[Node]:
        first, second = (self._node(name, self.choice(types or self._types)) for name in ("n0", "n1"))
        if first.type == "function" and self.random() < 0.4:
            first = attrs.evolve(first, inputs=(self._use("input"),))
        return [first, second, self._node("input", "function")]

    def _node(self, name: str, type_: str) -> Node:
        return Node(
            name=name,
            type=type_,
            lane=self.choice(("a", "b")) if type_ == "limited" else None,
            priority=self._maybe(0.2, 1),
            deduplication_key=self._maybe(0.2, "d1", "d2"),
            group=self._maybe(0.6, "g1", "g2"),
            expires_in=self._maybe(self._limited, HOUR, 2 * HOUR, 3 * HOUR),
            try_for=self._maybe(self._limited, HOUR, 2 * HOUR, 5 * HOUR),
            most=self.randint(1, 2),
            wait=self.choice((0, 1, 3)) * HOUR,
        )

    def _use(self, name: str) -> Use:
        return Use(name, has_default=self.random() < 0.25)

    def _maybe(self, chance: float, *values):
        return self.choice(values) if self.random() < chance else None
