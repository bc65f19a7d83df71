"""One transaction of the worker, decided over what the transaction itself has changed."""

from datetime import timedelta

import attrs
import pytest

from durable_queue import RetryPolicy, TaskFailure, TaskStarted, TaskStatus
from durable_queue._core.engine.events.subscribers import events_of
from durable_queue._core.rules.claims import claim_next
from durable_queue._core.rules.concluding import conclude
from durable_queue._core.rules.dependencies import evaluate_waiting, settle
from durable_queue._core.rules.expiry import end_expired
from durable_queue._core.rules.ready_cache import ReadyCache
from durable_queue._core.rules.recovery import review
from durable_queue._core.storage.boundary import StorageBoundary
from durable_queue.outcomes import Completed, Failed
from tests.core.rules.world import EARLIER, NOW, RUN, World, new_transaction, record

RUNNING = TaskStatus.RUNNING
A = record("a", status=RUNNING, attempts=1)


def ended(task, outcome=None):
    return task, outcome or Completed()


def failed():
    return Failed(failure=TaskFailure(error="no", error_type="ValueError", failed_at=NOW, attempt=1))


def decide(world, tx, *ends, slots=10, expire=False, inserted=(), without=()):
    """Apply the rules in the worker's order, and return the claimed ids."""

    async def rules():
        records = [conclude(tx, task, outcome, at=NOW) for task, outcome in ends]
        records += await review(tx, inserted, lambda task: True)
        if expire:
            records += [end_expired(tx, task) for task in await tx.expired(100)]
        await settle(tx, [task for task in records if task.status.is_terminal], alone=True)
        return await claim_next(
            tx, slots, ReadyCache(StorageBoundary(world)), reason_to_park=lambda task: None, without=without
        )

    return [task.id for task in world.run(rules(), tx)]


def test_a_step_claims_what_it_has_just_made_ready():
    """S3.6: claims see the transaction's own changes: an unblocked dependent starts in the same write."""
    world, tx = World(A, record("b", "a"), record("c", "b")), new_transaction()
    assert decide(world, tx, ended(A)) == ["b"]
    assert tx.records["b"] == attrs.evolve(world.stored["b"], status=RUNNING, attempts=1, updated_at=NOW)
    assert set(tx.records) == {"a", "b"}


def test_what_the_step_made_ready_takes_its_place_in_the_order():
    """S3.6, S3.1: the best of the storage's heads and of the transaction's own come first, by priority, then age."""
    world = World(
        A,
        record("low", priority=-1, created_at=EARLIER - timedelta(1)),
        record("middle", sequence=1),
        record("b", "a", sequence=2),
        record("high", "a", priority=5, sequence=9),
    )
    tx = new_transaction()
    assert decide(world, tx, ended(A), slots=3) == ["high", "middle", "b"]
    starts = [event.task_id for event in events_of(tx) if isinstance(event, TaskStarted)]
    assert starts == ["high", "middle", "b"]


def test_an_attempt_that_ends_and_is_due_again_at_once_is_a_candidate_like_any_other():
    """S3.6: a retry with no wait is claimed again in the transaction that has written its failure, in one record."""
    policy = RetryPolicy.fixed(max_attempts=2, delay=timedelta(0))
    a = record("a", status=RUNNING, attempts=1, retry_policy=policy)
    world, tx = World(a), new_transaction()
    assert decide(world, tx, ended(a, failed())) == ["a"]
    again = tx.records["a"]
    assert (again.status, again.attempts) == (RUNNING, 2)


def test_two_parents_that_finish_in_one_step_release_their_join_once():
    """S4.6: the storage still takes both for active; the join is released and claimed once."""
    parents = [record(name, status=RUNNING, attempts=1) for name in "ab"]
    world, tx = World(*parents, record("join", "a", "b")), new_transaction()
    assert decide(world, tx, *map(ended, parents)) == ["join"]
    assert [event.task_id for event in events_of(tx)] == ["a", "b", "join"]


def test_a_dependency_that_ended_earlier_in_the_step_counts_for_a_join():
    """S4.3, S7.14: what the transaction has ended counts, though the storage takes it for active."""
    world = World(
        A,
        record("gone", status=TaskStatus.FAILED),
        record("foreign", "gone"),
        record("d", "a", "foreign", on_dependency_failure=RUN),
    )
    tx = new_transaction()
    assert decide(world, tx, ended(A), inserted=["foreign"]) == ["d"]


def test_one_that_expires_in_the_step_counts_for_the_join_of_another_that_completes():
    """S8.1, S4.3: an expiry and a completion of one transaction settle their common dependent together."""
    late = record("late", expires_at=EARLIER)
    world = World(A, late, record("d", "a", "late", on_dependency_failure=RUN))
    tx = new_transaction()
    assert decide(world, tx, ended(A), expire=True) == ["d"]
    assert tx.records["late"].status is TaskStatus.CANCELLED


def test_a_head_past_its_expiry_is_cancelled_with_its_dependents_and_the_next_one_starts():
    """S8.2: where the storage does not answer for expiry it is noticed at the claim, which then looks further."""
    world = World(record("late", expires_at=EARLIER, priority=1), record("d", "late"), record("next"))
    tx = new_transaction()
    assert decide(world, tx, slots=1) == ["next"]
    world.write(tx)
    assert world.statuses() == {"late": "cancelled", "d": "cancelled", "next": "running"}


def test_a_waiting_task_past_its_expiry_is_cancelled_when_it_is_judged():
    """S8.2: a evaluated task that has expired is cancelled as expired, whatever the verdict would be."""
    world = World(record("done", status=TaskStatus.COMPLETED), record("d", "done", expires_at=NOW))
    tx = new_transaction()
    (gone,) = world.run(evaluate_waiting(tx, [world.stored["d"]]), tx)
    assert gone.last_failure.error_type == "TaskExpiredError"


def test_no_slot_no_claim_and_excluded_tasks_are_passed_over():
    """S3.2: claims never exceed the free slots."""
    world = World(record("a"), record("b", sequence=1), record("c", sequence=2))
    assert decide(world, new_transaction(), slots=0) == []
    assert decide(world, new_transaction(), slots=2) == ["a", "b"]
    assert decide(world, new_transaction(), slots=2, without={"a"}) == ["b", "c"]


@pytest.mark.medium
def test_a_long_cascade_has_checkpoints():
    """S4.9: a cascade of thousands gives the loop a turn again and again, deep or wide."""
    wide = World(A, *(record(f"d{n}", "a") for n in range(1000)))
    decide(wide, new_transaction(), ended(A, failed()), slots=0)
    assert wide.checkpoints >= 1000 / 64
    deep = World(A, record("d0", "a"), *(record(f"d{n}", f"d{n - 1}") for n in range(1, 1000)))
    decide(deep, new_transaction(), ended(A, failed()), slots=0)
    assert deep.checkpoints >= 1000


def test_wide_joins_have_checkpoints_by_their_dependencies():
    """S4.9: few joins of very many dependencies are as much work as many dependents, and let the loop in as often."""
    parents = [record(f"p{n}", status=TaskStatus.COMPLETED) for n in range(499)]
    joins = [record(f"j{n}", "a", *(parent.id for parent in parents)) for n in range(20)]
    world = World(A, *parents, *joins)
    assert len(decide(world, new_transaction(), ended(A), slots=100)) == 20
    assert world.checkpoints >= 20 * 500 / 1000
