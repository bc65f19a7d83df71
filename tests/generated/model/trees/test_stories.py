"""A few stories of trees; ``make torture ONLY=trees`` tells many more."""

import pytest

from durable_queue import DurableQueue
from tests.generated.model.databases import sqlite_file
from tests.generated.model.trees.programs import Node, Program, Use
from tests.generated.model.trees.shortening import shorten
from tests.generated.model.trees.stories import Event, Story, draw_story
from tests.generated.model.trees.telling import tell
from tests.generated.plain_calls.runs import memory

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("database", "seeds"), [(memory, range(10, 45)), (sqlite_file, range(45, 53))], ids=["memory", "sqlite"]
)
def test_trees_give_what_their_plain_calls_give(database, seeds):
    """S2.10, S14.7, S22.9, S22.10, S23.6, S23.7: whatever is held, cancelled, retried or killed on the way."""
    for seed in seeds:
        outcome = tell(draw_story(seed), database)
        assert not outcome.broken, str(outcome)


def test_trees_with_cached_calls_give_what_their_plain_calls_give():
    """S29.1, S29.21: a hit waits for holds and turns as a handler does, and no cancelled tree has one."""
    outcomes = [tell(draw_story(seed, is_cached=True), memory) for seed in range(60, 75)]

    assert [str(outcome) for outcome in outcomes if outcome.broken] == []
    with_hits = [outcome.story.program for outcome in outcomes if "is a hit" in str(outcome)]
    assert {program.has_cache_by for program in with_hits} == {False, True}


def test_no_cleanup_starts_while_its_job_works():
    """S4.10."""
    outcomes = [tell(draw_story(seed, has_cleanups=True), memory) for seed in range(80, 92)]

    assert [str(outcome) for outcome in outcomes if outcome.broken] == []
    assert any("the cleanup of" in str(outcome) for outcome in outcomes)


def test_trees_that_are_moved_or_replaced_give_what_their_plain_calls_give():
    """S2.16, S6.12, S6.13: and no call starts before the time that it was moved to."""
    outcomes = [tell(draw_story(seed, has_changes=True), memory) for seed in range(126, 136)]

    assert [str(outcome) for outcome in outcomes if outcome.broken] == []
    lines = [line for outcome in outcomes for line in outcome.lines if " -> " in line]
    for call in ("delay=0", "delay=120", "priority=", "replace=True"):
        assert any(call in line and ("reschedule" in line or "replace" in line) for line in lines), call


@pytest.mark.parametrize("seed", [8, 410], ids=["failure", "default"])
def test_a_task_can_take_the_keyed_input_of_a_task_that_waits_for_it(seed):
    """S23.14: a shared input waits only for the turn of its first user."""
    outcome = tell(draw_story(seed), memory)
    assert not outcome.broken, str(outcome)


@pytest.mark.parametrize(
    "seed", [5139, 930666, 5963], ids=["in two trees", "one stays blocked", "in one tree"]
)
def test_a_retry_copes_with_two_failed_tasks_of_one_deduplication_key(seed):
    """S23.6: the root completes, and the two never work at once."""
    outcome = tell(draw_story(seed), memory)
    assert not outcome.broken, str(outcome)


def test_a_release_reaches_what_a_child_has_spawned_before_a_fresh_retry_dropped_it():
    """S14.7: the spawn has got its hold from the root."""
    outcome = tell(draw_story(3959), memory)
    assert not outcome.broken, str(outcome)


def test_the_children_of_a_successor_wait_when_a_shared_cause_reopens_both_parents():
    """S23.6."""
    outcome = tell(draw_story(720109, has_cleanups=True, has_changes=True), memory)
    assert not outcome.broken, str(outcome)


def test_a_seed_tells_the_same_story_every_time():
    assert tell(draw_story(1), memory) == tell(draw_story(1), memory)


def test_a_cancel_that_does_nothing_is_found_and_its_story_is_shortened(monkeypatch):
    async def cancel(self, task_id):
        return True

    monkeypatch.setattr(DurableQueue, "cancel", cancel)
    nodes = {"root": Node(inputs=(Use("a"), Use("b"))), "a": Node(), "b": Node()}
    events = (Event("enqueue", ("root",)), Event("stop"), Event("cancel", ("root",)))
    outcome = tell(Story(0, Program(nodes, ("root",)), 1, events), memory)

    [law] = outcome.broken
    short = shorten(outcome, law, memory)
    assert [event.what for event in short.story.events] == ["enqueue", "cancel"]
    assert "WRONG: a call starts after the cancel of its root: root of root" in str(short)
