"""Names of files: exactly that file, wherever the program goes afterwards."""

import stat
import sys
from pathlib import Path

import pytest

from durable_queue import StorageError
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.platforms import needs_modes, needs_symlinks, not_on_windows, not_under_wine
from tests.sqlite.support import names, run_python, task

long_path = not_under_wine("Wine 8 cannot resolve a path of more than 260 characters")

NAMES = (
    "a#b.db",
    "a%20b.db",
    "quo'te.db",
    "ünï 日本.db",
    "with space.db",
    "~",
    pytest.param("x" * 240, marks=long_path),
    *(
        pytest.param(name, marks=not_on_windows("Windows forbids or alters this name"))
        for name in ("a?mode=memory.db", "file:x.db", "trailing.dot.", ":memory:.db")
    ),
    pytest.param(
        "no utf-8 \udcff.db",
        marks=pytest.mark.skipif(sys.platform != "linux", reason="only Linux takes any bytes for a name"),
    ),
)


@pytest.mark.medium
@pytest.mark.parametrize("name", NAMES, ids=ascii)
@pytest.mark.parametrize("kind", [str, Path])
async def test_each_name_is_exactly_that_file(tmp_path, name, kind):
    """S10.9: no character of a file name means anything to SQLite, and the file is found again."""
    path = kind(tmp_path / name)
    async with SqliteQueueStorage(path) as storage:
        await storage.save(task("a"))

        assert set(names(tmp_path)) == {name, name + "-wal", name + "-shm"}

    assert names(tmp_path) == [name]
    async with SqliteQueueStorage(path) as storage:
        assert await storage.get("a") == task("a")


@pytest.mark.parametrize("length", [241, 250])
async def test_a_name_that_leaves_no_room_is_refused(tmp_path, length):
    """S10.9: SQLite's own files would have names that are too long, so that is said at once."""
    with pytest.raises(StorageError, match="longer than 240 bytes"):
        await SqliteQueueStorage.open(tmp_path / ("x" * length))

    assert names(tmp_path) == []


async def test_a_relative_path_is_resolved_when_the_storage_is_made(tmp_path, monkeypatch):
    """S10.9: a later change of the working directory changes nothing."""
    monkeypatch.chdir(tmp_path)
    storage = SqliteQueueStorage("queue.db")
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path / "elsewhere")

    async with storage:
        await storage.save(task("a"))
    async with storage:
        assert await storage.get("a") == task("a")

    assert (tmp_path / "queue.db").exists()
    assert names(tmp_path / "elsewhere") == []


@needs_symlinks
async def test_a_symlink_stands_for_its_file(tmp_path):
    """S10.9: SQLite's own files lie beside the real one, even when that does not exist yet."""
    (tmp_path / "real").mkdir()
    (tmp_path / "link.db").symlink_to(tmp_path / "real" / "queue.db")

    async with SqliteQueueStorage(tmp_path / "link.db") as storage:
        await storage.save(task("a"))

        assert names(tmp_path) == ["link.db", "real"]
    async with SqliteQueueStorage(tmp_path / "real" / "queue.db") as storage:
        assert await storage.get("a") == task("a")


async def test_a_database_in_memory_leaves_no_file(tmp_path, monkeypatch):
    """S10.9: ":memory:" is a database that is gone with the object."""
    monkeypatch.chdir(tmp_path)
    async with SqliteQueueStorage(":memory:") as storage, SqliteQueueStorage(":memory:") as other:
        await storage.save(task("a"))

        assert await storage.get("a") == task("a")
        assert await other.get("a") is None
    assert names(tmp_path) == []


@pytest.mark.parametrize(
    ("uri", "advice"),
    [
        ("file:memorydb_default?mode=memory&cache=shared", "Django"),
        ("file::memory:", '":memory:"'),
        ("sqlite://", '":memory:"'),
        ("file:queue.db?mode=rwc", "leave out"),
        (Path("sqlite+aiosqlite:///queue.db"), "leave out"),
    ],
    ids=str,
)
def test_a_uri_is_not_taken_for_a_name(uri, advice):
    """S10.9."""
    with pytest.raises(ValueError, match=f"not a URI.*{advice}"):
        SqliteQueueStorage(uri, shared=True)


@pytest.mark.parametrize(
    "address",
    [
        "postgresql://ann:hunter2@db/shop",
        Path("postgres://ann:hunter2@db/shop"),
        "jdbc:postgresql://ann:hunter2@db/shop",
        "host=db dbname=shop password=hunter2",
        "application_name=shop password = 'hunter2 and more' host = db",
    ],
    ids=str,
)
def test_an_address_of_postgresql_is_not_taken_for_a_name(address):
    """S10.9."""
    with pytest.raises(ValueError, match="PostgresQueueStorage") as caught:
        SqliteQueueStorage(address)

    assert "hunter2" not in str(caught.value)


@not_on_windows("Windows forbids this name")
async def test_a_file_that_is_named_like_a_uri_keeps_its_tasks(tmp_path, monkeypatch):
    """S10.9."""
    monkeypatch.chdir(tmp_path)
    async with SqliteQueueStorage("./file:queue.db") as storage:
        await storage.save(task("a"))

    async with SqliteQueueStorage("file:queue.db") as storage:
        assert await storage.get("a") == task("a")


@pytest.mark.medium
@needs_modes
def test_a_new_file_is_for_its_owner_only(tmp_path):
    """S1.1: payloads may be confidential, so neither the file nor SQLite's own files can be read by others."""
    said = run_python(_MODES, tmp_path / "queue.db")

    assert said.split() == ["0o600"] * 4


_MODES = """
    import asyncio, os, sys
    from durable_queue import QueueStorage
    from durable_queue_sqlite import SqliteQueueStorage

    os.umask(0)

    async def main():
        async with SqliteQueueStorage(sys.argv[1]) as storage:
            await storage.acquire_consumer()
            for suffix in ("", "-wal", "-shm", ".lock"):
                print(oct(os.stat(sys.argv[1] + suffix).st_mode & 0o777))

    asyncio.run(main())
"""


@needs_modes
async def test_the_mode_of_an_existing_file_is_left(tmp_path):
    """S1.1: a file that its owner has shared stays shared, with all that lies beside it."""
    path = tmp_path / "queue.db"
    path.touch()
    path.chmod(0o660)

    async with SqliteQueueStorage(path) as storage:
        await storage.acquire_consumer()
        await storage.save(task("a"))
        shared = modes(tmp_path)

    # Without the lock, whoever consumed it first would be the only user who ever can.
    assert shared == dict.fromkeys(("queue.db", "queue.db-wal", "queue.db-shm", "queue.db.lock"), 0o660)
    assert modes(tmp_path)["queue.db"] == 0o660


def modes(folder):
    """Return the modes of the files in a folder by their names."""
    return {entry.name: stat.S_IMODE(entry.stat().st_mode) for entry in folder.iterdir()}
