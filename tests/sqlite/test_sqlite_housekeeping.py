"""The files stay small: room is given back, and the log of a quiet database is brought into it (S17)."""

import sqlite3
from contextlib import closing
from datetime import timedelta

import pytest

from durable_queue import DurableQueue, StorageError, TaskStatus
from durable_queue.testing import run_until_idle
from tests.helpers.support import Anything
from tests.sqlite.support import (
    execute,
    on_connection,
    other_connection,
    query,
    run_python,
    with_mount,
)

pytestmark = pytest.mark.medium

MIB = 1024 * 1024
LOOK = timedelta(milliseconds=500)
QUIET = 12
"""Looks until a log that nobody writes to must have been seen to."""


@pytest.fixture(name="queue")
async def _queue(storage, clock):
    queue = DurableQueue(storage, clock=clock)
    queue.register(Anything, lambda task, context: None)
    async with queue:
        yield queue


def size_of(path):
    return path.stat().st_size


def log_size(path):
    return size_of(path.with_name("queue.db-wal"))


async def pass_time(queue, clock, looks):
    """Let the queue look at its storage so many times."""
    for _ in range(looks):
        clock.advance(LOOK)
        await run_until_idle(queue)


def pages_in_file_alone(path):
    """Return how many pages the database has without its log."""
    with closing(sqlite3.connect(f"file:{path}?mode=ro&immutable=1", uri=True)) as database:
        return int(database.execute("PRAGMA page_count").fetchall()[0][0])


@pytest.mark.parametrize("is_large", [False, True])
async def test_the_log_of_a_quiet_queue_is_brought_into_the_file(path, queue, clock, is_large):
    """S17.10: after some seconds without a write the file has everything; a log above 1 MiB is emptied."""
    await queue.wait(await queue.enqueue(Anything("x" * (3 * MIB // 2) if is_large else "x")))
    before = log_size(path)
    pages = execute(path, "PRAGMA page_count")[0][0]
    assert pages_in_file_alone(path) < pages
    await pass_time(queue, clock, QUIET)

    assert pages_in_file_alone(path) == pages
    assert log_size(path) == (0 if is_large else before)


async def test_a_reader_is_not_waited_for_and_the_log_goes_when_it_has_gone(path, storage, queue, clock):
    """S17.10: what somebody still reads stays in the log; the next looks try again."""
    with other_connection(path) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM tasks").fetchall()
        await queue.wait(await queue.enqueue(Anything("x" * 2 * MIB)))
        statements = []
        await on_connection(storage, lambda database: database.set_trace_callback(statements.append))
        await pass_time(queue, clock, QUIET)
        assert (
            statements[statements.index("PRAGMA wal_checkpoint(TRUNCATE)") - 1] == "PRAGMA busy_timeout = 0"
        )
        assert log_size(path) > 2 * MIB
        assert reader.execute("SELECT count(*) FROM tasks").fetchall() == [(0,)]
    await pass_time(queue, clock, QUIET)

    assert log_size(path) == 0


async def test_compact_gives_the_room_of_deleted_tasks_back(path, storage, queue):
    """S17.9: while the queue runs; what is left is as it was, and the queue goes on."""
    kept = await queue.enqueue(Anything("kept"), delay=timedelta(days=1))
    for _ in range(4):
        await queue.enqueue(Anything("x" * MIB))
    await run_until_idle(queue)
    before = await queue.get_task(kept)
    assert await queue.purge() == 4
    size = size_of(path)
    freed = await storage.compact()

    assert freed > 4 * MIB
    assert size_of(path) < size - 4 * MIB
    assert log_size(path) == 0
    assert await queue.get_task(kept) == before
    assert (await queue.wait(await queue.enqueue(Anything(1)))).status is TaskStatus.COMPLETED
    assert await storage.compact() <= 0
    assert await query(storage, "PRAGMA temp_store") == [(2,)]


async def test_a_compact_that_fails_changes_nothing(path, storage, queue):
    """S17.9: another program that writes makes it give up, and the queue goes on."""
    await queue.wait(await queue.enqueue(Anything(1)))
    await query(storage, "PRAGMA busy_timeout = 0")
    with other_connection(path) as writer:
        writer.execute("BEGIN IMMEDIATE")
        with pytest.raises(StorageError, match="compact failed"):
            await storage.compact()
        writer.execute("ROLLBACK")

    assert (await queue.wait(await queue.enqueue(Anything(2)))).status is TaskStatus.COMPLETED
    assert len(await queue.get_tasks()) == 2


COMPACT = """
    import asyncio, sys
    from durable_queue_sqlite import SqliteQueueStorage
    from tests.sqlite.support import task

    async def main():
        async with SqliteQueueStorage(sys.argv[1]) as storage:
            # More than SQLite keeps in memory.
            for name in ("a", "b", "c"):
                await storage.save(task(name, payload={"x": "x" * 16_000_000}))
            try:
                await storage.compact()
            except Exception as error:
                print(error.kind, error)

    asyncio.run(main())
"""


@pytest.mark.slow
def test_a_small_folder_for_temporary_files_is_named(path, tmp_path, monkeypatch):
    """S17.9: the disk of the database has room enough, so "disk is full" would lead astray."""
    (tmp_path / "small").mkdir()
    monkeypatch.setenv("SQLITE_TMPDIR", str(tmp_path / "small"))
    small = with_mount('mount -t tmpfs -o size=1m small "$0"', tmp_path / "small")

    said = run_python(COMPACT, path, within=small)

    assert said.startswith("full ")
    assert "the environment variable SQLITE_TMPDIR names another folder" in said
