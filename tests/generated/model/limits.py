"""Stories in which tasks have `try_for`, and their limits pass while they wait or run."""

from datetime import timedelta
from random import Random

import attrs

from tests.generated.model.changes import Call, story_of_changes
from tests.generated.model.pauses import story_of_pauses
from tests.generated.model.plans import Node
from tests.generated.model.stories import HOUR, Event, story

DELAYS = (*("raise", "wait") * 3, "postpone", "defer", "hand off", "crash", "stop", "hold", "interrupt leaf")


def story_of_limits(seed: int, length: int) -> list[Event]:
    """Return a story of another kind, with limits for most tasks and with more that keeps them from succeeding."""
    dice = Random(f"limits {seed}")

    def limited(node: Node) -> Node:
        if dice.random() < 0.3:
            return attrs.evolve(node, most=3)
        try_for = (node.delay or timedelta(0)) + dice.randint(1, 4) * HOUR
        return attrs.evolve(node, try_for=try_for, most=dice.randint(2, 5), wait=dice.randrange(4) * HOUR)

    events = []
    for event in dice.choice((story, story_of_changes, story_of_pauses))(seed, length // 2):
        growth = event.growth and event.growth._replace(nodes=list(map(limited, event.growth.nodes)))
        change = event.change
        if isinstance(change, Call):
            change = change._replace(node=limited(change.node))
        events.append(event._replace(growth=growth, change=change))
        events += [Event(what, dice.randrange(6)) for what in dice.choices(DELAYS, k=dice.randrange(3))]
    return events
