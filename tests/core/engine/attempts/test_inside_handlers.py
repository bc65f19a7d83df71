"""Calls that would wait for the handler that makes them are refused at once (S7.7)."""

import asyncio

import pytest

from durable_queue import MemoryQueueStorage, QueueStateError, RunState
from tests.core.engine.common import (
    HOUR,
    NOW,
    assert_task,
    begin_stop,
    memory_only,
    run,
    run_all,
    statuses,
    submit,
)
from tests.core.engine.handlers import succeed
from tests.helpers.support import Other, Work

VERBS = {
    "stop": lambda queue, task_id: queue.stop(),
    "stop at once": lambda queue, task_id: queue.stop(grace=NOW),
    "close": lambda queue, task_id: queue.close(),
    "drain": lambda queue, task_id: queue.drain(),
    "wait": lambda queue, task_id: queue.wait(task_id),
    "wait with a limit": lambda queue, task_id: queue.wait(task_id, timeout=HOUR),
}


@memory_only
@pytest.mark.parametrize("verb", VERBS)
@pytest.mark.parametrize("way", ["directly", "in a task", "in a thread", "in to_thread"])
async def test_waiting_verbs_are_refused_inside_a_handler(queue, verb, way):
    """S7.7: also in tasks and threads that the handler has started; the message says the verb and a way out."""

    async def call(task_id):
        with pytest.raises(QueueStateError) as refusal:
            await VERBS[verb](queue, task_id)
        return str(refusal.value)

    async def work(task, context):
        if way == "in a task":
            return await asyncio.create_task(call(context.task_id))
        if way == "in to_thread":
            return await asyncio.to_thread(lambda: context.call(call(context.task_id)))
        return await call(context.task_id)

    def threaded(task, context):
        return context.call(call(context.task_id))

    record = await run(queue, threaded if way == "in a thread" else work)
    assert_task(record, "completed")
    assert record.result.startswith(verb.split(maxsplit=1)[0] + " was called from inside a handler")
    assert "enqueue" in record.result
    assert queue.run_state is RunState.RUNNING
    assert not queue.is_closed


@pytest.mark.parametrize("slots", [1, 4])
@pytest.mark.parametrize("waits", [False, True])
async def test_children_run_and_parents_that_wait_for_them_are_told(make_queue, slots, waits):
    """S7.7: with every slot held by a parent that wants to wait, each is refused and all children run."""
    children = []

    async def parent(task, context):
        children.append(await queue.enqueue(Other(task.n)))
        if waits:
            await queue.wait(children[-1])

    queue = make_queue(work=parent, other=succeed, max_concurrent_tasks=slots)
    parents = await queue.enqueue_all([Work(n) for n in range(8)])
    await run_all(queue)
    failure = {"error_type": "QueueStateError"} if waits else {}
    for task_id in parents:
        assert_task(await queue.get_task(task_id), "failed" if waits else "completed", **failure)
    assert await statuses(queue, children) == ["completed"] * 8


@memory_only
async def test_a_cancelled_parent_frees_its_slot_for_the_child(queue, handler):
    """S3.2: a parent that waits for its child by other means holds its slot only until it is cancelled."""

    async def parent(task, context):
        await queue.enqueue(Other())
        await handler(task, context)

    queue.register(Other, succeed)
    task_id = await submit(queue, parent)
    await handler.began.wait()
    await queue.cancel(task_id, force=True)
    await queue.drain()
    assert [task.status.value for task in await queue.get_tasks()] == ["cancelled", "completed"]


@memory_only
async def test_inside_ends_when_the_handler_returns(queue):
    """S7.7: a task that a handler has left behind may wait for the queue, and even stop it."""
    go = asyncio.Event()
    left = []

    async def later():
        await go.wait()
        await queue.drain()
        return await queue.stop()

    async def work(task, context):
        left.append(asyncio.create_task(later()))

    await run(queue, work)
    go.set()
    assert await left[0] == []
    assert queue.run_state is RunState.IDLE


@memory_only
async def test_another_queue_may_be_waited_for(queue, make_queue):
    """S7.7: the rule is about the queue whose handler it is."""
    other = make_queue(storage=MemoryQueueStorage(), other=succeed)

    async def work(task, context):
        async with other:
            record = await other.wait(await other.enqueue(Other()))
            await other.drain()
        return record.status.value

    assert (await run(queue, work)).result == "completed"


@memory_only
async def test_a_queue_that_was_started_inside_a_task_is_not_inside_a_handler(queue, handler):
    """S7.7: whoever enqueues, starts or stops from a task of its own is outside, whatever runs meanwhile."""
    queue.register(Work, handler)
    await asyncio.create_task(queue.start())
    task_id = await asyncio.create_task(queue.enqueue(Work()))
    await handler.began.wait()
    stopping = await begin_stop(queue)
    handler.released.set()
    assert await stopping == []
    assert_task(await queue.get_task(task_id), "completed")


async def test_other_verbs_work_inside_a_handler(queue):
    """S7.7: enqueueing, looking, cancelling, pausing and resuming do not wait for the handler."""

    async def work(task, context):
        await queue.pause()
        child = await queue.enqueue(Other(), delay=HOUR)
        await queue.cancel(child)
        await queue.delete(child)
        await queue.resume()
        await queue.cancel(context.task_id, force=False)
        own = await queue.get_task(context.task_id)
        return [own.status.value, str(own.cancel_requested), str(await queue.get_task(child))]

    assert (await run(queue, work)).result == ["running", "True", "None"]
