"""What the commands say about tasks with `in_order`."""

import pytest

from tests.command.operate.support import states, store, task

pytestmark = [pytest.mark.medium, pytest.mark.usefixtures("folder")]


def store_line(**statuses):
    store(*(task(name, status, group="g", in_order=True) for name, status in statuses.items()))


def test_a_retry_of_many_keeps_the_order(cli):
    """S32.5."""
    store_line(old="failed", done="completed", one="failed", two="failed")

    said = cli("retry q.db --failed")

    assert (said.status, said.err) == (0, "")
    assert said.out.startswith("skipping 1 outdated task")
    assert states() == {"old": "failed", "done": "completed", "one": "pending", "two": "waiting"}


def test_why_advises_no_retry_of_a_task_that_was_passed(cli):
    """S32.5."""
    store_line(old="failed", done="completed")

    said = " ".join(cli("why q.db old").out.split())

    assert "outdated, because done comes later in the order" in said
    assert said.endswith("have the program enqueue a new task.")
    assert "in_order" in cli("retry q.db old").err
    assert cli("why q.db").status == 0


def test_why_names_the_first_task_and_its_hold(cli):
    """S32.8."""
    store_line(one="waiting", two="waiting", three="waiting")
    assert "its group: one, which is ready" in " ".join(cli("why q.db three").out.split())

    cli("hold q.db one")

    assert cli("why q.db three").advice == "release q.db one"


def test_why_says_if_a_retry_would_outdate_an_earlier_failure(cli):
    """S32.8."""
    store_line(old="failed", done="completed", one="failed", two="failed", three="failed")

    said = cli("why q.db three")

    assert "outdate the earlier failed tasks of its group, beginning with one." in " ".join(said.out.split())
    assert said.advice == "retry q.db one"
    assert "earlier" not in cli("why q.db one").out


@pytest.mark.parametrize("count", [2, 9])
def test_the_last_line_of_why_outdates_no_failure(cli, count):
    """S32.8: a retry of only the later type would."""
    renames = [(f"rename{number}", "rename") for number in range(count)]
    store(
        task("other", "failed", type="charge"),
        *(
            task(name, "failed", type=kind, group="g", in_order=True)
            for name, kind in [("create", "create"), *renames]
        ),
    )

    assert cli(cli("why q.db").advice).status == 0

    assert (states()["create"], states()["other"]) == ("pending", "failed")


def test_named_tasks_are_retried_in_their_order(cli):
    """S32.5."""
    store_line(one="failed", two="failed")

    assert cli("retry q.db two one").status == 0
    assert states() == {"one": "pending", "two": "waiting"}


def test_check_notices_that_no_consumer_takes_the_first_task(cli):
    """S32.8."""
    store_line(one="waiting", two="waiting")

    assert "oldest ready task waits" in cli("check q.db --max-age 1s").out
    assert "needs its turn" in cli("list q.db").out


@pytest.mark.parametrize(("reference", "status"), [(None, 1), ("job 7", 0)])
def test_check_notices_that_the_consumer_has_died_at_the_front(cli, reference, status):
    """S32.8: work that was handed off goes on without it."""
    store(
        task("one", "running", group="g", in_order=True, reached_front=True, hand_off_reference=reference),
        task("two", "waiting", group="g", in_order=True, needs=["one"], behind=frozenset({"id-one"})),
    )

    assert cli("check q.db --max-age 1s").status == status


def test_a_retry_of_one_type_outdates_no_failure_of_another(cli):
    """S32.5."""
    kinds = {"one": "rename", "two": "move", "three": "rename", "four": "rename"}
    store(*(task(name, "failed", type=kind, group="g", in_order=True) for name, kind in kinds.items()))

    said = cli("retry q.db --failed --type rename")

    assert (said.status, "would outdate an earlier failed task" in " ".join(said.err.split())) == (1, True)
    assert states() == {"one": "pending", "two": "failed", "three": "failed", "four": "failed"}


def store_stop(*, is_passed=False, **of_bad):
    strict = {"group": "g", "in_order": True, "is_strict": True}
    behind = {"needs": ["bad"], "behind": frozenset({"id-bad"}), "tolerated": frozenset({"id-bad"})}
    bad = task("bad", "failed", **strict, **of_bad)
    between = [task("done", "completed", group="g", in_order=True)] if is_passed else []
    store(bad, *between, task("next", "waiting", **strict, **behind))


@pytest.mark.parametrize("asked", ["", "bad", "next"])
def test_why_names_the_failure_that_stops_a_group_and_the_ways_out(cli, asked):
    """S32.13."""
    store_stop()

    said = cli(f"why q.db {asked}")

    assert (said.status, said.advice) == (1, "retry q.db bad")
    assert "is retried with success, cancelled or deleted" in " ".join(said.out.split())
    assert "tolerated" not in said.out
    assert "bad, which has failed" in cli("list q.db").out


@pytest.mark.parametrize("asked", ["", "bad", "next"])
def test_why_advises_the_cancel_of_a_stop_that_was_passed(cli, asked):
    """S32.13."""
    store_stop(is_passed=True)

    said = cli(f"why q.db {asked}")

    assert (said.status, said.advice) == (1, "cancel q.db bad")


@pytest.mark.parametrize("asked", ["", "bad", "next"])
def test_why_advises_the_cancel_of_a_stop_whose_dependency_is_deleted(cli, asked):
    """S32.13."""
    store_stop(needs=["gone"], attempts=0)

    said = cli(f"why q.db {asked}")

    assert (said.status, said.advice) == (1, "cancel q.db bad")


@pytest.mark.parametrize(
    ("command", "after"),
    [
        ("cancel q.db bad", {"bad": "cancelled", "next": "pending"}),
        ("cancel q.db --group=g", {"bad": "cancelled", "next": "cancelled"}),
        ("retry q.db bad", {"bad": "pending", "next": "waiting"}),
        ("purge q.db --status failed --older-than 0s", {"bad": "failed", "next": "waiting"}),
    ],
)
def test_the_commands_end_a_stop_and_a_purge_does_not(cli, command, after):
    """S32.11, S32.12."""
    store_stop()

    said = cli(command)

    assert (said.status, said.err, states()) == (0, "", after)
