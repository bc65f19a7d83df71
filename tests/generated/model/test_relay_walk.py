"""The walks again, with further sides on which the relay is forced on. Their records must be those of the others."""

import pytest

from durable_queue._core.engine.loop.joining import Joining
from tests.generated.model.plans import Node, Use
from tests.generated.model.relays import story_of_relays
from tests.generated.model.stories import Event, Growth
from tests.generated.model.walk import go, tell, tell_stories

pytestmark = pytest.mark.slow


def calls(*names):
    return [Node(name=name, type="function") for name in names]


@pytest.mark.usefixtures("unfrozen_heap")
def test_a_walk_cannot_tell_a_queue_with_relays_from_one_without():
    """S36.2."""
    passes = go(walks=6, steps=20, relay=True)

    assert passes > 0


def test_calls_failures_and_crashes_meet_relays_that_are_not_stored():
    """S36.2, S36.4, S36.6."""
    relays = []

    reached = tell_stories(range(1, 11), draw=story_of_relays, relays=relays)

    assert {f"amid a relay: {what}" for what in ("return", "raise", "enqueue", "crash")} <= reached
    assert sum(len(one.passes) for one in relays) >= 50
    assert max(one.longest for one in relays) >= 5


def test_relays_keep_the_laws_of_keys():
    relays = []

    tell_stories(range(1, 5), draw=story_of_relays, keys=True, relays=relays)

    assert sum(len(one.passes) for one in relays) >= 10


def test_the_walk_finds_a_start_that_ignores_the_log(monkeypatch):
    monkeypatch.setattr("tests.helpers.relay.MemoryRelayLog.read", lambda log: [])
    events = [Event("enqueue", growth=Growth(calls("a", "b"), ("a", "b"))), Event("return"), Event("crash")]

    with pytest.raises(AssertionError, match="relay in memory"):
        tell(events, relay=True, only_memory=True)


def test_the_walk_finds_a_relay_that_passes_an_urgent_dependent(monkeypatch):
    monkeypatch.setattr(
        Joining, "type_to_follow", lambda joining, ended, outcome, ready: joining.type_of(ready)
    )
    urgent = Node(name="urgent", type="function", inputs=(Use("a"),), priority=2)
    growth = Growth([urgent, *calls("a", "b")], ("urgent", "b"))

    with pytest.raises(AssertionError, match="relay in memory"):
        tell([Event("enqueue", growth=growth), Event("return")], relay=True, only_memory=True)
