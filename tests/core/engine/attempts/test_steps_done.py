"""A step counts as done only if it has done its work, whatever kind of function it and its handler are."""

import asyncio
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from unittest.mock import create_autospec

import pytest

from durable_queue import MemoryQueueStorage, QueueStorageFailure, StorageError, TaskContext
from durable_queue.serialization import JsonText
from durable_queue.storage import StoredStep
from durable_queue.testing import WRITES, MemoryEffects
from tests.core.engine.common import (
    HOUR,
    NOW,
    SECOND,
    assert_task,
    begin_stop,
    memory_only,
    outcome,
    settle,
    submit,
    tries,
)
from tests.core.engine.handlers import Threaded, fail, succeed
from tests.helpers.support import Work
from tests.helpers.waiting import eventually

pytestmark = memory_only


def looks(context, began):
    began.set()
    context.call(context.wait_cancelled())


def looks_in_a_pool(context, began):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(looks, context, began).result()


async def waits(context, began):
    began.set()
    await context.wait_cancelled()


async def swallows(context, began):
    began.set()
    with suppress(asyncio.CancelledError):
        await asyncio.Event().wait()


def is_told_by_an_inner_step(context, began):
    with suppress(Exception):
        context.call(context.step("inner", looks, context, began))


@pytest.mark.parametrize("is_plain", [False, True])
@pytest.mark.parametrize(
    ("function", "end"),
    [
        (function, end)
        for function in (looks, looks_in_a_pool, waits, swallows, is_told_by_an_inner_step)
        for end in ("stop", "timeout", "force", "cancel")
        if (function, end) != (swallows, "cancel")
    ],
)
async def test_a_step_that_gives_up_is_not_stored(queue, storage, clock, is_plain, function, end):
    """S20.1."""
    began = threading.Event()

    def handler(task, context):
        step = context.step("a", function, context, began)
        return context.call(step) if is_plain else step

    task_id = await submit(queue, handler, timeout=SECOND)
    await eventually(began.is_set)
    if end == "stop":
        await (await begin_stop(queue, NOW))
    else:
        clock.advance(SECOND) if end == "timeout" else await queue.cancel(task_id, force=end == "force")
        await queue.wait(task_id)

    assert_task(await queue.get_task(task_id), {"stop": "pending", "timeout": "failed"}.get(end, "cancelled"))
    assert not storage.has_steps


async def test_a_step_beside_one_that_gives_up_is_stored(queue):
    began, gave_up = threading.Event(), asyncio.Event()

    async def send():
        await gave_up.wait()

    async def handler(task, context):
        waiting = asyncio.create_task(context.step("waits", waits, context, began))
        waiting.add_done_callback(lambda _: gave_up.set())
        await asyncio.gather(context.step("send", send), waiting)

    task_id = await submit(queue, handler)
    await eventually(began.is_set)
    await queue.cancel(task_id, force=False)
    await queue.wait(task_id)

    assert (await queue.explain(task_id)).steps == ("send",)


@pytest.mark.parametrize("is_plain", [False, True])
@pytest.mark.parametrize("then", [lambda _: 1, TaskContext.hand_off])
async def test_a_step_that_nobody_awaits_fails_the_attempt(queue, is_plain, then):
    """S20.1."""

    def plain(task, context):
        context.step("charge", int)
        return then(context)

    async def coroutine(task, context):
        return plain(task, context)

    task_id = await submit(queue, plain if is_plain else coroutine)
    await queue.drain()

    assert_task(task := await queue.get_task(task_id), "failed", error_type="TaskStateError")
    assert "'charge' was never awaited" in task.last_failure.error


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_a_step_that_its_asyncio_task_has_not_begun(queue, is_cancelled):
    """S20.1."""
    detached = []

    async def handler(task, context):
        detached.append(asyncio.create_task(context.step("charge", int)))
        if is_cancelled:
            detached[0].cancel()
            await asyncio.wait(detached)

    task = await outcome(queue, handler)
    await asyncio.gather(*detached, return_exceptions=True)

    assert_task(task, "completed" if is_cancelled else "failed")


async def test_the_step_of_a_plain_handler_runs_in_its_thread(queue):
    """S20.1."""

    def handler(task, context):
        with closing(sqlite3.connect(":memory:")) as connection:

            def outer():
                return context.call(context.step("inner", lambda: connection.execute("SELECT 7").fetchone()))

            return context.call(context.step("outer", outer))

    assert_task(await outcome(queue, handler), "completed", result=[7])


async def test_steps_that_a_plain_handler_gathers_run_side_by_side(queue):
    both = threading.Barrier(2, timeout=30)

    async def gather(context):
        return sorted(await asyncio.gather(context.step("a", both.wait), context.step("b", both.wait)))

    assert (await outcome(queue, lambda task, context: context.call(gather(context)))).result == [0, 1]


@pytest.mark.parametrize("has_marked", [False, True])
async def test_a_step_that_raised_is_tried_again_under_its_name(queue, storage, has_marked):
    """S20.1: without a second call if its effect was committed."""
    calls = []

    def charge(context):
        calls.append(MemoryEffects(storage).done(context, "paid") if has_marked else "paid")
        assert len(calls) > 1
        return "paid"

    async def handler(task, context):
        with pytest.raises(AssertionError):
            await context.step("charge", charge, context)
        return await context.step("charge", charge, context)

    assert ((await outcome(queue, handler)).result, len(calls)) == ("paid", 1 if has_marked else 2)


async def test_a_step_whose_caller_has_left_does_not_run_twice(queue, storage):
    """S20.1."""
    threaded = Threaded()

    async def handler(task, context):
        first = asyncio.create_task(context.step("a", threaded, task, context))
        await threaded.began.wait()
        first.cancel()
        await asyncio.wait([first])
        try:
            with pytest.raises(ValueError, match="still running"):
                await context.step("a", fail, task, context)
        finally:
            threaded.released.set()
        while True:
            with suppress(ValueError):
                return await context.step("a", fail, task, context)
            await asyncio.sleep(0)

    assert_task(await outcome(queue, handler), "completed")


class NoRoomForLargeSteps(MemoryQueueStorage):
    async def save_steps(self, steps):
        if any(len(step.result_text) > 100 for step in steps):
            raise StorageError("the disk is full")
        await super().save_steps(steps)


@pytest.mark.parametrize(
    ("end", "status"), [("timeout", "failed"), ("force", "cancelled"), ("stop", "pending")]
)
async def test_a_step_that_the_storage_refuses_holds_up_only_its_task(make_queue, clock, end, status):
    """S10.5, S20.2."""

    async def handler(task, context):
        return await context.step("fetch", asyncio.sleep, 0, "x" * task.n)

    queue = make_queue(storage=NoRoomForLargeSteps(), max_concurrent_tasks=2)
    queue.register(Work, handler, timeout=HOUR)
    large, *small = await queue.enqueue_all([Work(1000), Work(1), Work(2)])
    await queue.start()
    assert [task.result for task in await queue.wait_all(small)] == ["x", "xx"]

    if end == "stop":
        await (await begin_stop(queue, NOW))
    else:
        clock.advance(HOUR) if end == "timeout" else await queue.cancel(large, force=True)
        await queue.wait(large)

    assert_task(await queue.get_task(large), status)


async def test_an_outage_beyond_the_timeout_repeats_no_step(make_queue, flaky, clock):
    """S20.2."""
    queue, calls = make_queue(storage=flaky), []

    async def charge():
        calls.append(1)
        if len(calls) == 1:
            flaky.fail_until_cleared({*WRITES, "save_steps"})

    async def handler(task, context):
        await context.step("charge", charge)

    with queue.subscribe(QueueStorageFailure) as failures:
        task_id = await submit(queue, handler, timeout=SECOND, retry_policy=tries(2))
        await anext(failures)
        clock.advance(SECOND)
        while (await anext(failures)).operation != "apply":
            pass
    flaky.clear()
    clock.advance(SECOND)

    assert_task(await queue.wait(task_id), "completed", attempts=2)
    assert calls == [1]


async def test_a_mock_of_the_context_has_a_step_to_await(storage):
    context = create_autospec(TaskContext, instance=True)
    context.step.return_value = 7

    assert await context.step("a", succeed) == 7


@pytest.mark.parametrize("is_plain", [False, True])
@pytest.mark.parametrize("handler_looks", [False, True])
async def test_a_step_that_never_looked_is_stored_whatever_its_handler_sees(queue, is_plain, handler_looks):
    """S20.2."""
    threaded, ended = Threaded(), threading.Event()

    def send(context):
        threaded(None, context)

    def plain(task, context):
        try:
            context.call(context.step("send", send, context))
        finally:
            assert not handler_looks or context.cancellation_requested
            ended.set()

    async def coroutine(task, context):
        try:
            await context.step("send", send, context)
        finally:
            assert not handler_looks or context.cancellation_requested
            ended.set()

    task_id = await submit(queue, plain if is_plain else coroutine)
    await threaded.began.wait()
    await queue.cancel(task_id, force=True)
    await settle()
    threaded.released.set()
    # Blocks the loop, so that the handler ends before the step's result is seen.
    assert ended.wait(30)
    await queue.wait(task_id)

    assert (await queue.explain(task_id)).steps == ("send",)


async def test_a_handler_deals_with_the_first_of_two_failing_steps(queue):
    returned = asyncio.Event()

    async def fail_later():
        await returned.wait()
        raise RuntimeError

    async def handler(task, context):
        with suppress(RuntimeError):
            await asyncio.gather(context.step("a", fail, task, context), context.step("b", fail_later))
        returned.set()
        return "fallback"

    assert_task(await outcome(queue, handler), "completed", result="fallback")


async def test_a_handler_leaves_a_step_for_after_its_postponement(queue):
    async def handler(task, context):
        context.step("later", int)
        context.postpone(delay=HOUR)

    task_id = await submit(queue, handler)
    await queue.drain()

    assert (await queue.get_task(task_id)).is_postponed


async def test_a_step_and_its_plain_handler_each_run_an_event_loop(queue):
    async def main(context):
        return context.call(context.step("a", lambda: asyncio.run(asyncio.sleep(0, 7))))

    assert (await outcome(queue, lambda task, context: asyncio.run(main(context)))).result == 7


async def test_a_step_that_was_marked_meanwhile_has_the_first_result(queue, storage):
    """S20.1: the thread of an abandoned attempt may store the step while the next attempt is in it."""

    async def pay(context):
        task = await storage.get(context.task_id)
        await storage.save_steps([StoredStep(task.id, task.created_at, "pay", JsonText('"first"'))])
        return MemoryEffects(storage).done(context, "second")

    async def handler(task, context):
        return await context.step("pay", pay, context)

    assert_task(await outcome(queue, handler), "completed", result="first")


async def test_a_step_cannot_mark_its_effect_twice(queue, storage):
    async def pay(context):
        MemoryEffects(storage).done(context, "first")
        MemoryEffects(storage).done(context, "second")

    async def handler(task, context):
        await context.step("pay", pay, context)

    task = await outcome(queue, handler)

    assert_task(task, "failed", error_type="TaskStateError")
    assert "make two steps" in task.last_failure.error
