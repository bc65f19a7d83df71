"""Copies of a file that is in use (S2.1)."""

import asyncio
import stat
import sys
import threading

import pytest

from durable_queue import DurableQueue, RetryPolicy, StorageError, TaskStatus
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._operations.maintenance import Backup
from tests.core.engine.common import NOW
from tests.core.engine.handlers import Handler, succeed
from tests.helpers.support import Work
from tests.sqlite.support import execute, ids, names, task

pytestmark = pytest.mark.medium


async def test_a_queue_over_a_copy_goes_on_from_that_moment(path, tmp_path):
    """S2.1, S7.1: what runs counts as interrupted there, and the first queue notices nothing."""
    copy = tmp_path / "copy.db"
    async with SqliteQueueStorage(path) as storage, DurableQueue(storage) as queue:
        handler = Handler()
        queue.register(Work, handler, retry_policy=RetryPolicy.fixed(max_attempts=2, delay=NOW))
        running = await queue.enqueue(Work(1))
        await handler.began.wait()
        await storage.backup(copy)
        handler.released.set()

        assert (await queue.wait(running)).attempts == 1
        async with SqliteQueueStorage(copy) as copied, DurableQueue(copied) as second:
            second.register(Work, succeed)
            ended = await second.wait(running)
            assert (ended.status, ended.attempts) == (TaskStatus.COMPLETED, 2)
    assert sys.platform == "win32" or stat.S_IMODE(copy.stat().st_mode) == 0o600


async def test_a_copy_is_of_one_moment_while_others_write(path, tmp_path):
    """S2.1: each pair of tasks is there whole or not at all, and the writes do not keep the copy from its end."""
    async with SqliteQueueStorage(path) as storage:
        await storage.save(task("large", payload={"x": "x" * 12_000_000}))
        copying = asyncio.ensure_future(storage.backup(tmp_path / "copy.db"))
        written = 0
        while not copying.done():
            await storage.save(task(f"{written}"))
            written += 1
        await copying

    copied = execute(tmp_path / "copy.db", 'SELECT id FROM tasks ORDER BY "row"')
    assert copied == [("large",), *((f"{n}",) for n in range(len(copied) - 1))]
    assert 1 < len(copied) <= written + 1
    assert execute(tmp_path / "copy.db", "PRAGMA integrity_check") == [("ok",)]


async def test_a_file_is_replaced_on_demand_alone(path, tmp_path):
    """S2.1: the last copy stays until the next one is whole."""
    copy = tmp_path / "copy.db"
    async with SqliteQueueStorage(path) as storage:
        await storage.backup(copy)
        await storage.save(task("a"))
        with pytest.raises(StorageError, match="the file already exists; replace=True replaces it"):
            await storage.backup(copy)
        assert execute(copy, "SELECT id FROM tasks") == []
        await storage.backup(copy, replace=True)
        assert execute(copy, "SELECT id FROM tasks") == [("a",)]


async def test_a_database_in_use_is_not_replaced(storage, tmp_path):
    """S2.1: SQLite would write its log, which stays, into the copy."""
    await storage.save(task("a"))
    async with SqliteQueueStorage(tmp_path / "other.db") as other:
        for target in ("queue.db", "other.db"):
            with pytest.raises(StorageError, match=f"{target}-wal belongs to a database that is open"):
                await storage.backup(tmp_path / target, replace=True)
        assert ids(await other.get_all()) == []
    assert ids(await storage.get_all()) == ["a"]


async def test_the_refusal_names_the_way_out_of_an_empty_log(storage, tmp_path):
    """S2.1, S10.18: Apple's SQLite leaves one when it closes a database."""
    copy, log = tmp_path / "copy.db", tmp_path / "copy.db-wal"
    await storage.backup(copy)
    log.touch()

    with pytest.raises(StorageError, match=r"copy\.db-wal is then still there and empty.*delete that file"):
        await storage.backup(copy, replace=True)

    log.unlink()
    await storage.backup(copy, replace=True)


async def test_nothing_is_left_of_a_copy_that_failed_or_was_cancelled(storage, tmp_path, monkeypatch):
    """S2.1, S2.7: a call that was cancelled has ended when it raises."""
    begun, write = threading.Event(), Backup._write

    def write_when_cancelled(backup, *arguments):
        begun.set()
        backup._is_cancelled.wait(60)
        write(backup, *arguments)

    await storage.save(task("a"))
    before = names(tmp_path)
    with pytest.raises(StorageError, match="the copy failed") as refused:
        await storage.backup(tmp_path / "none" / "copy.db")
    assert refused.value.kind == "missing"
    monkeypatch.setattr(Backup, "_write", write_when_cancelled)
    copying = asyncio.ensure_future(storage.backup(tmp_path / "copy.db"))
    assert await asyncio.to_thread(begun.wait, 60)
    copying.cancel()
    with pytest.raises(asyncio.CancelledError):
        await copying
    assert names(tmp_path) == before


async def test_a_database_in_memory_can_be_copied_to_a_file(path, tmp_path):
    """S2.1: and a file not into memory, where nobody would find it."""
    async with SqliteQueueStorage(":memory:") as storage:
        await storage.save(task("a"))
        await storage.backup(tmp_path / "copy.db")
        with pytest.raises(ValueError, match="path must name a file"):
            await storage.backup(":memory:")

    assert execute(tmp_path / "copy.db", "SELECT id FROM tasks") == [("a",)]
