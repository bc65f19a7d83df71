"""Parking, and the review that unparks tasks."""

import attrs
import pytest

from durable_queue import TaskFailure, TaskStatus
from durable_queue._core.rules import transitions
from durable_queue._core.rules.failures import parked_failure
from durable_queue._core.rules.recovery import review
from tests.core.rules.world import EARLIER, NOW, World, new_transaction, record


def parked(name, **fields):
    """A task that was parked an hour ago or so."""
    task = record(name, **fields)
    return transitions.park(task, parked_failure(task, "no handler", at=EARLIER), EARLIER)


def test_only_what_can_run_now_is_unparked():
    """S16.4: what still cannot run is not written again at every start, and a hold by the user stays."""
    mine, theirs, held = parked("mine"), parked("theirs"), record("held", held=True)
    held_since = transitions.hold(parked("held since"), EARLIER)
    world, tx = World(mine, theirs, held, held_since), new_transaction()

    world.run(review(tx, ["mine", "theirs", "held", "held since"], lambda task: task.id != "theirs"), tx)

    assert tx.records == {"mine": attrs.evolve(record("mine"), updated_at=NOW)}


@pytest.mark.parametrize("kept", [0, 1, 2])
def test_parking_and_what_ends_it_leave_nothing_behind(kept):
    """S16.4: the last failure and the history are as before, whether or not the queue keeps one."""
    failures = tuple(
        TaskFailure(error=str(number), error_type="ValueError", failed_at=EARLIER) for number in range(3)
    )
    task = record(
        "a",
        status=TaskStatus.RETRY_SCHEDULED,
        attempts=3,
        last_failure=failures[-1],
        failures=failures[:kept],
    )
    why = parked_failure(task, "no handler", at=NOW)

    assert transitions.end_hold(transitions.park(task, why, NOW), NOW) == attrs.evolve(task, updated_at=NOW)
    held = transitions.hold(transitions.park(task, why, NOW), NOW)
    assert held == attrs.evolve(task, updated_at=NOW, held=True)
