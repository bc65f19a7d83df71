"""An idle queue wakes up for its look at the file, and for nothing else (S3.4, S7.9)."""

import asyncio
import sqlite3
import sys
import weakref
from contextlib import closing
from threading import get_ident

import pytest

from durable_queue import DurableQueue, FakeQueueClock, Save, StorageError
from durable_queue.testing import run_until_idle
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._operations.maintenance import QUIET_POLLS
from tests.core.engine.handlers import succeed
from tests.helpers.support import Work
from tests.sqlite.disk_faults.injectors import pragma
from tests.sqlite.support import HOUR, SECOND, T0, execute, names, on_connection, task


@pytest.fixture(params=[False, True], ids=["own", "shared"])
async def idle(tmp_path, request):
    """A consumer's storage in which nothing has happened for a while."""
    async with SqliteQueueStorage(tmp_path / "queue.db", shared=request.param) as storage:
        await storage.acquire_consumer()
        await storage.save(task("a"))
        for _ in range(QUIET_POLLS + 2):
            await storage.changes_elsewhere()
        yield storage


async def test_a_look_that_finds_nothing_wakes_no_thread(idle):
    """S3.4: the way there and back would be three more wake-ups."""
    threads = set()
    await on_connection(
        idle, lambda database: database.set_trace_callback(lambda _: threads.add(get_ident()))
    )
    for _ in range(3 * QUIET_POLLS):
        assert await idle.changes_elsewhere() is None

    assert threads == {get_ident()}
    assert await pragma(idle, "busy_timeout") == 5000


async def test_a_commit_is_noticed_and_not_waited_for_in_the_event_loop(idle):
    """S7.9: the one who has the lock may need the loop to give it back."""
    with closing(sqlite3.connect(idle.path)) as other:
        other.execute("BEGIN EXCLUSIVE")
        other.execute("CREATE TABLE notes (text)")
        statements = []
        asked, loop = asyncio.Event(), asyncio.get_running_loop()

        def trace(statement):
            statements.append(statement)
            loop.call_soon_threadsafe(asked.set)

        await on_connection(idle, lambda database: database.set_trace_callback(trace))
        look = asyncio.ensure_future(idle.changes_elsewhere())
        await asked.wait()
        other.commit()

    assert statements[0] == "PRAGMA busy_timeout = 0"
    assert [await look, await idle.changes_elsewhere()].count([]) == 1


@pytest.mark.skipif(sys.platform == "win32", reason="Windows deletes no open file")
async def test_lost_files_are_noticed_while_idle(idle, path, tmp_path):
    """S10.9, S7.9: at the next look, also of a log that the application has turned on meanwhile."""
    execute(path, "PRAGMA journal_mode = WAL")
    for name in ("queue.db.lock", "queue.db-shm", "queue.db-wal"):
        for _ in range(3):
            await idle.changes_elsewhere()
        (tmp_path / name).unlink()
        await idle.changes_elsewhere()
        assert name in names(tmp_path)
    path.unlink()
    with pytest.raises(StorageError, match="moved, replaced or deleted"):
        await idle.changes_elsewhere()


async def test_a_later_task_needs_no_wake_up_of_its_own(path):
    """S12.2: a timer that is set anew at each look never comes to read the wall clock by itself."""
    armed = []

    class Clock(FakeQueueClock):
        def call_at(self, when, callback):
            armed.append(when)
            return super().call_at(when, callback)

    clock = Clock()
    async with (
        SqliteQueueStorage(path) as storage,
        DurableQueue(storage, clock=clock) as queue,
    ):
        queue.register(Work, succeed)
        later = await queue.enqueue(Work(), delay=HOUR)
        await run_until_idle(queue)
        armed.clear()
        for _ in range(4):
            clock.advance(SECOND / 2)
            await run_until_idle(queue)
        assert len(armed) == 4
        clock.advance(HOUR)
        assert (await queue.wait(later)).attempts == 1


async def test_an_idle_storage_keeps_neither_its_last_write_nor_its_last_answer(storage):
    """Either may hold many large records."""
    change = Save(task("a"))
    written = weakref.ref(change)
    await storage.apply([change])
    del change
    assert written() is None

    answer = weakref.ref(await storage.survey(T0))
    assert answer() is None
