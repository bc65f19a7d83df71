"""The page size of a file, and what a lone write costs in bytes and statements."""

import os

import pytest

from durable_queue import Delete, DurableQueue, TaskStatus
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._file import place
from tests.helpers.platforms import needs_linux, needs_posix
from tests.helpers.support import Work
from tests.sqlite.support import execute, ids, other_connection, query, save_all, task, waiting

pytestmark = pytest.mark.medium


def page_size(path):
    return execute(path, "PRAGMA page_size")[0][0]


async def test_a_lone_enqueue_writes_less_than_20_kb(storage, path, clock):
    """S10.14."""
    queue = DurableQueue(storage, clock=clock)
    queue.register(Work)
    await queue.enqueue_all([Work()] * 500)
    await query(storage, "PRAGMA wal_checkpoint(TRUNCATE)")
    await query(storage, "PRAGMA wal_autocheckpoint = 0")

    for _ in range(100):
        await queue.enqueue(Work())

    assert 1_000 < path.with_name("queue.db-wal").stat().st_size / 100 < 20_000


@pytest.mark.parametrize(("made_with", "size", "pages_of_log"), [(None, 1024, 2000), (4096, 4096, 1000)])
async def test_a_file_keeps_its_page_size_through_compaction_and_backup(path, made_with, size, pages_of_log):
    """S10.14."""
    if made_with:
        with other_connection(path) as database:
            database.executescript(f"PRAGMA page_size = {made_with}; PRAGMA journal_mode = WAL")
    records = [task(f"t{n:02}", payload={"text": "x" * 1000 * n}) for n in range(40)]
    copy = path.with_name("copy.db")
    async with SqliteQueueStorage(path) as storage:
        await save_all(storage, records)
        await storage.apply([Delete(one.id) for one in records[20:]])
        assert await storage.compact() > 500_000
        await storage.backup(copy)
        await storage.backup(copy, replace=True)
        assert await query(storage, "PRAGMA wal_autocheckpoint") == [(pages_of_log,)]

    for file in path, copy:
        async with SqliteQueueStorage(file) as storage:
            assert await storage.get_all() == records[:20]
        assert page_size(file) == size


async def test_a_new_shared_database_has_the_default_page_size(path):
    """S10.14."""
    async with SqliteQueueStorage(path, shared=True):
        assert page_size(path) == page_size(":memory:") != 1024


@pytest.mark.parametrize("by_other", [False, True])
async def test_a_lone_insert_finds_the_first_dependent_of_a_file(storage, other, by_other):
    """S10.14: the dependent waits for the new task from then on."""
    await storage.save(task("done", status=TaskStatus.COMPLETED))
    await (other if by_other else storage).save(waiting("dependent", "done", "late"))
    assert ids(await storage.get_judgeable(["done"])) == ["dependent"]

    await storage.save(task("late"))

    assert await storage.get_judgeable(["done"]) == []


@needs_posix
@pytest.mark.parametrize("statx", ["works", "is missing", "is refused"])
@pytest.mark.parametrize("checks", [1, place.CHECKS_BY_STAT])
def test_a_place_notices_another_file(path, monkeypatch, statx, checks):
    """S2.1."""
    if statx != "works":
        monkeypatch.setattr(place, "_find_statx", lambda: None if statx == "is missing" else lambda *_: -1)
    path.touch()
    watched = place.Place(str(path))
    assert all(watched.has_same_file() for _ in range(checks))
    moved = path.rename(path.with_name("moved"))
    assert not watched.has_same_file()
    path.touch()
    assert not watched.has_same_file()
    moved.replace(path)
    assert watched.has_same_file()


@needs_linux
async def test_a_write_does_not_ask_for_the_times_of_the_log(storage, monkeypatch):
    """S10.14: Linux would then sync the log's inode with each commit."""
    if place._find_statx() is None:
        pytest.skip("this build has no statx")
    for number in range(place.CHECKS_BY_STAT):
        await storage.save(task(str(number)))
    stat, asked = os.stat, []
    monkeypatch.setattr(os, "stat", lambda file, **options: asked.append(str(file)) or stat(file, **options))

    await storage.save(task("a"))

    assert storage.path in asked
    assert f"{storage.path}-wal" not in asked
