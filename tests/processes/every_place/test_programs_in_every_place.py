"""A program from `context.popen` ends with its task, wherever the handler runs."""

import psutil
import pytest

from tests.core.engine.common import assert_task
from tests.helpers.platforms import FOR_INTERPRETER, INTERPRETER, IS_WINDOWS, IS_WINE, needs_signals
from tests.helpers.tool_folder import ToolFolder
from tests.helpers.waiting import until
from tests.processes.every_place import cases, programs
from tests.processes.every_place.conftest import only_in

pytestmark = pytest.mark.medium
on_this_machine = only_in("coroutine", "thread", "process")


@pytest.fixture(autouse=True)
def pool_without_launcher(monkeypatch):
    """Wine 8 can crash as a whole when it kills a job in which a launcher and `popen` have each made a job."""
    if IS_WINE:
        monkeypatch.setattr("multiprocessing.spawn.get_executable", lambda: INTERPRETER)
        for name, value in FOR_INTERPRETER.items():
            monkeypatch.setenv(name, value)


@pytest.fixture
def tool(tmp_path):
    return ToolFolder(tmp_path)


def enqueue(place, tool, *arguments, function=programs.convert, registered=None, **keywords):
    if place.name == "coroutine":
        function = getattr(programs, f"{function.__name__}_async")
    place.queue.register(function, run_in=place.run_in, replace=True, **registered or {})
    return place.queue.enqueue(function.bind(tool.path, *arguments, **keywords), group="test")


def begin(place, tool, *arguments, **keywords):
    task_id = enqueue(place, tool, *arguments, **keywords)
    until(lambda: place.queue.progress_of(task_id))
    return task_id


def test_the_block_waits_for_the_program_and_then_ends_its_descendants(place, tool):
    """S34.1."""
    task_id = begin(place, tool, "parent")
    assert len(tool.running()) == 2

    tool.go()

    assert_task(place.wait(task_id), "completed", result=0)
    assert tool.running() == []


def test_a_status_other_than_0_fails_the_attempt_unless_check_is_false(place, tool):
    """S34.1."""
    tool.go(3)

    assert_task(place.wait(enqueue(place, tool)), "failed", error_type="CalledProcessError")
    assert_task(place.wait(enqueue(place, tool, check=False)), "completed", result=3)


def test_the_stored_failure_has_the_message_of_the_program(place, tool):
    """S34.1."""
    failure = place.wait(enqueue(place, tool, function=programs.complain)).last_failure

    assert (failure.error_type, failure.error.splitlines()[1:]) == ("CalledProcessError", ["no codec"])


@pytest.mark.parametrize(("manner", "catches"), [("parent", False), ("deaf", False), ("polite", True)])
def test_a_cancel_ends_the_program_and_the_task_does_not_complete(place, tool, manner, catches):
    """S34.2: not even if the program exits with 0, and the function catches the error and returns a value."""
    task_id = begin(place, tool, manner, catches=catches)

    place.queue.cancel(task_id, force=False)

    assert_task(place.wait(task_id), "cancelled")
    if place.name == "dask":
        # A task on a cluster is cancelled before its call hears of that.
        until(lambda: not tool.running())
    assert tool.running() == []


@needs_signals
@on_this_machine
def test_a_task_that_is_cancelled_by_force_runs_until_its_program_is_gone(place, tool):
    """S34.2."""
    task_id = begin(place, tool, "slow")

    place.queue.cancel(task_id, force=True)

    tool.wait_for("asked")
    assert place.run(cases.give, "other work goes on").result == "other work goes on"
    assert_task(place.queue.get_task(task_id), "running")
    tool.release()
    assert_task(place.wait(task_id), "cancelled")
    assert tool.journal() == ["began", "asked", "ended"]


def test_a_timeout_ends_the_program_and_fails_the_attempt(place, tool):
    """S34.2."""
    task_id = enqueue(place, tool, registered={"timeout": 0.3})

    assert_task(place.wait(task_id), "failed", error_type="TaskTimeoutError")
    if place.name == "dask":
        until(lambda: not tool.running())
    assert tool.running() == []


@on_this_machine
def test_a_hold_requeues_the_task_and_the_release_starts_the_program_again(place, tool):
    """S34.2."""
    task_id = begin(place, tool)

    place.queue.hold(task_id, interrupt=True)

    task = until(lambda: place.queue.get_task(task_id), lambda task: task.status != "running")
    assert_task(task, "pending", attempts=0, last_failure=None)
    assert tool.running() == []
    tool.go()
    place.queue.release(task_id)
    assert_task(place.wait(task_id), "completed", attempts=1)


@on_this_machine
def test_a_stop_requeues_the_task(place, tool, caplog):
    """S34.2."""
    task_id = begin(place, tool, "parent")

    assert place.queue.stop(grace=0) == [task_id]

    assert_task(place.queue.get_task(task_id), "pending", attempts=0, interruptions=0)
    assert (tool.running(), caplog.text) == ([], "")


@needs_signals
@pytest.mark.slow
@only_in("thread", "process")
def test_a_stop_waits_for_the_grace_of_the_program(place, tool):
    """S34.2: the grace is longer than the second for which a stop waits otherwise."""
    task_id = begin(place, tool, "deaf", grace=1.3)

    place.queue.stop(grace=0)

    assert_task(place.queue.get_task(task_id), "pending", attempts=0)
    assert (tool.journal(), tool.running()) == (["began", "asked"], [])


@on_this_machine
def test_a_hold_lets_a_program_finish_that_must_not_run_twice(place, tool):
    """S34.2, S14.15."""
    task_id = begin(place, tool, registered={"rerun_interrupted": False})

    place.queue.hold(task_id, interrupt=True)
    tool.go()

    task = until(lambda: place.queue.get_task(task_id), lambda task: task.status != "running")
    assert_task(task, "completed", result=0)


@on_this_machine
def test_a_stop_fails_a_task_that_must_not_run_twice(place, tool):
    """S34.2, S7.11."""
    task_id = begin(place, tool, registered={"rerun_interrupted": False})

    place.queue.stop(grace=0)

    assert_task(place.queue.get_task(task_id), "failed", error_type="TaskInterruptedError")
    assert tool.running() == []


def test_a_return_while_the_program_runs_ends_it_and_fails_the_task(place, tool):
    """S34.1."""
    task = place.wait(enqueue(place, tool, function=programs.forget))

    assert_task(task, "failed", error_type="TaskStateError")
    assert "write `with context.popen(...):`" in task.last_failure.error
    assert (tool.journal()[0], tool.running()) == ("began", [])


@only_in("process")
def test_the_retry_after_the_death_of_a_pool_process_waits_for_its_program(place, tool):
    """S34.3."""
    task_id = begin(place, tool, "slow", registered={"retries": 1, "retry_delay": lambda _: 0})

    psutil.Process(tool.running()[0]).parent().kill()

    if not IS_WINDOWS:
        tool.wait_for("asked")
        place.run(cases.give, "other work goes on")
        assert_task(place.queue.get_task(task_id), "running", attempts=1)
        tool.release()
    tool.wait_for("began", times=2)
    assert len(tool.running()) == 1
    tool.go()
    assert_task(place.wait(task_id), "completed", attempts=2)


@needs_signals
@pytest.mark.long
@only_in("dask")
def test_the_repeated_call_after_the_death_of_a_worker_waits_for_its_program(place, tool):
    """S34.3: Dask repeats the call without a new attempt, and the first program lasts for its whole grace."""
    place.cluster.start(2)
    task_id = begin(place, tool, "deaf", grace=3)
    owner = psutil.Process(tool.running()[0]).ppid()

    place.cluster.workers.sort(key=lambda worker: worker.pid != owner)
    place.cluster.kill_worker()

    tool.wait_for("began", times=2)
    assert len(tool.running()) == 1
    tool.go()
    assert_task(place.wait(task_id), "completed", attempts=1)


@only_in("thread", "process")
def test_the_cancel_of_a_tree_ends_the_programs_of_its_children(place, tmp_path):
    """S34.2."""
    tools = [ToolFolder(tmp_path / name) for name in "ab"]
    for function in programs.convert, programs.convert_all:
        place.queue.register(function, run_in=place.run_in, replace=True)
    root = place.queue.enqueue(programs.convert_all.bind([tool.path for tool in tools]), group="test")
    for tool in tools:
        tool.wait_for("began")

    place.queue.cancel(root)

    assert [place.wait(task.id).status for task in place.queue.get_tasks(tree=root)] == ["cancelled"] * 3
    assert [tool.running() for tool in tools] == [[], []]
