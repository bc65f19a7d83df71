"""The timeout of a wait also holds for its reads (S7.16)."""

import asyncio
import sqlite3
from contextlib import closing

import pytest

from durable_queue import TaskStatus
from durable_queue._engine.calls.waits import MIN_READ_TIMEOUT
from tests.queue.common import SECOND, run_all
from tests.queue.handlers import succeed
from tests.support import Work
from tests.waiting import eventually

WAITS = {
    "wait": lambda queue, task_id, timeout: queue.wait(task_id, timeout=timeout),
    "result": lambda queue, task_id, timeout: queue.result(task_id, timeout=timeout),
    "wait_all": lambda queue, task_id, timeout: queue.wait_all([task_id], timeout=timeout),
    "wait_group": lambda queue, task_id, timeout: queue.wait_group("group", timeout=timeout),
}


@pytest.mark.parametrize("storage", ["sqlite"], indirect=True)
@pytest.mark.parametrize("wait", WAITS.values(), ids=WAITS)
async def test_a_read_behind_a_locked_write_times_out(make_queue, storage, clock, wait):
    """S7.16: the write goes on waiting, and succeeds."""
    queue = make_queue()
    queue.register(Work)
    task_id = await queue.enqueue(Work(), group="group")
    with closing(sqlite3.connect(storage.path)) as other:
        other.execute("BEGIN IMMEDIATE")
        enqueueing = asyncio.ensure_future(queue.enqueue(Work()))
        await eventually(lambda: not storage._connection._yielding.is_idle)
        waiting = asyncio.ensure_future(wait(queue, task_id, SECOND))
        await eventually(clock.next_timer_at)

        clock.advance(SECOND)

        with pytest.raises(TimeoutError):
            await waiting
        assert not enqueueing.done()
    await enqueueing


async def test_a_timeout_of_zero_still_finds_an_ended_task(make_queue, flaky, clock):
    """S7.16."""
    queue = make_queue(storage=flaky, work=succeed)
    task_id = await queue.enqueue(Work())
    await run_all(queue)
    reading = flaky.gate("get")
    waiting = asyncio.ensure_future(queue.wait(task_id, timeout=0))
    await reading.reached()

    clock.advance(MIN_READ_TIMEOUT * 0.9)
    reading.release()

    assert (await waiting).status is TaskStatus.COMPLETED
