"""Being stopped is not an outcome, wherever the handler runs."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from durable_queue import ReasonKind, RunState
from tests.core.engine.common import assert_task, tries
from tests.helpers.waiting import DEADLINE, eventually, until
from tests.processes.every_place import cases, functions, stopping
from tests.processes.every_place.conftest import only_in
from tests.worker.tools import OutdatedOnRequest

QUEUE_OPTIONS = {"max_interruptions": 2}


@pytest.mark.parametrize(
    ("status", "form", "interruptions"),
    [
        *((status, "alone", 2) for status in (-2, -15, 130, 143, 0xC000013A)),
        (-2, "cause", 2),
        (-15, "group", 2),
        (1, "alone", 0),
        (-9, "alone", 0),
    ],
)
def test_a_subprocess_that_a_signal_has_ended_is_an_interruption(place, status, form, interruptions):
    """S7.10: beyond `max_interruptions` the handler's own error counts."""
    handler = functions.as_coroutine(stopping.run_tool) if place.name == "coroutine" else stopping.run_tool
    place.queue.register(handler, run_in=place.run_in, replace=True)

    task = place.wait(place.queue.enqueue(stopping.run_tool.bind(status, form), group="test"))

    name = {"alone": "CalledProcessError", "cause": "RuntimeError", "group": "ExceptionGroup"}[form]
    assert_task(task, "failed", attempts=1, interruptions=interruptions, error_type=name)


@only_in("coroutine", "thread", "process")
@pytest.mark.parametrize(("status", "attempts"), [(-15, 1), (1, 3)])
def test_a_task_that_must_not_run_twice_gets_no_retry_after_such_a_signal(place, status, attempts):
    """S7.2."""
    handler = functions.as_coroutine(stopping.run_tool) if place.name == "coroutine" else stopping.run_tool
    place.queue.register(handler, run_in=place.run_in, replace=True, rerun_interrupted=False)

    task_id = place.queue.enqueue(
        stopping.run_tool.bind(status, "alone"), group="test", retry_policy=tries(3)
    )

    assert_task(place.wait(task_id), "failed", attempts=attempts, interruptions=0)


@only_in("thread", "process")
def test_any_failure_during_a_stop_for_ctrl_c_is_an_interruption(place, tmp_path):
    """S7.10."""
    queue, gone = place.queue, tmp_path / "gone"
    queue.register(stopping.fail_when, run_in=place.run_in, replace=True)
    task_id = queue.enqueue(stopping.fail_when.bind(str(gone)), group="test")
    until(lambda: queue.progress_of(task_id))

    async def end_tool():
        await eventually(lambda: queue.run_state is RunState.STOPPING)
        Path.touch(gone)

    queue.begin(end_tool())
    try:
        raise KeyboardInterrupt
    except KeyboardInterrupt:
        assert queue.stop() == [task_id]

    assert_task(queue.get_task(task_id), "pending", attempts=0, interruptions=1, error="its tool has gone")


@only_in("coroutine", "thread", "process")
def test_an_interrupted_handler_is_requeued_and_no_later_stop_names_it(place, caplog):
    """S14.15."""
    task_id = place.begin(cases.until_asked, "")

    place.queue.hold(task_id, interrupt=True)

    task = until(lambda: place.queue.get_task(task_id), lambda task: task.status.value != "running")
    assert_task(task, "pending", attempts=0, interruptions=0, held=True, last_failure=None)
    assert place.queue.stop() == []
    assert "not interrupted" not in caplog.text


@only_in("coroutine", "thread", "process")
def test_a_hold_lets_a_handler_finish_that_must_not_run_twice(place, tmp_path, caplog):
    """S14.15: the log says so, but not for a hold without `interrupt`."""
    handler = stopping.finish_when_async if place.name == "coroutine" else stopping.finish_when
    place.queue.register(handler, run_in=place.run_in, replace=True)
    task_id = place.queue.enqueue(handler.bind(str(tmp_path / "go")), group="test")
    until(lambda: place.queue.progress_of(task_id))

    place.queue.hold(task_id)
    assert "not interrupted" not in caplog.text
    place.queue.hold(task_id, interrupt=True)
    place.queue.hold(task_id, interrupt=True)
    (tmp_path / "go").touch()

    task = until(lambda: place.queue.get_task(task_id), lambda task: task.status.value != "running")
    assert_task(task, "completed", attempts=1, result="was not asked to stop")
    assert caplog.text.count(f"a task of {task.type!r} is held but not interrupted") == 1


@only_in("dask")
def test_a_call_on_a_cluster_goes_on_with_a_warning(place, caplog):
    """S14.15."""
    task_id = place.begin(cases.until_asked, "")

    place.queue.hold(task_id, interrupt=True)

    assert "is held but not interrupted" in caplog.text
    assert_task(place.queue.get_task(task_id), "running", held=True)


def begin_charge(place, *, reads_request):
    handler = stopping.charge_async if place.name == "coroutine" else stopping.charge
    place.queue.register(handler, run_in=place.run_in, replace=True)
    task_id = place.queue.enqueue(handler.bind(reads_request), group="test")
    until(lambda: place.queue.progress_of(task_id))
    return task_id


@only_in("coroutine", "thread", "process")
def test_a_stop_fails_the_attempt_of_a_function_that_must_not_run_twice(place):
    """S7.11."""
    task_id = begin_charge(place, reads_request=False)

    assert place.queue.stop(grace=0) == [task_id]

    task = place.queue.get_task(task_id)
    assert_task(task, "failed", attempts=1, interruptions=0, error_type="TaskInterruptedError")
    assert task.last_failure.error == "attempt 1 was interrupted: its queue was stopped"


@only_in("coroutine", "thread")
def test_such_a_function_is_requeued_if_it_reads_the_request_and_ends(place):
    """S7.11, S5.10."""
    task_id = begin_charge(place, reads_request=True)

    assert place.queue.stop(grace=0) == [task_id]

    assert_task(place.queue.get_task(task_id), "pending", attempts=0, last_failure=None)


def test_a_worker_stops_only_after_its_last_task(place):
    """S13.19."""
    place.queue.stop()
    last = place.enqueue(cases.give, "second", depends_on=[place.enqueue(cases.give, "first")])
    place.queue.work_until_done()
    assert (place.queue.get_task(last).result, place.queue.run_state) == ("second", RunState.IDLE)


def test_a_restart_interrupts_no_task_and_begins_none(place, tmp_path, monkeypatch):
    """S13.21: a task on a cluster goes on without the worker, and the successor gets its outcome."""
    queue, duty, flag = place.queue, OutdatedOnRequest(monkeypatch), tmp_path / "flag"
    queue.stop()
    handler = stopping.finish_when_async if place.name == "coroutine" else stopping.finish_when
    queue.register(handler, run_in=place.run_in, replace=True, rerun_interrupted=True)
    running = queue.enqueue(handler.bind(str(flag)), group="test")
    with ThreadPoolExecutor() as pool:
        working = pool.submit(queue.work_until_done)
        until(lambda: queue.progress_of(running))
        duty.is_outdated = True
        new = place.enqueue(cases.give, "new")
        until(lambda: queue.run_state is not RunState.RUNNING)
        flag.touch()
        working.result(DEADLINE)
    assert_task(queue.get_task(new), "pending", attempts=0)
    queue.start()
    assert_task(place.wait(running), "completed", attempts=1, interruptions=0)


def test_after_a_failed_restart_only_older_tasks_run_and_none_in_a_process(place, monkeypatch):
    """S13.21: a new process would import the code that does not start."""
    place.queue.stop()
    newer, older = place.enqueue(cases.give, "newer"), place.enqueue(cases.give, "older")
    OutdatedOnRequest(monkeypatch).fail_restart(newer=[newer])
    with ThreadPoolExecutor() as pool:
        working = pool.submit(place.queue.work_until_done)
        if place.name == "process":
            until(lambda: ReasonKind.PARKED in [one.kind for one in place.queue.explain(older).reasons])
            place.queue.stop()
        working.result(DEADLINE)
    assert_task(place.queue.get_task(newer), "pending", attempts=0)
    assert_task(place.queue.get_task(older), "pending" if place.name == "process" else "completed")


@only_in("dask")
@pytest.mark.parametrize("form", ["function", "class"])
def test_a_cluster_refuses_a_task_that_must_not_run_again(place, form):
    """S21.6."""
    with pytest.raises(ValueError, match="Dask repeats the calls"):
        place.submit(form, cases.give, "paid", rerun_interrupted=False)
