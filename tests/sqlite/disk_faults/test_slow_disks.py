"""A disk on which every commit takes its time: the program goes on, and few commits carry much (S2.1, S10.1)."""

import asyncio
import sqlite3
import time
from contextlib import asynccontextmanager, closing
from threading import Event

import pytest

from durable_queue import DurableQueue, TaskStarted, TaskStatus
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._connection import Yielding
from tests.core.engine.handlers import succeed
from tests.helpers.support import Other, Work
from tests.helpers.waiting import DEADLINE
from tests.sqlite.disk_faults.load import CALLS, SLOTS, Load
from tests.sqlite.support import on_connection

pytestmark = pytest.mark.slow


@asynccontextmanager
async def at_each_commit(storage, action):
    """Do something in the storage's thread whenever a commit begins, as long as a block runs."""

    def trace(statement):
        if statement == "COMMIT":
            action()

    await on_connection(storage, lambda database: database.set_trace_callback(trace))
    yield
    await on_connection(storage, lambda database: database.set_trace_callback(None))


async def test_the_program_goes_on_while_a_commit_takes_its_time(file):
    """S2.1: the event loop and the handlers in it run on, and the enqueue returns only when its commit is through."""
    loop, commit_began, others_went_on = asyncio.get_running_loop(), asyncio.Event(), Event()

    async def work_on(task, context):
        await commit_began.wait()
        for _ in range(1000):
            assert not enqueueing.done()
            await asyncio.sleep(0)
        others_went_on.set()

    def hang():
        loop.call_soon_threadsafe(commit_began.set)
        # Ends by itself only where the event loop waits for the commit.
        others_went_on.wait(timeout=DEADLINE)

    async with SqliteQueueStorage(file) as storage:
        queue = DurableQueue(storage, max_concurrent_tasks=2)
        queue.register(Other, work_on)
        queue.register(Work, succeed)
        async with queue:
            with queue.subscribe(TaskStarted) as starts:
                busy = await queue.enqueue(Other())
                await anext(starts)
            async with at_each_commit(storage, hang):
                enqueueing = asyncio.create_task(queue.enqueue(Work(1)))
                assert (await queue.wait(await enqueueing)).status is TaskStatus.COMPLETED
            assert (await queue.wait(busy)).status is TaskStatus.COMPLETED


async def test_a_disk_that_is_slow_all_the_time_changes_no_outcome(file, clock):
    """S10.1: calls and outcomes collect behind each commit; every task ends as it has to, started as often."""
    async with SqliteQueueStorage(file) as storage:
        queue = DurableQueue(storage, clock=clock, max_concurrent_tasks=SLOTS)
        load = Load(queue, clock)
        async with at_each_commit(storage, lambda: time.sleep(0.01)):
            await load.begin()
            load.release()
            await asyncio.gather(*map(load.call, CALLS))
            await load.check_ends()
        await queue.close()


async def test_a_loop_that_waits_for_a_lock_has_its_rest(file, monkeypatch):
    """S10.1: while another program locks the file, the loop is woken ever more seldom to see whether it is too busy."""
    looks, look = 0, Yielding._check

    def count(self):
        nonlocal looks
        looks += 1
        look(self)

    monkeypatch.setattr(Yielding, "_check", count)
    async with SqliteQueueStorage(file) as storage:
        queue = DurableQueue(storage)
        queue.register(Work)
        with closing(sqlite3.connect(file, isolation_level=None)) as other:
            other.execute("BEGIN IMMEDIATE")
            enqueueing = asyncio.create_task(queue.enqueue(Work(1)))
            done, _ = await asyncio.wait([enqueueing], timeout=0.5)
            assert not done
            other.execute("COMMIT")
        await enqueueing
    assert 0 < looks < 150
