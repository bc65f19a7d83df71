"""Stories with many ready calls that simply return, so that relays are long and everything else meets them."""

from random import Random

from tests.generated.model.plans import Node, Use
from tests.generated.model.sides import Fault
from tests.generated.model.stories import HOUR, Event, Growth, story

AMID_RELAY = {
    *("return", "raise", "hand off", "postpone", "together", "enqueue", "crash", "stop", "pause"),
    *("cancel", "force", "cancel leaf", "cancel running", "cancel group", "ask", "ask group", "delete"),
    *("hold", "hold tree", "hold group", "interrupt", "interrupt leaf", "release", "retry", "repair upwards"),
}
"""The events of a story that may meet a relay whose work is not stored.

None of them lets time pass. A purge is missing too, because it looks only for the ends that are stored.
"""


def story_of_relays(seed: int, length: int) -> list[Event]:
    """Return a story of trees in which crowds of calls arrive, and most handlers return a plain value."""
    dice, others = Random(seed), iter(story(seed, length))
    amid = sorted(AMID_RELAY - {"enqueue"})
    events = [Event("enqueue", growth=_crowd(dice))]
    while len(events) < length:
        which, fault = dice.randrange(6), Fault(dice.randint(1, 4), after_commit=dice.random() < 0.5)
        [event] = dice.choices(
            [
                Event("return", which),
                Event("return", which, way=fault),
                Event("enqueue", growth=_crowd(dice)),
                Event(dice.choice(amid), which),
                Event("crash"),
                None,
            ],
            weights=(12, 1, 2, 3, 0.3, 2),
        )
        events.append(event or next(others))
    return events


def _crowd(dice: Random) -> Growth:
    """Return calls that are ready at once. A few are unusual, and some crowds are the inputs of one more call."""

    def rarely(*values):
        return dice.choice(values) if dice.random() < odd else None

    odd = dice.choice((0, 0.05, 0.2))
    nodes = [
        Node(
            name=f"n{number}",
            type=rarely("once", "limited", "free") or "function",
            priority=rarely(1, 2),
            deduplication_key=rarely("d1", "d2"),
            deduplicate_running=dice.random() < 0.5,
            group=dice.choice((None, "g1", "g2")),
            delay=rarely(HOUR),
            expires_in=rarely(2 * HOUR),
            most=dice.randint(1, 2),
        )
        for number in range(dice.randint(3, 14))
    ]
    names = [node.name for node in nodes]
    if dice.random() < 0.6:
        return Growth(nodes, tuple(names))
    calls = [node.name for node in nodes if node.type != "free"]
    inputs = calls[: dice.choice((len(calls), len(calls), dice.randint(0, len(calls))))]
    join = Node(name="join", type="function", inputs=tuple(map(Use, inputs)), priority=dice.choice((None, 2)))
    return Growth([join, *nodes], ("join", *(name for name in names if name not in inputs)))
