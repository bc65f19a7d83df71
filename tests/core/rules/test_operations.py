"""Retry by hand as a decision: what comes back, by edges, and what is refused without a trace."""

from itertools import pairwise

import pytest

from durable_queue import RetryPolicy, TaskFailure, TaskStateError, TaskStatus
from durable_queue._core.rules import reopening
from tests.core.rules.world import EARLIER, FAIL, NOW, RUN, World, new_transaction, record, stranded

pytestmark = pytest.mark.medium

COMPLETED, FAILED, CANCELLED = TaskStatus.COMPLETED, TaskStatus.FAILED, TaskStatus.CANCELLED


def failed(task_id, *depends_on, **fields):
    """Make a task that failed by itself."""
    failure = TaskFailure(error="no", error_type="ValueError", failed_at=EARLIER, attempt=1)
    return record(task_id, *depends_on, status=FAILED, attempts=1, last_failure=failure, **fields)


def cascaded(task_id, *depends_on, cause, **fields):
    """Make a task that its policy ended because of a dependency."""
    failure = TaskFailure(
        error="x", error_type="DependencyFailedError", failed_at=EARLIER, attempt=0, cause_task_id=cause
    )
    status = FAILED if fields.get("on_dependency_failure") is FAIL else CANCELLED
    return record(task_id, *depends_on, status=status, last_failure=failure, **fields)


def retry(world, task_id, *, dependents=True):
    """Decide and store; return the ids in the order of the write, which must be safe wherever it stops."""
    tx = new_transaction()
    assert world.run(reopening.retry(tx, task_id, retry_policy=None, dependents=dependents), tx) == task_id
    written = []
    for change in tx.changes():
        world.write_one(change)
        assert not list(stranded(world.stored))
        written.append(change.task.id)
    return written


def refused(world, task_id, *, dependents=True):
    """Return why a retry is refused; the stored records are as they were."""
    tx, before = new_transaction(), dict(world.stored)
    with pytest.raises(TaskStateError) as caught:
        world.run(reopening.retry(tx, task_id, retry_policy=None, dependents=dependents), tx)
    assert world.stored == before
    return str(caught.value)


@pytest.mark.parametrize("status", TaskStatus)
def test_only_failed_and_cancelled_tasks_are_reopened(status):
    """S6.3: a scheduled retry becomes due, and every other status is refused and named."""
    world = World(record("t", status=status, attempts=1))
    if status in (FAILED, CANCELLED):
        retry(world, "t")
        assert (world.stored["t"].status, world.stored["t"].attempts) == (TaskStatus.PENDING, 0)
    elif status is TaskStatus.RETRY_SCHEDULED:
        retry(world, "t")
        now = world.stored["t"]
        assert (now.status, now.attempts, now.next_attempt_at) == (status, 1, NOW)
    else:
        assert f"is {status.value}" in refused(world, "t")


def test_it_waits_while_a_dependency_is_active_and_is_refused_while_one_has_not_completed():
    """S6.3, S4.1: evaluated again at retry; the message names the dependency and its status."""
    active = [status for status in TaskStatus if not status.is_terminal]
    for status in active:
        world = World(record("z"), record("a", "z", status=status), failed("t", "a"))
        retry(world, "t")
        assert world.statuses()["t"] == "waiting"
    for status in (FAILED, CANCELLED):
        text = refused(World(record("a", status=status), failed("t", "a")), "t")
        assert f"'a' is {status.value}" in text
    world = World(record("a", status=FAILED), failed("t", "a", on_dependency_failure=RUN))
    retry(world, "t")
    assert world.statuses()["t"] == "pending"


def test_dependents_come_back_at_any_depth_and_only_those_that_fell():
    """S6.3, S6.8: not one that the user cancelled, nor what fell behind that, nor what failed by itself."""
    by_user = TaskFailure(error="x", error_type="TaskCancelledError", failed_at=EARLIER, attempt=0)
    world = World(
        failed("p"),
        cascaded("c", "p", cause="p"),
        cascaded("g", "c", cause="p", on_dependency_failure=FAIL),
        record("x", "p", status=CANCELLED, last_failure=by_user),
        cascaded("behind x", "x", cause="x"),
        failed("ran", "p", on_dependency_failure=RUN),
        cascaded("behind ran", "ran", cause="ran"),
        record("done", "p", status=COMPLETED, on_dependency_failure=RUN),
    )
    assert set(retry(world, "p")) == {"p", "c", "g"}
    assert world.statuses() == {
        "p": "pending",
        "c": "waiting",
        "g": "waiting",
        "x": "cancelled",
        "behind x": "cancelled",
        "ran": "failed",
        "behind ran": "cancelled",
        "done": "completed",
    }


def test_the_task_is_written_before_what_waits_for_it_again():
    """S4.7: a crash in the middle leaves no task waiting on one that has ended."""
    world = World(
        failed("p"),
        cascaded("d", "p", "c", cause="p"),
        cascaded("c", "b", cause="p"),
        cascaded("b", "p", cause="p"),
    )
    assert retry(world, "p") == ["p", "b", "c", "d"]


def test_a_join_comes_back_with_the_last_of_its_branches_by_edges():
    """S6.8: not while another dependency still blocks it; whose fault its end was does not matter."""
    world = World(
        failed("a"), failed("b"), cascaded("join", "a", "b", cause="a"), cascaded("end", "join", cause="a")
    )
    assert retry(world, "a") == ["a"]
    assert retry(world, "b") == ["b", "join", "end"]
    assert world.statuses() == {"a": "pending", "b": "pending", "join": "waiting", "end": "waiting"}


def test_a_diamond_comes_back_whole():
    """S6.8, S4.6: the join is looked at once more when its second branch is back, and reopened once."""
    world = World(
        failed("a"),
        cascaded("b", "a", cause="a"),
        cascaded("c", "a", cause="a"),
        cascaded("d", "b", "c", cause="a"),
        cascaded("e", "d", cause="a"),
    )
    assert sorted(retry(world, "a")) == ["a", "b", "c", "d", "e"]


def test_a_new_policy_is_for_the_task_and_not_for_its_dependents():
    """S6.3: `retry_policy` replaces that of the task asked for."""
    fixed = RetryPolicy.fixed(max_attempts=4, delay=NOW - EARLIER)
    world, tx = World(failed("p"), cascaded("c", "p", cause="p")), new_transaction()
    world.run(reopening.retry(tx, "p", retry_policy=fixed, dependents=True), tx)
    world.write(tx)
    assert [world.stored[name].retry_policy for name in "pc"] == [fixed, RetryPolicy.none()]


def test_a_wide_or_deep_reopening_has_checkpoints():
    """S4.9: the loop has turns while thousands come back."""
    wide = World(failed("p"), *(cascaded(f"c{n}", "p", cause="p") for n in range(500)))
    retry(wide, "p")
    assert wide.longest_run <= 64
    names = ["p", *(f"c{n}" for n in range(100))]
    deep = World(failed("p"), *(cascaded(name, before, cause="p") for before, name in pairwise(names)))
    retry(deep, "p")
    assert deep.checkpoints >= 100


@pytest.mark.parametrize(
    "shape", ["beside each other", "beside each other, and one more", "one behind the other"]
)
def test_a_join_of_many_branches_is_judged_when_it_is_met_and_when_all_are_back(shape):
    """S6.8, S4.9: what is asked for grows with the edges, not with the edges of the join times its branches."""
    many = 300
    branches = [f"b{n}" for n in range(many)]
    before = ["p", *branches] if shape == "one behind the other" else ["p"] * many
    is_blocked = shape == "beside each other, and one more"
    world = World(
        failed("p"),
        failed("q"),
        *(cascaded(name, dependency, cause="p") for dependency, name in zip(before, branches, strict=False)),
        cascaded("join", *branches, *(["q"] if is_blocked else []), cause="p"),
    )
    tx = new_transaction()
    world.run(reopening.retry(tx, "p", retry_policy=None, dependents=True), tx)
    world.write(tx)

    assert world.statuses()["join"] == ("cancelled" if is_blocked else "waiting")
    assert all(world.statuses()[name] == "waiting" for name in branches)
    # Each branch, the join and its other dependency once.
    assert world.reads.total() <= many + 2
    assert world.dependent_queries <= (many + 2 if shape == "one behind the other" else many // 64 + 3)
    assert world.longest_run <= 64


@pytest.mark.parametrize(("joins", "width"), [(1, 3500), (20, 500)])
def test_wide_joins_are_judged_in_slices(joins, width):
    """S4.9: the loop has turns while tasks with thousands of dependencies are evaluated."""
    others = [f"o{n}" for n in range(width)]
    names = [f"join{n}" for n in range(joins)]
    world, tx = (
        World(failed("p"), *(cascaded(name, "p", *others, cause="p") for name in names)),
        new_transaction(),
    )
    world.stored.update({name: record(name, status=COMPLETED, attempts=1) for name in others})
    world.run(reopening.retry(tx, "p", retry_policy=None, dependents=True), tx)
    world.write(tx)

    assert all(world.statuses()[name] == "waiting" for name in names)
    assert {world.reads[name] for name in others} == {joins}
    # One for the answer to each question for dependents, and one for every thousand edges.
    assert world.checkpoints >= 2 + joins * width // 1000


def test_what_an_expired_holder_takes_with_it_does_not_let_a_join_come_back():
    """S6.8, S8.3: a branch that has come back and is ended in the same transaction blocks the join again."""
    world = World(
        failed("p"),
        record("h", status=TaskStatus.PENDING, deduplication_key="k", expires_at=EARLIER),
        cascaded("join", "p", "b", "c", cause="p"),
        cascaded("b", "p", "h", cause="p", sequence=1),
        cascaded("c", "p", cause="p", deduplication_key="k", sequence=2),
    )
    retry(world, "p")
    assert world.statuses() == {
        "p": "pending",
        "h": "cancelled",
        "b": "cancelled",
        "c": "waiting",
        "join": "cancelled",
    }
