"""A story is a program, and what its handlers and an operator do, in order."""

from random import Random
from typing import NamedTuple

from tests.generated.model.trees.programs import GROUPS, Program, draw_program

ON_ROOTS = ("ask", "cancel", "hold", "interrupt", "release", "retry", "retry", "fresh", "enqueue")
ON_GROUPS = ("ask group", "hold group", "interrupt group", "release group")
CHANGES = ("start now", "put off", "move up", "move down", "replace")
ON_QUEUE = ("stop", "kill", "kill while writing", "wait")


class Event(NamedTuple):
    """One step of a story. It is left out if it cannot happen, as the cancel of a root that is not stored.

    Attributes:
        what: "proceed" lets a handler end. "enqueue", "enqueue behind" and "chain" store roots. "clean up" stores a
            dependent of a root with the policy RUN. The others are in `ON_ROOTS`, `ON_GROUPS`, `ON_QUEUE`
            and `CHANGES`.
        names: the roots or the group.
        which: chooses among the running handlers, or among the tasks of a root that was enqueued several times.
        is_elsewhere: whether the call is made through a second queue.
    """

    what: str
    names: tuple[str, ...] = ()
    which: int = 0
    is_elsewhere: bool = False


NEWEST = Event("proceed", which=-1)
"""Lets the newest handler end, so that new work overtakes old work."""


class Story(NamedTuple):
    seed: int
    program: Program
    slots: int
    events: tuple[Event, ...]


def draw_story(
    seed: int, *, is_cached: bool = False, has_cleanups: bool = False, has_changes: bool = False
) -> Story:
    """Return the story of a seed. Most use only a few kinds of events, so that these meet each other often."""
    dice, program = Random(f"story {seed}"), draw_program(seed)
    if is_cached:
        program = program.with_cache(seed)
    kinds = ON_ROOTS + ON_GROUPS + ON_QUEUE
    kinds = dice.sample(kinds, dice.choice((3, 6, len(kinds))))

    def event(what: str, *names: str) -> Event:
        return Event(what, names, dice.randrange(6), dice.random() < 0.15)

    def remedy() -> list[Event]:
        what, root = dice.choice(kinds), dice.choice(program.roots)
        names = [root] if what in ON_ROOTS else [dice.choice(GROUPS)] if what in ON_GROUPS else []
        if what in {"ask", "cancel", "ask group"} and dice.random() < 0.5:
            # Starting over at once meets the handlers that have not stopped yet.
            again = event(dice.choice(("retry", "fresh", "enqueue")), root)
            return [event(what, *names), again, *[NEWEST] * dice.randint(0, 2)]
        if what in {"retry", "fresh", "enqueue"}:
            return [event(what, *names), *[NEWEST] * dice.randint(0, 2)]
        return [event(what, *names)]

    events, earlier = [], []
    left = dice.sample(program.roots, len(program.roots))
    while left:
        names = [left.pop()]
        if left and dice.random() < 0.2:
            names.append(left.pop())
            events.append(event("chain", *names))
        elif earlier and dice.random() < 0.25:
            events.append(event("enqueue behind", names[0], dice.choice(earlier)))
        else:
            events.append(event("enqueue", *names))
        earlier += names
        for _ in range(dice.choice((0, 2, 8)) if left else dice.randint(5, 25)):
            events += [event("proceed")] if dice.random() < 0.55 else remedy()
    slots = dice.choice((1, 2, 4, 8))
    for root in program.roots if has_cleanups else ():
        stored = next(place for place, one in enumerate(events, 1) if root in one.names)
        events.insert(stored + dice.choice((0, 0, 5)), event("clean up", root))
    for _ in range(dice.randint(3, 10) if has_changes else 0):
        root = dice.choice(program.roots)
        stored = next(place for place, one in enumerate(events, 1) if root in one.names)
        place = dice.choice((stored, dice.randint(stored, len(events))))
        events.insert(place, event(dice.choice(CHANGES), root))
    return Story(seed, program, slots, tuple(events))
