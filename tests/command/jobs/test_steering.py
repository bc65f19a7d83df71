"""Retry, cancel, hold, reschedule and purge from another process, during a run and between runs."""

import pytest

from durable_queue import TaskStatus
from durable_queue.tasks import TERMINAL_STATUSES
from tests.command.jobs.conftest import KILLED_STATUS, STOP, WAIT, step

pytestmark = pytest.mark.slow


def test_a_retry_during_the_run_is_waited_for(bench):
    begun, go = bench.channel("begun"), bench.channel("go")
    bench.write(step("a", then="require('network')"), step("b", then=WAIT))
    running = bench.start("-j1")
    begun.take()
    (bench.folder / "network").touch()
    bench.steer("retry", "a")
    go.give()

    assert (running.end().status, bench.read("starts")) == (0, ["a", "b", "a"])


def test_a_cancel_ends_a_running_job(bench):
    """It stays cancelled until it is retried."""
    begun, go = bench.channel("begun"), bench.channel("go")
    bench.write(step("a", then=WAIT, retries=3))
    running = bench.start()
    pid = begun.take()
    bench.steer("cancel", "a")
    ended = running.end()

    assert (ended.status, ended.errors, ended.lines[-1]) == (1, "", "cancelled   a: cancelled on request")
    assert not bench.is_alive(pid)
    assert bench.ran() == (1, "")
    bench.steer("retry", "a")
    go.give()
    assert bench.ran() == (0, "a")


def test_a_hold_survives_an_edit_and_is_waited_for(bench):
    bench.write(step("a", then=STOP), step("b", "a"))
    bench.start().end()
    bench.steer("hold", "b")
    bench.write(step("a", then=STOP), step("b", "a", then="pass"))
    assert bench.ran("a") == (0, "a")

    running = bench.start()
    running.wait_for("T held        b: waits for durable-queue release jobs.queue.db b")
    bench.steer("release", "b")

    assert (running.end().status, bench.read("starts")) == (0, ["a", "a", "b"])


def test_a_delayed_job_is_named_and_waited_for(bench):
    """S13.16."""
    bench.write(step("a", then=STOP), *(step(f"other{n}", "a") for n in range(25)), step("b", "a"))
    bench.start().end()
    assert bench.call("reschedule", "jobs.toml", "b", "--delay", "1h").status == 0

    running = bench.start("b")
    running.wait_for("T delayed     b: waits until ")
    assert bench.call("reschedule", "jobs.toml", "b", "--delay", "0").status == 0

    assert (running.end().status, bench.read("starts")) == (0, ["a", "a", "b"])


@pytest.mark.parametrize(("statuses", "deleted"), [({TaskStatus.COMPLETED}, 0), (TERMINAL_STATUSES, 3)])
def test_a_purge_between_runs_repeats_nothing(bench, statuses, deleted):
    """S6.4: a completed job stays as long as its failed dependent does."""
    bench.write(step("a"), step("b", "a", then="require('network')"), step("c", "a", "b"))
    bench.run()
    (bench.folder / "network").touch()
    with bench.queue() as queue:
        assert queue.purge(statuses=statuses) == deleted
        assert bench.ran() == (1, "")
        assert bench.ran("--retry") == (0, "b c")
        assert queue.purge() == (2 if deleted else 3)

    assert bench.ran() == (0, "")
    assert bench.ran("--again") == (0, "a b c")


def test_a_purged_failure_still_blocks_a_new_dependent(bench):
    bench.write(step("a", then="fail()"))
    bench.run()
    bench.steer("delete", "a")
    bench.write(step("a", then="fail()"), step("b", "a"))

    assert '"b" needs "a", which did not complete and was purged' in bench.run().refusal()
    assert bench.run("--plan").lines[-1] == "2 of 2 jobs would run with --retry, none without."


@pytest.mark.parametrize("then", ["", STOP], ids=["finished", "killed"])
def test_a_purge_during_the_run_repeats_nothing(bench, then):
    begun, go = bench.channel("begun"), bench.channel("go")
    bench.write(step("a"), step("b", then=WAIT), step("c", then=then))
    running = bench.start("-j1")
    begun.take()
    with bench.queue() as queue:
        assert queue.purge() == 1
    go.give()

    assert running.end().status == (KILLED_STATUS if then == STOP else 0)
    assert bench.ran() == (0, "c" if then == STOP else "")


def test_a_plan_knows_of_a_cancel_after_a_kill(bench):
    bench.write(step("a", then=STOP), step("b", "a"))
    bench.start().end()
    bench.steer("cancel", "a")

    assert bench.run("--plan").lines[-1] == "2 of 2 jobs would run with --retry, none without."
    assert bench.ran() == (1, "")
    assert bench.ran("--retry") == (0, "a b")
