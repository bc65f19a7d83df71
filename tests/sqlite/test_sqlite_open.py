"""Opening a file that cannot be used: a clear error, and everything as it was."""

import asyncio
import os
import shutil
import sqlite3
import tempfile
import time
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from durable_queue import SchemaTooNewError, StorageError
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._file import opening
from durable_queue_sqlite._sql import schema
from durable_queue_sqlite._sql.schema import APPLICATION_ID, MIGRATIONS
from tests.helpers.threads import new_threads
from tests.helpers.waiting import DEADLINE
from tests.sqlite.support import (
    descriptors,
    execute,
    listing,
    other_connection,
    run_python,
    save_all,
    task,
)

pytestmark = pytest.mark.medium


async def refuse(path, match, kind="other"):
    """Open a path, see it refused, and see that nothing has changed and no thread is left."""
    folder = path.parent
    before = listing(folder) if folder.is_dir() else None

    with pytest.raises(StorageError, match=match) as refused:
        async with asyncio.timeout(DEADLINE):
            await SqliteQueueStorage.open(path)

    assert str(path) in str(refused.value)
    assert refused.value.kind == kind
    assert (listing(folder) if folder.is_dir() else None) == before
    assert [thread for thread in new_threads() if "_connection_worker" in thread.name] == []
    return refused.value


async def fill(path, count):
    """Make a queue file with tasks in it."""
    async with SqliteQueueStorage(path) as storage:
        await save_all(storage, [task(f"t{n}", payload={"text": "x" * 1000}) for n in range(count)])


async def test_a_missing_folder_is_named(tmp_path):
    """S10.10: a file in a folder that does not exist is refused, and the folder is not made."""
    await refuse(tmp_path / "none" / "queue.db", "there is no folder", "missing")

    assert not (tmp_path / "none").exists()


async def test_a_tilde_is_an_ordinary_name(tmp_path, monkeypatch):
    """S10.9: a path is used as it is given; that a shell would read it otherwise is said."""
    monkeypatch.chdir(tmp_path)
    with pytest.raises(StorageError, match="'~' is not expanded"):
        await SqliteQueueStorage.open("~/queue.db")

    assert listing(tmp_path) == {}


async def test_a_truncated_database_is_left_alone(path):
    """S10.10: a database cut in half is refused with its bytes as they were."""
    await fill(path, 50)
    os.truncate(path, path.stat().st_size // 2)

    await refuse(path, "malformed|damaged", "damaged")


async def test_a_damaged_page_is_found_in_a_small_file(path):
    """S10.10, S10.17: an inner page full of 0xFF is found at open, with the bytes as they were."""
    await fill(path, 50)
    with path.open("r+b") as file:
        file.seek(2 * opening.PAGE_BYTES)
        file.write(b"\xff" * opening.PAGE_BYTES)

    await refuse(path, "malformed|damaged", "damaged")


async def test_damage_met_later_is_an_error_of_that_call(path, monkeypatch):
    """S7.3, S10.17: damage in a file too large to be looked through at open is an error of the call that meets it."""
    monkeypatch.setattr(opening, "_MAX_CHECKED_BYTES", 0)
    await fill(path, 50)
    page = execute(path, "SELECT rootpage FROM sqlite_master WHERE name = 'payloads'")[0][0]
    with path.open("r+b") as file:
        file.seek((page - 1) * opening.PAGE_BYTES)
        file.write(b"\xff" * opening.PAGE_BYTES)

    async with SqliteQueueStorage(path) as storage:
        with pytest.raises(StorageError, match="get failed: database disk image is malformed"):
            await storage.get("t1")


@pytest.mark.parametrize(
    ("make", "message", "kind"),
    [
        (Path.mkdir, "this is a folder", "other"),
        (lambda path: path.write_text("dear diary\n" * 1000), "file is not a database", "damaged"),
        (lambda path: execute(path, "CREATE TABLE customers (name)"), "database of another program", "other"),
        (lambda path: execute(path, "PRAGMA application_id = 77"), "database of another program", "other"),
    ],
)
async def test_a_foreign_file_is_left_alone(path, make, message, kind):
    """S10.10: a folder, a text, and another program's database, even an empty one, are refused unchanged."""
    make(path)

    await refuse(path, message, kind)


async def test_a_newer_schema_is_left_alone(path):
    """S10.10: a file of a newer version is refused, and the error tells both versions."""
    await fill(path, 1)
    newest = len(MIGRATIONS)
    execute(path, f"PRAGMA user_version = {newest + 1}")

    refused = await refuse(path, f"schema version {newest + 1} is newer than {newest}")

    assert isinstance(refused, SchemaTooNewError)
    assert (refused.found, refused.supported) == (newest + 1, newest)


async def test_a_newer_schema_still_in_the_journal_is_seen(path):
    """S10.10: what the last program left in the write-ahead log counts as much as what is in the file."""
    await fill(path, 1)
    with other_connection(path) as database:
        database.execute(f"PRAGMA user_version = {len(MIGRATIONS) + 1}").fetchall()
        with pytest.raises(SchemaTooNewError):
            await SqliteQueueStorage.open(path)


async def test_a_newer_file_left_by_a_crash_is_left_alone(path, tmp_path):
    """S10.10: a log that nobody has brought into the file yet is read and not written back."""
    crashed = tmp_path / "crashed" / "queue.db"
    crashed.parent.mkdir()
    await fill(path, 1)
    with other_connection(path) as database:
        database.execute(f"PRAGMA user_version = {len(MIGRATIONS) + 1}").fetchall()
        for suffix in ("", "-wal"):
            shutil.copy(f"{path}{suffix}", f"{crashed}{suffix}")
    before = listing(crashed.parent)

    with pytest.raises(SchemaTooNewError):
        await SqliteQueueStorage.open(crashed)

    after = listing(crashed.parent)
    after.pop("queue.db-shm", None)
    assert after == before


async def test_a_failure_after_the_file_was_opened_closes_it(path, tmp_path, monkeypatch):
    """S10.10: no descriptor is left while somebody still looks at the error."""

    def fail(*_, **__):
        raise sqlite3.OperationalError("injected")

    monkeypatch.setattr(opening, "migrate", fail)
    with pytest.raises(StorageError, match="open failed: injected") as failed:
        await SqliteQueueStorage.open(path)

    assert failed.value.__cause__ is not None
    assert [name for name in descriptors() if name.startswith(str(tmp_path))] == []


async def test_a_writer_delays_the_change_of_the_journal_mode(path, monkeypatch):
    """S7.9: SQLite does not wait where it changes the mode of a file that somebody writes, so the storage does."""
    with closing(sqlite3.connect(path, isolation_level=None, check_same_thread=False)) as writer:
        schema.migrate(writer, str(path))
        writer.execute("BEGIN IMMEDIATE")
        waits = []

        def wait(seconds):
            waits.append(seconds)
            writer.execute("COMMIT")

        monkeypatch.setattr(opening, "time", SimpleNamespace(**vars(time) | {"sleep": wait}))
        async with SqliteQueueStorage(path) as storage:
            await storage.save(task("a"))

    assert len(waits) == 1
    assert execute(path, "PRAGMA journal_mode") == [("wal",)]


async def test_an_empty_file_is_a_new_queue(path):
    """S10.10: a file of no bytes is opened as new."""
    path.touch()

    async with SqliteQueueStorage(path) as storage:
        await storage.save(task("a"))

        assert await storage.get("a") == task("a")
    assert execute(path, "PRAGMA application_id") == [(APPLICATION_ID,)]


async def test_an_old_sqlite_is_refused(path, monkeypatch):
    """S10.10: a SQLite without STRICT tables is refused before a file is made."""
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 36, 0))

    await refuse(path, f"SQLite {sqlite3.sqlite_version} is too old; version 3.37 or newer")


@pytest.mark.skipif(os.name != "posix", reason="Windows has a limit of its own")
async def test_the_longest_path_is_opened_and_a_longer_one_named(tmp_path):
    """S10.9: SQLite cannot open a path of more than 504 bytes; that is said before a file is made."""
    folder = tmp_path
    while (left := 504 - len(os.fsencode(folder))) > 200:
        folder /= "f" * 100
    folder.mkdir(parents=True)
    async with SqliteQueueStorage(folder / ("q" * (left - 1))) as storage:
        await storage.save(task("a"))

    await refuse(folder / ("q" * left), "the whole path is longer than 504 bytes")


@pytest.mark.parametrize(("path", "kind"), [("", ValueError), ("a\0b", ValueError), (b"queue.db", TypeError)])
async def test_what_is_no_path_is_refused(path, kind):
    """S10.9: an empty path would be a temporary database, lost at close."""
    with pytest.raises(kind, match="path must"):
        SqliteQueueStorage(path)


def test_synchronous_is_one_of_two():
    """S2.1: a mode that does not keep what was acknowledged cannot be asked for."""
    with pytest.raises(ValueError, match="'FULL' or 'NORMAL'"):
        SqliteQueueStorage("queue.db", synchronous="OFF")


@pytest.mark.skipif(os.name != "posix", reason="Windows has no modes of this kind")
@pytest.mark.parametrize("what", ["file", "folder"])
@pytest.mark.slow
def test_without_the_right_to_write_it_is_refused_at_open(what):
    """S10.10: a read-only file or folder is refused at open, not at the first task, and nothing is created."""
    # Not in pytest's folder, which other users cannot enter; root ignores modes and becomes somebody else.
    user = 65534 if os.geteuid() == 0 else os.geteuid()
    with tempfile.TemporaryDirectory() as outside:
        folder = Path(outside).resolve()
        path = folder / "queue.db"
        run_python(_OPEN, path, os.geteuid())
        path.chmod(0o444 if what == "file" else 0o666)
        folder.chmod(0o777 if what == "file" else 0o555)
        before = listing(folder)

        said = run_python(_OPEN, path, user)

        assert f"StorageError: {path}: the {what} cannot be" in said
        assert said.endswith("; denied\n")
        assert listing(folder) == before
        folder.chmod(0o700)


@pytest.mark.skipif(os.name != "posix" or os.geteuid() != 0, reason="only root can be two users")
@pytest.mark.parametrize(("owner", "mode"), [(0, 0o600), (65533, 0o666)], ids=["unwritable", "of a stranger"])
def test_a_lock_file_of_another_user_is_named(owner, mode):
    """S7.9: in a folder like /tmp, where each user may delete only what is his, the way out is told."""
    with tempfile.TemporaryDirectory() as outside:
        folder = Path(outside).resolve()
        path = folder / "queue.db"
        folder.chmod(0o1777)
        run_python(_OPEN, path, 0)
        path.chmod(0o666)
        (folder / "queue.db.lock").chmod(mode)
        os.chown(folder / "queue.db.lock", owner, -1)

        said = run_python(_OPEN, path, 65534)

        assert f"{path}.lock, by which one queue consumes at a time, belongs to another user" in said
        assert said.endswith("; denied\n")


_OPEN = """
    import asyncio, os, sys
    from durable_queue_sqlite import SqliteQueueStorage

    os.setuid(int(sys.argv[2]))

    async def main():
        try:
            async with SqliteQueueStorage(sys.argv[1]) as storage:
                await storage.acquire_consumer()
        except Exception as error:
            print(f"{type(error).__name__}: {error}; {error.kind}")

    asyncio.run(main())
"""
