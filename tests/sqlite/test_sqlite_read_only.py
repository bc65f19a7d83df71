"""A look at a file that leaves it as it is."""

import os
import shutil

import pytest

from durable_queue import DurableQueue, ReasonKind, SchemaTooNewError, StorageError
from durable_queue_sqlite import ReadOnlySqliteStorage, SqliteQueueStorage
from tests.sqlite.support import execute, task, undo_migrations


def contents(path):
    return {file.name: file.read_bytes() for file in path.parent.iterdir() if not file.name.endswith("-shm")}


@pytest.mark.medium
@pytest.mark.parametrize("kind", ["own", "shared", "older", "killed", "no permission"])
async def test_reading_changes_nothing(path, tmp_path_factory, monkeypatch, kind):
    """S19.11: nor does a backup, or a write that is refused."""
    other = tmp_path_factory.mktemp("other")
    async with SqliteQueueStorage(path, shared=kind == "shared") as storage:
        await storage.save(task("a"))
        if kind == "killed":
            path = shutil.copytree(path.parent, other / "killed") / path.name
    if kind == "older":
        undo_migrations(path, 2)
        execute(path, "PRAGMA user_version = 2")
    elif kind == "no permission":
        monkeypatch.setattr(os, "access", lambda file, mode: not mode & os.W_OK)  # root may write anything
    before = contents(path)

    async with ReadOnlySqliteStorage(path) as storage:
        queue = DurableQueue(storage)
        assert (await queue.get_tasks(), (await queue.health()).ready, await storage.is_intact()) == (
            [task("a")],
            1,
            True,
        )
        assert storage.is_live is (kind not in ("older", "no permission"))
        for write in (queue.cancel("a"), queue.start(), storage.save(task("b")), storage.compact()):
            with pytest.raises(StorageError, match="read-only"):
                await write
        await storage.backup(other / "copy.db")
    async with ReadOnlySqliteStorage(other / "copy.db") as copy:
        assert await copy.get_all() == [task("a")]
    assert contents(path) == before


@pytest.mark.parametrize(
    ("statements", "error", "text"),
    [
        ([], StorageError, "no such file"),
        (["CREATE TABLE notes (text)"], StorageError, "not the file of a queue"),
        (["PRAGMA application_id = 0x64517565", "PRAGMA user_version = 99"], SchemaTooNewError, "upgrade"),
    ],
)
async def test_other_files_are_refused(path, statements, error, text):
    for statement in statements:
        execute(path, statement)
    before = contents(path)
    with pytest.raises(error, match=text):
        await ReadOnlySqliteStorage.open(path)
    assert contents(path) == before


async def test_a_file_in_use_needs_write_permission(path, monkeypatch):
    async with SqliteQueueStorage(path):
        monkeypatch.setattr(os, "access", lambda file, mode: not mode & os.W_OK)
        with pytest.raises(StorageError, match="as its owner"):
            await ReadOnlySqliteStorage.open(path)


async def test_a_live_consumer_is_asked_and_a_snapshot_stands_still(path):
    async with (
        SqliteQueueStorage(path) as storage,
        DurableQueue(storage) as consumer,
        ReadOnlySqliteStorage(path) as file,
    ):
        await consumer.pause()
        queue = DurableQueue(file)
        async with file.snapshot():
            await storage.save(task("a"))
            assert await queue.get_tasks(newest_first=True) == await queue.get_tasks() == []
        assert (await queue.explain("a")).reasons[-1].kind is ReasonKind.QUEUE_PAUSED
        assert (await queue.consumer()).pid == os.getpid()
