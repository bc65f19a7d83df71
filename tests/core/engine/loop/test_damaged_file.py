"""Damage in the file that is met while the queue runs (S10.1, S10.2).

The queue cannot know whether a file comes back, from a copy or with its disk: so damage is a fault of the storage like
any other. Nothing that has to be read through it starts, one attempt a second looks whether it is still there, and the
log gets ever fewer lines.
"""

import asyncio
import logging
from contextlib import asynccontextmanager

import pytest

from durable_queue import DurableQueue, QueueStorageFailure
from durable_queue.testing import crash
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._file import opening
from durable_queue_sqlite._file.opening import PAGE_BYTES
from tests.core.engine.common import SECOND
from tests.core.engine.fault_support import come_to_rest, time_goes_on
from tests.helpers.support import Anything
from tests.sqlite.support import execute, on_connection

pytestmark = pytest.mark.medium

PAGE = PAGE_BYTES
SLOTS = 4


async def fill(file):
    """Make a file with a task, 300 that depend on it and 300 that do not; return the first one's id."""
    async with SqliteQueueStorage(file) as storage:
        queue = DurableQueue(storage)
        queue.register(Anything)
        first = await queue.enqueue(Anything("first"))
        await queue.enqueue_all([Anything("x" * 200) for _ in range(300)], depends_on=[first])
        await queue.enqueue_all([Anything("x" * 200) for _ in range(300)])
        await queue.close()
    return first


def damage(file, name, *, last_leaf):
    """Overwrite the root page of a table or index, or the last of its leaves, with 0xFF."""
    [(page,)] = execute(file, "SELECT rootpage FROM sqlite_master WHERE name = ?", name)
    with file.open("r+b") as opened:
        if last_leaf:
            opened.seek((page - 1) * PAGE)
            kind, right_most = opened.read(1)[0], slice(7, 11)
            assert kind in (2, 5), "the root is a leaf itself"
            page = int.from_bytes(opened.read(PAGE)[right_most])
        opened.seek((page - 1) * PAGE)
        opened.write(b"\xff" * PAGE)


@pytest.mark.parametrize(
    ("damaged", "last_leaf"),
    [("payloads", False), ("results", False), ("edges", False), ("tasks", True), ("by_readiness", True)],
)
async def test_damage_met_at_run_time_ends_the_claims_quietly(
    clock, tmp_path, caplog, monkeypatch, damaged, last_leaf
):
    """S10.2: an event names the file and the damage; no handler starts twice, no loop spins, calls are answered."""
    caplog.set_level(logging.DEBUG, "durable_queue")
    monkeypatch.setattr(opening, "_MAX_CHECKED_BYTES", 0)  # or the damage would be found at open
    file = tmp_path / "queue.db"
    first = await fill(file)
    damage(file, damaged, last_leaf=last_leaf)
    starts = []
    statements = []

    async def work(task, context):
        starts.append(context.task_id)

    async with SqliteQueueStorage(file) as storage:
        queue = DurableQueue(storage, clock=clock, max_concurrent_tasks=SLOTS)
        queue.register(Anything, work)
        await on_connection(storage, lambda database: database.set_trace_callback(statements.append))
        with queue.subscribe(QueueStorageFailure) as failures:
            async with crashing(queue):
                failure = await anext(failures)
                assert str(file) in str(failure.error)
                assert "malformed" in str(failure.error)
                for _ in range(10):
                    clock.advance(SECOND)
                    await come_to_rest(storage, statements.__len__)
                begun, executed = len(starts), len(statements)
                # No more than a look a second, or a write of each slot.
                assert 1 <= len(failures.take()) <= 10 * (SLOTS + 1)
                assert len(caplog.records) < 20

                # While the clock stands still nothing new is tried.
                for _ in range(20):
                    await come_to_rest(storage, statements.__len__)
                assert failures.take() == []
                assert len(statements) == executed
                assert len(set(starts)) == len(starts) == begun < 601

                assert sum((await queue.counts()).values()) == 601
                for answer in await answers_of(queue, clock, first):
                    assert not isinstance(answer, Exception) or "malformed" in str(answer)


@asynccontextmanager
async def crashing(queue):
    """Run a queue during a block; a stop afterwards would wait for what cannot be written."""
    await queue.start()
    try:
        yield
    finally:
        await crash(queue)


async def answers_of(queue, clock, task_id):
    """Make calls of several kinds, and return what they have returned or raised."""
    calls = (
        queue.get_task(task_id),
        queue.get_tasks(limit=5),
        queue.enqueue(Anything()),
        queue.cancel(task_id),
    )
    async with time_goes_on(queue, clock):
        clock.advance(SECOND)
        return await asyncio.gather(*calls, return_exceptions=True)
