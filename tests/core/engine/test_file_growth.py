"""The database and its write-ahead log stay of a bounded size (S10.11)."""

import sqlite3
from contextlib import closing

import pytest

from durable_queue import DurableQueue, TaskCompleted
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._file import opening
from tests.core.engine.common import SECOND
from tests.core.engine.handlers import succeed
from tests.helpers.support import Anything
from tests.sqlite.support import execute

pytestmark = pytest.mark.slow

MIB = 1024 * 1024


def size_of(file):
    """Return the size of a file; 0 when there is none."""
    return file.stat().st_size if file.exists() else 0


def log_size(file):
    """Return the size of its write-ahead log."""
    return size_of(file.with_name(f"{file.name}-wal"))


async def run_tasks(queue, tasks, *, at_once):
    """Enqueue some tasks and run them, again and again."""
    for first in range(0, len(tasks), at_once):
        await queue.enqueue_all(tasks[first : first + at_once])
        await queue.drain()


@pytest.mark.parametrize("leaves", ["half-way", "at the end"])
async def test_a_log_that_a_reader_kept_long_shrinks_when_the_reader_has_gone(
    clock, tmp_path, monkeypatch, leaves
):
    """S10.11: idle for a second, the queue has the log within its bound again, without a write; close removes it."""
    file = tmp_path / "queue.db"
    # The real bound, 64 MiB, is one of the settings in `test_the_connection_is_set_up`; this one costs fewer bytes.
    monkeypatch.setattr(opening, "WAL_LIMIT", 8 * MIB)
    async with SqliteQueueStorage(file) as storage:
        queue = DurableQueue(storage, clock=clock)
        queue.register(Anything, succeed)
        await queue.start()
        large = [Anything("x" * MIB) for _ in range(12)]
        with closing(sqlite3.connect(file, isolation_level=None)) as reader:
            reader.execute("BEGIN")
            reader.execute("SELECT count(*) FROM tasks").fetchall()
            await run_tasks(queue, large, at_once=4)
            assert log_size(file) > 12 * MIB
            clock.advance(SECOND)
            await queue.drain()
            # What the reader sees is in the log: it has to stay.
            assert reader.execute("SELECT count(*) FROM tasks").fetchall() == [(0,)]
        if leaves == "half-way":
            await run_tasks(queue, large, at_once=4)
        clock.advance(SECOND)
        await queue.drain()
        assert log_size(file) <= 8 * MIB
        await queue.close()
    assert log_size(file) == 0


async def test_what_is_half_read_from_the_library_keeps_no_log(clock, tmp_path):
    """S10.11: a listing that was left in the middle, and an unread subscription, hold no state of the file."""
    file = tmp_path / "queue.db"
    async with SqliteQueueStorage(file) as storage:
        queue = DurableQueue(storage, clock=clock)
        queue.register(Anything, succeed)
        await queue.start()
        with queue.subscribe(TaskCompleted) as events:
            await run_tasks(queue, [Anything(n) for n in range(100)], at_once=100)
            await anext(events)
            page = await queue.get_tasks(limit=10)
            assert len(await queue.get_tasks(limit=10, after=page[-1])) == 10

            await run_tasks(queue, [Anything("x" * 100_000) for _ in range(150)], at_once=10)

            # SQLite begins the log anew after some 4 MiB: fifteen million bytes have gone through it.
            assert log_size(file) < 10 * MIB
        await queue.close()


async def test_the_room_of_deleted_tasks_is_used_again(clock, tmp_path):
    """S6.4: as many tasks as before a purge of everything make the file grow by less than a tenth."""
    file = tmp_path / "queue.db"
    sizes = []
    for _ in range(2):
        async with SqliteQueueStorage(file) as storage:
            queue = DurableQueue(storage, clock=clock, max_concurrent_tasks=16)
            queue.register(Anything, succeed)
            async with queue:
                # Enough for many pages of each table and index.
                await run_tasks(queue, [Anything("x" * 200) for _ in range(1000)], at_once=500)
                if not sizes:
                    assert await queue.purge() == 1000
        sizes.append(size_of(file))
    assert sizes[0] > 100 * 4096
    assert sizes[1] < 1.1 * sizes[0]


@pytest.mark.parametrize(("is_request", "calls"), [(False, 2000), (True, 200)])
@pytest.mark.long
async def test_replacing_calls_leave_one_record_and_a_file_that_stops_growing(
    clock, tmp_path, is_request, calls
):
    """S2.16."""
    file, pages = tmp_path / "queue.db", []
    async with (
        SqliteQueueStorage(file, synchronous="NORMAL") as storage,
        SqliteQueueStorage(file, synchronous="NORMAL") as other,
        DurableQueue(storage, clock=clock) as consumer,
    ):
        queue = DurableQueue(other, clock=clock) if is_request else consumer
        queue.register(Anything)
        for _ in range(2):
            for number in range(calls // 2):
                text = f"{number:05}" * (1 + number % 10 * 300)
                await queue.enqueue(Anything(text), deduplication_key="k", replace=True, delay=3)
            pages.append(execute(file, "PRAGMA page_count"))

        assert [task.payload for task in await queue.get_tasks()] == [{"value": text}]
        assert pages[1] == pages[0]
        await queue.close()
