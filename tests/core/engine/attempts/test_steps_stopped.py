"""Steps of an attempt that the queue ends: by a time-out, a stop, or the loss of its claim."""

import asyncio

import pytest

from durable_queue import QueueStateError
from tests.core.engine.common import NOW, SECOND, assert_task, begin_stop, memory_only, settle, submit
from tests.core.engine.handlers import Threaded
from tests.helpers.waiting import eventually

pytestmark = memory_only


@pytest.mark.parametrize("result", [None, "half", object()], ids=["none", "a part", "no JSON"])
async def test_a_step_that_gives_up_at_a_stop_is_not_done(queue, result):
    """S20.1, S5.10."""
    threaded = Threaded()

    def work(context):
        threaded(None, context)
        return result if context.cancellation_requested else "whole"

    task_id = await submit(queue, lambda task, context: context.step("a", work, context))
    await threaded.began.wait()
    stopping = await begin_stop(queue, NOW)
    await eventually(lambda: threaded.contexts[0].cancellation_requested)
    threaded.released.set()
    await stopping
    explained = await queue.explain(task_id)
    assert (str(explained.status), explained.steps) == ("pending", ())


@pytest.mark.parametrize("kind", ["plain", "has returned", "waits"])
async def test_a_time_out_reaches_a_step_that_its_handler_does_not_await(queue, handler, clock, kind):
    """S20.2."""
    detached = []

    def plain(task, context):
        context.call(context.step("a", handler, task, context))

    async def detaching(task, context):
        detached.append(asyncio.create_task(context.step("a", handler, task, context)))
        await (handler.released if kind == "waits" else handler.began).wait()

    task_id = await submit(queue, plain if kind == "plain" else detaching, timeout=SECOND)
    await handler.began.wait()
    await settle()
    clock.advance(SECOND)
    assert_task(await queue.wait(task_id), "failed", error_type="TaskTimeoutError")
    assert handler.cancelled.is_set()


async def test_a_stopped_plain_handler_begins_no_step(queue):
    threaded, charges = Threaded(), []

    def handler(task, context):
        threaded(task, context)
        context.call(context.step("charge", charges.append, 1))

    task_id = await submit(queue, handler)
    await threaded.began.wait()
    await queue.cancel(task_id, force=True)
    threaded.released.set()
    assert (str((await queue.wait(task_id)).status), charges) == ("cancelled", [])


async def test_after_a_lost_claim_no_attempt_starts_beside_the_thread_of_a_step(queue, storage):
    threaded = Threaded()
    await submit(queue, lambda task, context: context.step("a", threaded, task, context))
    await threaded.began.wait()
    storage.notify_lock_lost()
    await settle()
    with pytest.raises(QueueStateError, match="still running"):
        await queue.start()
    threaded.released.set()
    await eventually(lambda: storage.has_steps)


async def test_a_late_error_of_a_step_is_not_logged(queue, clock, caplog):
    """S1.8: the line about the task names the place in the handler."""
    threaded = Threaded(ValueError("SECRET"))

    async def handler(task, context):
        await context.step("a", threaded, task, context)

    task_id = await submit(queue, handler, timeout=SECOND)
    await threaded.began.wait()
    clock.advance(SECOND)
    await settle()
    threaded.released.set()
    await queue.wait(task_id)
    [line] = caplog.messages
    assert f"TaskTimeoutError at {__file__}" in line
