"""A stop or a crash that meets a task with ``rerun_interrupted=False`` (S7.2, S7.11).

`tests/processes/every_place` has the usual cases in every place.
"""

import asyncio
import threading
from contextlib import asynccontextmanager, suppress

import pytest

from durable_queue import TaskCancelledError, TaskContext, task
from durable_queue.testing import MemoryEffects, crash
from tests.core.engine.common import GRACE, HOUR, assert_task, begin_stop, memory_only, settle, started, tries
from tests.helpers.support import Work
from tests.helpers.waiting import eventually


async def begin(queue, function, **options):
    """Return the id of a running task of a function that must not run twice."""
    function = task(function, rerun_interrupted=False, **options)
    queue.register(function)
    task_id = await queue.enqueue(function.bind())
    await queue.start()
    await settle()
    return task_id


async def stop(queue, clock):
    stopping = await begin_stop(queue, GRACE)
    clock.advance(GRACE)
    return await stopping


async def hang() -> None:
    await asyncio.Event().wait()


async def swallow() -> None:
    with suppress(asyncio.CancelledError):
        await hang()


async def wrap() -> None:
    try:
        await hang()
    except asyncio.CancelledError as error:
        raise ConnectionError from error


async def look_on_the_way_out() -> None:
    try:
        await hang()
    finally:
        assert TaskContext.current().cancellation_requested


@memory_only
@pytest.mark.parametrize("function", [hang, swallow, wrap, look_on_the_way_out])
async def test_a_cancelled_function_fails_whatever_it_makes_of_that(queue, clock, function):
    """S7.11."""
    task_id = await begin(queue, function)

    assert await stop(queue, clock) == [task_id]

    assert_task(await queue.get_task(task_id), "failed", attempts=1, error_type="TaskInterruptedError")


@memory_only
async def test_a_thread_whose_step_is_cancelled_fails(queue, clock):
    """S7.11."""
    has_begun = asyncio.Event()

    async def pay():
        has_begun.set()
        await hang()

    def charge() -> None:
        context = TaskContext.current()
        context.call(context.step("pay", pay))

    task_id = await begin(queue, charge)
    await has_begun.wait()

    await stop(queue, clock)

    assert_task(await queue.get_task(task_id), "failed", error_type="TaskInterruptedError")
    assert "no step" not in (await queue.get_task(task_id)).last_failure.error


@memory_only
@pytest.mark.parametrize("stop_comes", ["in a step", "between steps"])
@pytest.mark.parametrize("way_out", ["retry", "raise_if_cancelled"])
async def test_a_thread_that_ends_between_steps_has_two_ways_out(queue, clock, stop_comes, way_out):
    """S7.11: with either, each page is printed once."""
    printed, is_waiting, may_go_on = [], threading.Event(), threading.Event()

    def wait(place):
        if place == stop_comes:
            is_waiting.set()
            may_go_on.wait()

    def print_page(page):
        wait("in a step")
        printed.append(page)

    def print_all() -> None:
        context = TaskContext.current()
        try:
            for page in "abc":
                context.call(context.step(page, print_page, page))
                wait("between steps")
        except TaskCancelledError:
            if way_out == "raise_if_cancelled":
                context.raise_if_cancelled()
            raise

    task_id = await begin(queue, print_all)
    await eventually(is_waiting.is_set)
    stopping = await begin_stop(queue, GRACE)
    clock.advance(GRACE)
    await settle()
    may_go_on.set()
    await stopping

    assert printed == ["a"]
    if way_out == "retry":
        error = (await queue.get_task(task_id)).last_failure.error
        assert all(words in error for words in ("no step was cut off", "retry", "raise_if_cancelled"))
        await queue.retry(task_id)
    await queue.start()
    assert_task(await queue.wait(task_id), "completed")
    assert printed == ["a", "b", "c"]


@memory_only
async def test_a_coroutine_that_is_cancelled_after_a_step_gets_no_advice(queue, clock):
    """S7.11: it may have been in the middle of an effect."""

    async def charge() -> None:
        await TaskContext.current().step("prepare", asyncio.sleep, 0)
        await swallow()

    task_id = await begin(queue, charge)

    await stop(queue, clock)

    assert (await queue.get_task(task_id)).last_failure.error.endswith("its queue was stopped")


@pytest.mark.parametrize("cause", ["stop", "crash"])
@pytest.mark.parametrize("form", ["function", "class"])
@pytest.mark.parametrize("said_by", ["type", "queue"])
async def test_no_retry_repeats_an_interrupted_task(make_queue, clock, handler, cause, form, said_by):
    """S7.2, S7.11: only `retry` runs it again."""
    once, function = {"rerun_interrupted": False}, task(hang)

    def new_queue():
        queue = make_queue(**once if said_by == "queue" else {})
        options = {"retry_policy": tries(3), **(once if said_by == "type" else {})}
        queue.register(*([function] if form == "function" else [Work, handler]), **options)
        return queue

    first, second = new_queue(), new_queue()
    task_id = await first.enqueue(function.bind() if form == "function" else Work())
    await first.start()
    await eventually(lambda: first.get_task(task_id), lambda record: record.attempts)
    await settle()

    await (stop(first, clock) if cause == "stop" else crash(first))
    await second.start(paused=True)

    assert_task(await second.get_task(task_id), "failed", error_type="TaskInterruptedError")
    await second.retry(task_id)
    assert_task(await second.get_task(task_id), "pending")


@memory_only
async def test_a_function_that_has_not_begun_is_requeued(make_queue, clock):
    """S7.11."""

    @asynccontextmanager
    async def wait_for_a_connection(context):
        await hang()
        yield

    queue = make_queue(middleware=[wait_for_a_connection])
    task_id = await begin(queue, hang)

    assert await stop(queue, clock) == [task_id]

    assert_task(await queue.get_task(task_id), "pending", attempts=0)


@memory_only
async def test_a_marked_effect_completes_the_task(queue, storage, clock):
    """S7.11, S17.2."""

    async def charge() -> str:
        MemoryEffects(storage).done(TaskContext.current(), "paid")
        await hang()

    task_id = await begin(queue, charge)

    await stop(queue, clock)

    assert_task(await queue.get_task(task_id), "completed", result="paid")


@memory_only
async def test_a_request_to_cancel_still_cancels(queue, clock):
    """S7.11."""
    task_id = await begin(queue, hang)
    await queue.cancel(task_id, force=False)

    await stop(queue, clock)

    assert_task(await queue.get_task(task_id), "cancelled", error_type="TaskCancelledError")


@memory_only
@pytest.mark.parametrize(("reruns", "status"), [(None, "retryScheduled"), (False, "failed")])
async def test_the_record_of_a_class_tells_a_queue_without_its_type(make_queue, handler, reruns, status):
    """S7.2, S16.7: where the option is left out, a crash is a failed attempt like any other."""
    first, second = make_queue(), make_queue()
    task_id = await started(first, handler, rerun_interrupted=reruns, retry_policy=tries(2, HOUR))
    await crash(first)

    await second.start(paused=True)

    assert_task(await second.get_task(task_id), status, attempts=1)
