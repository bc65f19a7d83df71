"""The timeout of a wait also holds for its reads (S7.16)."""

import asyncio
import sqlite3
import time
from contextlib import closing

import pytest

from durable_queue import TaskStatus
from durable_queue._core.engine.methods import waits
from tests.core.engine.common import SECOND, run_all
from tests.core.engine.handlers import succeed
from tests.helpers.support import Work
from tests.helpers.waiting import eventually

WAITS = {
    "wait": lambda queue, task_id, timeout: queue.wait(task_id, timeout=timeout),
    "result": lambda queue, task_id, timeout: queue.result(task_id, timeout=timeout),
    "wait_all": lambda queue, task_id, timeout: queue.wait_all([task_id], timeout=timeout),
    "wait_group": lambda queue, task_id, timeout: queue.wait_group("group", timeout=timeout),
}


@pytest.mark.parametrize("storage", ["sqlite"], indirect=True)
@pytest.mark.parametrize("wait", WAITS.values(), ids=WAITS)
async def test_a_read_behind_a_locked_write_times_out(make_queue, storage, clock, wait, monkeypatch):
    """S7.16: the write goes on waiting, and succeeds."""
    monkeypatch.setattr(waits, "MIN_READ_SECONDS", 0.01)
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


@pytest.mark.parametrize("timeout", [0, 5])
async def test_a_task_that_has_ended_is_found_however_far_the_clock_moves(make_queue, flaky, clock, timeout):
    """S7.16."""
    queue = make_queue(storage=flaky, work=succeed)
    task_id = await queue.enqueue(Work())
    await run_all(queue)
    reading = flaky.gate("get")
    waiting = asyncio.ensure_future(queue.wait(task_id, timeout=timeout))
    await reading.reached()

    clock.advance(10)
    reading.release()

    assert (await waiting).status is TaskStatus.COMPLETED


@pytest.mark.slow
@pytest.mark.parametrize("storage", ["sqlite"], indirect=True)
async def test_a_blocked_loop_does_not_count_against_the_storage(make_queue, flaky):
    """S7.16."""
    queue = make_queue(storage=flaky, work=succeed, clock=None)
    task_id = await queue.enqueue(Work())
    await run_all(queue)
    reading = flaky.gate("get")
    waiting = asyncio.ensure_future(queue.wait(task_id, timeout=0))
    await reading.reached()

    time.sleep(waits.MIN_READ_SECONDS * 1.2)  # noqa: ASYNC251 - as an application might
    reading.release()

    assert (await waiting).status is TaskStatus.COMPLETED
