"""Being stopped is not an outcome: signals, functions that give up, late registration, and holds that interrupt."""

import asyncio
from contextlib import contextmanager, suppress
from subprocess import CalledProcessError

import pytest

from durable_queue import TaskCancelledError, TaskContext, task
from durable_queue.testing import crash
from tests.core.engine.common import HOUR, SECOND, assert_task, atomic_only, memory_only, submit
from tests.helpers.support import Work
from tests.helpers.waiting import eventually


@task
async def copy(sees: str) -> None:
    context = TaskContext.current()
    context.report_progress(0)
    if sees == "flag":
        await context.wait_cancelled()
    else:
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()


@task
async def hang() -> None:
    TaskContext.current().report_progress(0)
    await asyncio.Event().wait()


async def begin(queue, call):
    task_id = await queue.enqueue(call)
    await queue.start()
    await eventually(lambda: queue.progress_of(task_id))
    return task_id


@memory_only
@pytest.mark.parametrize("sees", ["flag", "error"])
async def test_a_coroutine_function_that_gives_up_has_not_finished(make_queue, sees):
    """S5.10: its middleware sees that too."""
    seen = []

    @contextmanager
    def watch(context):
        try:
            yield
        except TaskCancelledError:
            seen.append("gave up")

    queue = make_queue(tasks=[copy], middleware=[watch])
    task_id = await begin(queue, copy.bind(sees))

    await queue.cancel(task_id, force=sees == "error")

    assert_task(await queue.wait(task_id), "cancelled")
    assert seen == ["gave up"]


@memory_only
async def test_a_coroutine_function_that_swallows_a_stop_is_requeued(make_queue):
    """S5.10."""
    queue = make_queue(tasks=[copy])
    task_id = await begin(queue, copy.bind("error"))

    assert await queue.stop(grace=0) == [task_id]
    assert_task(await queue.get_task(task_id), "pending", attempts=0)


@memory_only
async def test_a_coroutine_function_that_never_saw_the_request_has_finished(make_queue):
    """S5.10."""
    go_on = asyncio.Event()

    @task
    async def unaware() -> None:
        TaskContext.current().report_progress(0)
        await go_on.wait()

    queue = make_queue(tasks=[unaware])
    task_id = await begin(queue, unaware.bind())
    await queue.cancel(task_id, force=False)
    go_on.set()

    assert_task(await queue.wait(task_id), "completed")


@atomic_only
@pytest.mark.parametrize(
    ("reruns", "of_queue", "status"),
    [(True, None, "pending"), (False, True, "failed"), (None, False, "failed")],
)
async def test_the_record_tells_whether_an_unregistered_function_runs_again(
    make_queue, caplog, reruns, of_queue, status
):
    """S16.7: but False on the queue holds, because whoever has enqueued the task may not have known of it."""
    first = make_queue()
    first.register(hang, rerun_interrupted=reruns)
    task_id = await begin(first, hang.bind())
    await crash(first)

    second = make_queue(rerun_interrupted=of_queue)
    await second.start(paused=True)

    assert_task(await second.get_task(task_id), status, interruptions=1)
    assert ("if its type is registered before the queue starts" in caplog.text) is (status == "failed")


@memory_only
async def test_a_timeout_is_no_interruption_although_the_handler_ends_its_tool(queue, clock):
    """S7.10."""
    began = asyncio.Event()

    async def run(task, context):
        began.set()
        try:
            await asyncio.Event().wait()
        finally:
            raise CalledProcessError(-15, "tool")

    task_id = await submit(queue, run, timeout=SECOND, rerun_interrupted=True)
    await began.wait()
    clock.advance(SECOND)

    task = await eventually(lambda: queue.get_task(task_id), lambda task: task.last_failure)
    assert_task(task, "failed", interruptions=0, error_type="TaskTimeoutError")


@memory_only
@pytest.mark.parametrize(("first", "status"), [("timeout", "failed"), ("cancel", "cancelled")])
async def test_what_came_before_an_interruption_still_counts(queue, clock, first, status):
    """S14.15."""
    began, go_on = asyncio.Event(), asyncio.Event()

    async def run(task, context):
        began.set()
        try:
            await asyncio.Event().wait()
        finally:
            await go_on.wait()

    task_id = await submit(queue, run, timeout=HOUR)
    await began.wait()
    if first == "timeout":
        clock.advance(HOUR)
    else:
        await queue.cancel(task_id)
    await queue.hold(task_id, interrupt=True)
    go_on.set()

    assert_task(await queue.wait(task_id), status)


@memory_only
async def test_an_interruption_cuts_a_step_short_and_keeps_the_earlier_ones(queue):
    """S14.15, S20.1."""
    calls, began = [], asyncio.Event()

    async def second():
        if not began.is_set():
            began.set()
            await asyncio.Event().wait()

    def run(task, context):
        context.call(context.step("first", calls.append, 1))
        context.call(context.step("second", second))

    task_id = await submit(queue, run)
    await began.wait()
    await queue.hold(task_id, interrupt=True)
    await queue.release(task_id)

    assert_task(await queue.wait(task_id), "completed", attempts=1)
    assert calls == [1]


@memory_only
async def test_an_interruption_leaves_a_hand_off_alone(queue):
    """S14.15."""
    began, go_on = asyncio.Event(), asyncio.Event()

    async def run(task: Work, context):
        context.hand_off("outside")
        began.set()
        await go_on.wait()

    task_id = await submit(queue, run)
    await began.wait()
    await queue.hold(task_id, interrupt=True)
    go_on.set()
    await queue.drain()

    assert_task(await queue.get_task(task_id), "running", hand_off_reference="outside")
