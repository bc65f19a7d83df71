"""What a cancel interrupts, and what a return means after a request to stop, wherever the handler runs."""

import asyncio
from contextlib import suppress

import pytest

from tests.core.engine.common import assert_task
from tests.helpers.waiting import until
from tests.processes.every_place import cases
from tests.processes.every_place.conftest import only_in

seeing = pytest.mark.parametrize(
    ("form", "way"), [("function", "flag"), ("function", "except Exception"), ("class", "flag")]
)
both_methods = pytest.mark.parametrize("method", ["cancel", "cancel_group"])


@only_in("coroutine", "thread", "process")
@seeing
def test_a_handler_that_returns_a_part_at_a_stop_runs_again(place, form, way):
    """S5.10, S7.11."""
    task_id = place.begun(place.submit(form, cases.import_some, way, rerun_interrupted=True))

    assert place.queue.stop(grace=0) == [task_id]

    assert_task(place.queue.get_task(task_id), "pending", attempts=0, result=None)


@seeing
@pytest.mark.parametrize("force", [None, False])
def test_a_handler_that_returns_a_part_at_a_cancel_is_cancelled(place, form, way, force):
    """S5.10, S6.1."""
    task_id = place.begun(place.submit(form, cases.import_some, way))

    place.queue.cancel(task_id, force=force)

    assert_task(place.wait(task_id), "cancelled", result=None)


@seeing
def test_a_handler_that_returns_a_part_at_its_timeout_has_timed_out(place, form, way):
    """S5.10, S5.7."""
    task_id = place.submit(form, cases.import_some, way, timeout=0.02)

    assert_task(place.wait(task_id), "failed", error_type="TaskTimeoutError", result=None)


@only_in("coroutine", "thread")
@pytest.mark.parametrize("way", ["flag", "except Exception"])
@pytest.mark.parametrize("cause", ["stop", "cancel", pytest.param("timeout", marks=pytest.mark.slow)])
def test_a_step_that_returns_a_part_is_not_stored(place, cause, way):
    """S20.1: the next attempt calls it again, and gets its whole result."""
    calls = []

    def rows(task, context):
        calls.append(1)
        return 100 if len(calls) > 1 else cases.as_function(task, context)

    async def rows_async(task, context):
        calls.append(1)
        return 100 if len(calls) > 1 else await cases.as_coroutine(task, context)

    def as_function(task, context):
        return context.call(context.step("rows", rows, task, context))

    async def as_coroutine(task, context):
        return await context.step("rows", rows_async, task, context)

    queue, handler = place.queue, as_coroutine if place.name == "coroutine" else as_function
    place.register(handler, timeout=1 if cause == "timeout" else None)
    task_id = place.enqueue(cases.import_some, way)
    until(lambda: calls)

    if cause == "stop":
        queue.stop(grace=0)
        queue.start()
    else:
        if cause == "cancel":
            queue.cancel(task_id, force=False)
        assert_task(place.wait(task_id), "cancelled" if cause == "cancel" else "failed")
        place.register(handler)
        queue.retry(task_id)

    assert_task(place.wait(task_id), "completed", result=100)
    assert len(calls) == 2


@only_in("coroutine")
def test_a_step_that_swallows_its_cancellation_is_not_stored(place):
    """S20.1."""

    async def rows(context):
        context.report_progress(0)
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        return 1

    async def handler(task, context):
        return await context.step("rows", rows, context)

    place.register(handler)
    task_id = place.begin(cases.describe)

    place.queue.stop(grace=0)

    assert_task(place.queue.get_task(task_id), "pending")
    assert place.queue.explain(task_id).steps == ()


@both_methods
@pytest.mark.parametrize(
    ("reruns", "force", "interrupts"),
    [(None, None, True), (None, False, False), (False, None, False), (False, True, True)],
)
def test_a_cancel_interrupts_unless_it_only_asks(place, tmp_path, request, method, reruns, force, interrupts):
    """S6.1, S6.9, S6.17, S21.7: the next task of the chain never runs, even if the upload has completed."""
    if place.name == "dask" and reruns is False:
        pytest.skip("a cluster refuses rerun_interrupted=False")
    queue, go_on = place.queue, tmp_path / "go on"
    request.addfinalizer(go_on.touch)
    upload = place.begun(place.submit("function", cases.upload, go_on, rerun_interrupted=reruns))
    # It is not in the group, so that only the end of the upload can reach it.
    publish = queue.enqueue(cases.Case("give", ["published"]), depends_on=[upload])
    # Nothing can interrupt a thread, and the queue never waits for a cluster.
    completes = place.name == "thread" or not (interrupts or place.name == "dask")
    if completes:
        go_on.touch()

    options = {} if force is None else {"force": force}
    assert getattr(queue, method)(upload if method == "cancel" else "test", **options)

    assert_task(place.wait(upload), "completed" if completes else "cancelled", attempts=1)
    assert_task(queue.get_task(publish), "cancelled", attempts=0)


@pytest.mark.medium
@only_in("coroutine", "process")
@both_methods
def test_a_cancel_interrupts_a_handler_that_an_earlier_one_has_only_asked(place, tmp_path, method):
    """S6.9."""
    task_id = place.begin(cases.upload, tmp_path / "never")
    place.queue.cancel(task_id, force=False)
    assert_task(place.queue.get_task(task_id), "running", cancel_requested=True)

    getattr(place.queue, method)(task_id if method == "cancel" else "test")

    assert_task(place.wait(task_id), "cancelled")
