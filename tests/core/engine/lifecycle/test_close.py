"""Close and the end of async with (S7.6, S7.5)."""

import asyncio
from datetime import timedelta

import pytest

from durable_queue import QueueClosedError, RunState, TaskStatus
from tests.core.engine.common import memory_only
from tests.core.engine.handlers import Handler
from tests.helpers.support import Other, Work


@memory_only
async def test_a_grace_is_a_duration(make_queue):
    """S7.5: a grace that is none is refused before anything stops."""
    queue = make_queue(stop_grace=None)
    await queue.start()
    with pytest.raises(TypeError, match="grace"):
        await queue.stop(grace="5")
    with pytest.raises(ValueError, match="grace"):
        await queue.stop(grace=timedelta(seconds=-1))
    with pytest.raises(TypeError, match="grace"):
        await queue.close(grace="1")

    assert queue.run_state is RunState.RUNNING
    assert not queue.is_closed


async def test_leaving_async_with_uses_the_stop_grace(make_queue, handler):
    """S7.5: `stop_grace` bounds the stop at the end of async with; None waits."""
    queue = make_queue(stop_grace=timedelta(0), work=handler)
    async with queue:
        task_id = await queue.enqueue(Work())
        await handler.began.wait()

    assert handler.cancelled.is_set()
    assert queue.is_closed
    assert (await queue.get_task(task_id)).status is TaskStatus.PENDING


async def test_close_ends_streams_and_leaves_the_reads(queue, storage):
    """S7.6: after close only the reads, stop and close work, and the storage is still open."""
    queue.register(Work, Handler())
    task_id = await queue.enqueue(Work())
    await queue.start(paused=True)
    waiting = asyncio.create_task(queue.wait(task_id))
    await asyncio.sleep(0)
    with queue.subscribe() as events:
        await queue.close()
        assert [event async for event in events] == []

    with pytest.raises(QueueClosedError):
        await waiting
    assert queue.is_closed
    assert (await queue.get_task(task_id)).id == task_id
    assert [task.id for task in await queue.get_tasks()] == [task_id]
    assert (await queue.counts())[TaskStatus.PENDING] == 1
    assert await queue.hand_offs() == []
    for call in (
        queue.start(),
        queue.pause(),
        queue.resume(),
        queue.drain(),
        queue.wait(task_id),
        queue.enqueue(Work()),
        queue.cancel(task_id),
        queue.cancel_group("g"),
        queue.retry(task_id),
        queue.delete(task_id),
        queue.purge(),
        queue.complete_hand_off(task_id, reference="r"),
        queue.fail_hand_off(task_id, "no", reference="r"),
    ):
        with pytest.raises(QueueClosedError):
            await call
    with pytest.raises(QueueClosedError):
        queue.register(Other, Handler())
    with pytest.raises(QueueClosedError):
        queue.subscribe()
    assert (await storage.get(task_id)).status is TaskStatus.PENDING


async def test_a_handler_that_ends_during_close_can_still_use_the_queue(queue, handler):
    """S7.6: close is a stop first; a running handler that enqueues its follow-up completes."""

    async def enqueue_last(task, context):
        await handler(task, context)
        return await queue.enqueue(Other())

    queue.register(Work, enqueue_last)
    queue.register(Other, handler)
    task_id = await queue.enqueue(Work())
    await queue.start()
    await handler.began.wait()
    closing = asyncio.create_task(queue.close())
    await asyncio.sleep(0)
    with pytest.raises(QueueClosedError):
        await queue.start()
    handler.released.set()
    await closing

    record = await queue.get_task(task_id)
    assert record.status is TaskStatus.COMPLETED
    assert (await queue.get_task(record.result)).status is TaskStatus.PENDING


@pytest.mark.parametrize("turns", range(1, 8))
async def test_a_wait_that_begins_during_a_close_is_told_of_the_close(queue, turns):
    """S7.6: also between the end of the stop and the end of the close."""
    queue.register(Work)
    task_id = await queue.enqueue(Work())
    await queue.start(paused=True)
    closing = asyncio.create_task(queue.close())
    for _ in range(turns):
        await asyncio.sleep(0)
    with pytest.raises(QueueClosedError):
        await queue.wait(task_id)
    await closing
