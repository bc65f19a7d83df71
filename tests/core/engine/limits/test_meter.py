"""The judgement on the number of slots (S14.9)."""

import pytest

from durable_queue import AdaptiveConcurrency, ConcurrencyReason, SystemLoad
from durable_queue._core.engine.loop.tuner import Observed, Pace, adapt, has_enough_data

BOUNDS = AdaptiveConcurrency(2, 40)


def ended(seconds, count, *, failures=0, was_full=True):
    """What was observed when so many attempts took so long."""
    return Observed(durations=[("a", seconds)] * count, failures=failures, was_full=was_full)


def test_the_number_doubles_and_after_a_step_back_grows_by_its_root():
    """S14.9: as long as the slots are all taken and the tasks take no longer than before."""
    pace = Pace(slots=2)
    seen = []
    for seconds in (1, 1, 1, 1, 2, 1, 1, 1):
        pace, reason = adapt(pace, ended(seconds, 8), BOUNDS)
        seen.append((pace.slots, reason and reason.value))

    assert seen == [
        (4, "full"),
        (8, "full"),
        (16, "full"),
        (32, "full"),
        (24, "slower"),
        (28, "full"),
        (33, "full"),
        (38, "full"),
    ]


def test_the_bounds_hold():
    """S14.9: never above max nor below min, and no decision is told where nothing changes."""
    pace, reason = adapt(Pace(slots=30), ended(1, 8), BOUNDS)
    assert (pace.slots, reason) == (40, ConcurrencyReason.FULL)
    assert adapt(pace, ended(1, 8), BOUNDS)[1] is None
    pace, reason = adapt(Pace(slots=2), ended(1, 8, failures=8), BOUNDS)
    assert (pace.slots, reason) == (2, None)


def test_free_slots_are_no_reason_for_more():
    """S14.9: a queue with little to do stays as it is."""
    pace, reason = adapt(Pace(slots=4), ended(1, 8, was_full=False), BOUNDS)

    assert (pace.slots, reason) == (4, None)


def test_most_attempts_have_to_fail_for_fewer_slots():
    """S14.9: half of them is not enough."""
    assert adapt(Pace(slots=8), ended(1, 8, failures=4, was_full=False), BOUNDS)[1] is None
    pace, reason = adapt(Pace(slots=8), ended(1, 8, failures=5), BOUNDS)

    assert (pace.slots, reason) == (6, ConcurrencyReason.FAILURES)


@pytest.mark.parametrize(
    ("load", "reason"),
    [
        (SystemLoad(cpu=0.9, memory=0.1), ConcurrencyReason.CPU),
        (SystemLoad(cpu=0.1, memory=0.5), ConcurrencyReason.MEMORY),
        (SystemLoad(cpu=0.89, memory=0.49), None),
    ],
)
def test_a_ceiling_takes_slots_away_without_waiting_for_tasks(load, reason):
    """S14.9: the load is judged each time, durations once an attempt for each slot has ended."""
    bounds = AdaptiveConcurrency(2, 40, max_cpu=0.9, max_memory=0.5, load=lambda: load)
    observed = Observed(durations=[], failures=0, was_full=True, load=load)

    assert has_enough_data(Pace(slots=8), observed, bounds) is (reason is not None)
    assert adapt(Pace(slots=8), observed, bounds)[1] is reason


def test_types_are_compared_with_themselves():
    """S14.9: more long tasks than before are not a sign of crowding."""
    pace = Pace(slots=8, usual={"short": 0.1, "long": 10})
    observed = Observed(durations=[("short", 0.1), *[("long", 10.0)] * 7], failures=0, was_full=False)

    assert adapt(pace, observed, BOUNDS)[1] is None


def test_tasks_that_have_become_longer_for_good_are_usual_after_a_while():
    """S14.9: otherwise the queue would shrink to its minimum and stay there."""
    pace = Pace(slots=40, usual={"a": 1.0})
    for _ in range(20):
        pace, _ = adapt(pace, ended(2, 40, was_full=False), BOUNDS)

    assert adapt(pace, ended(2, 40), BOUNDS)[1] is ConcurrencyReason.FULL


def test_the_bounds_are_checked_at_the_door():
    """S14.9: with the name of what is wrong."""
    for arguments in ((0, 4), (5, 4)):
        with pytest.raises(ValueError, match="min must be at least 1"):
            AdaptiveConcurrency(*arguments)
    with pytest.raises(TypeError, match="must be ints"):
        AdaptiveConcurrency(1, 4.0)
    with pytest.raises(ValueError, match="max_cpu must be above 0"):
        AdaptiveConcurrency(max_cpu=90)


def test_the_load_is_read_from_the_machine():
    """S14.9: by psutil, unless the application brings a function of its own."""
    bounds = AdaptiveConcurrency(max_cpu=0.9)
    assert bounds.load is not None
    load = bounds.load()

    assert 0 <= load.cpu <= 1
    assert 0 < load.memory < 1
