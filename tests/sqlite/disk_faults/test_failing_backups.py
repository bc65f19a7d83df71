"""A backup that meets a lock, a lost or damaged file, a wrong name or Ctrl+C (S2.1)."""

import asyncio
import gc
import os
import sqlite3
import sys
from contextlib import closing
from threading import Event

import pytest

from durable_queue import StorageError
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._file import opening
from durable_queue_sqlite._operations import maintenance
from tests.sqlite.disk_faults.injectors import DAMAGED
from tests.sqlite.support import execute, names, task

pytestmark = pytest.mark.slow

posix = pytest.mark.skipif(sys.platform == "win32", reason="Windows moves no open file and syncs no folder")


@pytest.fixture
async def source(storage, tmp_path):
    """An open storage with one task, and a good copy of it."""
    await storage.save(task("a"))
    await storage.backup(tmp_path / "copy.db")
    return storage


@posix
@pytest.mark.parametrize("replaced", [False, True])
async def test_a_file_that_is_gone_is_not_copied(file, tmp_path, source, replaced):
    """S2.1, S10.18: an empty file in its place would replace the good copy, and to open it would delete the log."""
    file.rename(tmp_path / "moved.db")
    if replaced:
        file.touch()
    with pytest.raises(StorageError) as refused:
        await source.backup(tmp_path / "copy.db", replace=True)

    assert refused.value.kind == "missing"
    assert "queue.db-wal" in names(tmp_path)
    assert execute(tmp_path / "copy.db", "SELECT id FROM tasks") == [("a",)]


async def test_a_damaged_file_replaces_no_copy(file, tmp_path, source):
    """S2.1, S10.18: that is when the last copy is needed; under a new name, what is left can be saved."""
    async with DAMAGED.lasts(source, file):
        with pytest.raises(StorageError) as refused:
            await source.backup(tmp_path / "copy.db", replace=True)
        await source.backup(tmp_path / "rest.db")

    assert refused.value.kind == "damaged"
    assert execute(tmp_path / "copy.db", "SELECT id FROM tasks") == [("a",)]


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("suffix", ["", "-wal", "-shm", "-journal", ".lock"])
async def test_no_file_of_the_queue_is_replaced_by_its_copy(file, tmp_path, suffix, shared):
    """S2.1, S10.18: tasks would be lost, or the file would never open again."""
    async with SqliteQueueStorage(file, shared=shared) as storage:
        with pytest.raises(StorageError):
            await storage.backup(tmp_path / f"queue.db{suffix}", replace=True)


@pytest.mark.parametrize(
    "name", ["n" * 250, "n" * 300, "copy.db/below"], ids=["long", "longer", "below a file"]
)
async def test_a_name_that_the_system_refuses(tmp_path, source, name):
    """S2.1: it is a StorageError as any other."""
    with pytest.raises(StorageError, match="the copy failed"):
        await source.backup(tmp_path / name)


async def test_a_locked_file_is_not_copied(tmp_path, monkeypatch):
    """S2.1: without a log, a writer keeps readers out."""
    monkeypatch.setattr(opening, "BUSY_SECONDS", 0)
    async with SqliteQueueStorage(tmp_path / "app.db", shared=True) as storage:
        with closing(sqlite3.connect(storage.path)) as other:
            other.execute("BEGIN EXCLUSIVE")
            with pytest.raises(StorageError) as refused:
                await storage.backup(tmp_path / "copy.db")

    assert refused.value.kind == "locked"


async def test_what_a_killed_backup_has_left_is_deleted(tmp_path, source):
    """S2.1, S10.18: but not a copy that is on its way, nor anything else."""
    left, foreign, fresh = (
        tmp_path / f"copy.db.{name}.part" for name in ("0123abcd", "download", "abcd0123")
    )
    for file in (left, foreign, fresh):
        file.touch()
        os.utime(file, None if file is fresh else (0, 0))
    await source.backup(tmp_path / "copy.db", replace=True)

    assert {name for name in names(tmp_path) if name.endswith(".part")} == {foreign.name, fresh.name}


@posix
async def test_the_name_of_a_copy_is_on_the_disk(tmp_path, source, monkeypatch):
    """S2.1: a power cut could take back a move that is not."""
    synced = []
    monkeypatch.setattr(os, "fsync", lambda folder: synced.append(os.listdir(folder)))  # noqa: PTH208 - a descriptor
    await source.backup(tmp_path / "new.db")

    assert ["new.db" in listed for listed in synced] == [True]


@pytest.mark.parametrize("times", [1, 2])
async def test_a_cancelled_backup_ends_without_a_word(tmp_path, source, monkeypatch, caplog, times):
    """S2.7: nothing goes on behind the caller's back, and Ctrl+C prints no traceback of the copy."""
    began, released = Event(), Event()

    def hold(_):
        began.set()
        released.wait()

    monkeypatch.setattr(maintenance, "_begin_snapshot", hold)
    copying = asyncio.ensure_future(source.backup(tmp_path / "new.db"))
    await asyncio.to_thread(began.wait)
    for _ in range(times):
        copying.cancel()
        await source.get("a")
    has_left_early = copying.done()
    released.set()
    await asyncio.wait([copying])

    assert (has_left_early, copying.cancelled()) == (False, True)
    del copying
    await source.get("a")
    gc.collect()
    assert "never retrieved" not in caplog.text
