"""Stories in which handlers raise `RetryAfter` while other tasks of their types and keys wait."""

from datetime import timedelta
from random import Random

from tests.generated.model.changes import story_of_changes
from tests.generated.model.plans import FUNCTIONS, PAUSES, Node, Use
from tests.generated.model.sides import ELSEWHERE, Fault
from tests.generated.model.stories import HOUR, Event, Growth, story

DISTURBANCES = (
    *("return", "wait", "hand off") * 3,
    *("stop", "crash", "standby", "clock", "report a pause", "retry leaf"),
    *("retry throttled", "move throttled"),
    *("cancel running", "cancel leaf", "interrupt leaf", "hold", "release"),
)


def story_of_pauses(seed: int, length: int) -> list[Event]:
    """Return a story of backlogs and pauses, mixed with the events of a story of trees or of changes."""
    dice = Random(f"pauses {seed}")
    others = iter(dice.choice((story, story_of_changes))(seed, length))
    # Few types, so that a second pause often meets the first.
    types = ("limited", dice.choice(("free", "single", "rated", *FUNCTIONS)))

    def node(name: str, type_: str, inputs: tuple[Use, ...] = ()) -> Node:
        return Node(
            name=name,
            type=type_,
            lane=dice.choice(("a", "b", None, None)) if type_ == "limited" else None,
            inputs=inputs,
            priority=dice.choice((None, None, 1)),
            expires_in=dice.choice((None, None, None, 2 * HOUR)),
            most=dice.randint(1, 3),
            wait=dice.choice((timedelta(0), HOUR, 2 * HOUR)),
        )

    def backlog() -> Growth:
        # The key of a task that takes an output is not known at its enqueue.
        inputs = (Use("input"),) if dice.random() < 0.3 else ()
        nodes = [node("n0", "limited", inputs), *(node(name, dice.choice(types)) for name in ("n1", "n2"))]
        return Growth([*nodes, node("input", "function")], ("n0", "n1", "n2"))

    def event(what: str) -> Event:
        fault = Fault(dice.randint(1, 4), after_commit=dice.random() < 0.5)
        way = dice.choices((None, ELSEWHERE, fault), (6, 2, 1))[0]
        return Event(what, dice.randrange(6), backlog() if what == "enqueue" else None, way)

    events = [event("enqueue")]
    while len(events) < length:
        choices = ("enqueue", dice.choice(list(PAUSES)), dice.choice(DISTURBANCES), None)
        [what] = dice.choices(choices, (1, 3, 4, 2))
        events.append(event(what) if what else next(others))
        if what == "hand off" and dice.random() < 0.8:
            events.append(event("report a pause"))
    return events
