"""What the commands do with the entries of the cache, and with a file that has no table for them yet."""

import asyncio
from datetime import UTC, datetime
from pathlib import Path

import pytest

from durable_queue.encryption import Keys, cipher_of, new_key
from durable_queue.encryption._storage import EncryptedStorage
from durable_queue.storage import CacheEntry, SaveEntry
from durable_queue_sqlite import ReadOnlySqliteStorage, SqliteQueueStorage
from tests.command.operate.support import PAST, nightly, states, store, task
from tests.sqlite.support import execute, undo_migrations

pytestmark = pytest.mark.medium


def store_entries(**options):
    async def save():
        async with SqliteQueueStorage("q.db", synchronous="NORMAL", **options) as storage:
            ages = {"old": PAST, "young": datetime.now(UTC)}
            await storage.apply([SaveEntry(CacheEntry(name, "1", at)) for name, at in ages.items()])
            await storage.apply([SaveEntry(CacheEntry("once", '[{"digest":"cache_by"}]', PAST))])

    asyncio.run(save())


def entries(path="q.db"):
    async def read():
        async with ReadOnlySqliteStorage(path) as storage:
            return sorted(await storage.get_entries(["old", "once", "young"]))

    return asyncio.run(read())


@pytest.mark.parametrize(
    ("shared", "flags", "left"),
    [
        (False, "", ["once", "young"]),
        (True, "", ["once", "young"]),
        (False, "--compact", ["once", "young"]),
        (False, "--dry-run", ["old", "once", "young"]),
        (True, "--dry-run --cache", ["old", "once", "young"]),
        (False, "--status failed", ["old", "once", "young"]),
        (False, "--cache", ["young"]),
        (True, "--cache --status failed", ["young"]),
        (False, "--cache --compact", ["young"]),
    ],
)
def test_purge_deletes_old_entries_although_no_task_is_old(cli, shared, flags, left):
    """S29.8."""
    store_entries(shared=shared)

    done = cli(f"purge q.db --older-than 30d --json {flags}")

    assert (done.status, done.objects[0]["deleted"], entries()) == (0, 0, left)


@pytest.mark.parametrize(
    ("flags", "line"),
    [
        ("30d", "deleted the cached results of that age, except those of cache_by (--cache deletes them)"),
        ("30d -n --cache", "would delete the cached results of that age, also those of cache_by"),
        ("36000d", ""),
        ("30d --status failed", ""),
    ],
)
def test_purge_says_if_it_deletes_entries(cli, flags, line):
    """S29.8."""
    store_entries()

    said = " ".join(cli(f"purge q.db --older-than {flags}").lines[1:])

    assert said.split() == line.split()


def test_reencrypt_keeps_the_entries(cli):
    """S29.10."""

    async def read():
        async with ReadOnlySqliteStorage("q.db") as storage:
            return await EncryptedStorage(storage, cipher_of(Keys([key]))).get_entries(
                ["old", "once", "young"]
            )

    store_entries()
    Path("key").write_text(key := new_key())

    assert cli("reencrypt q.db --key-file key").err == ""
    assert (entries(), len(asyncio.run(read()))) == ([], 3)


def test_a_backup_has_the_entries(cli):
    store_entries()

    assert (cli("backup q.db copy.db").status, cli("check copy.db --deep").status) == (0, 0)
    assert entries("copy.db") == ["old", "once", "young"]


def test_a_file_of_schema_7_is_migrated_only_by_a_change(cli):
    store(*nightly(), task("old", "completed"))
    undo_migrations("q.db", 7)
    execute("q.db", "PRAGMA user_version = 7")
    before = states()

    for line in "why q.db", "check q.db --deep", "backup q.db copy.db", "purge q.db --older-than 36000d":
        assert cli(line).err == "", line
    assert (entries(), states("copy.db")) == ([], before)
    assert [execute(path, "PRAGMA user_version") for path in ("q.db", "copy.db")] == [[(7,)], [(7,)]]

    assert cli("purge q.db --older-than 30d --compact").status == 0
    assert execute("q.db", "SELECT count(*) FROM remembered_calls") == [(0,)]
    assert states().keys() == before.keys() - {"old"}
