"""Opening a file after a kill, on a full disk, without descriptors, or mounted without its folder."""

import sys

import pytest

from durable_queue import StorageError
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._file import opening
from durable_queue_sqlite._sql.schema import MIGRATIONS
from tests.sqlite.support import execute, ids, listing, run_python, start_python, task, with_mount

pytestmark = pytest.mark.slow

# SQLite asks it now and then; it ends the process as soon as there is something to be undone.
CUT = """
    import os, signal, sqlite3, sys
    from pathlib import Path

    source, target, statement = sys.argv[1:]

    journal = Path(f"{target}-journal")

    def look():
        # The first byte comes last, when pages of the database are about to be written.
        if journal.exists() and journal.read_bytes()[:1] > bytes(1):
            os.kill(os.getpid(), signal.SIGTERM)

    database = sqlite3.connect(source)
    database.execute("PRAGMA cache_size = 1")
    database.set_progress_handler(look, 100)
    database.execute(statement, [target] if "INTO ?" in statement else [])
"""

MANY = (
    "WITH RECURSIVE numbers(n) AS (SELECT 9 UNION ALL SELECT n + 1 FROM numbers LIMIT 9999) "
    "SELECT n, hex(randomblob(999)) FROM numbers"
)


def cut(source, target, statement):
    """Run a statement in a process that is killed in the middle of it."""
    with start_python(CUT, source, target, statement) as child:
        assert child.communicate()[1] == ""
    assert child.returncode != 0


async def test_a_copy_that_was_cut_short_opens(file, tmp_path):
    """S7.1: what a killed VACUUM INTO leaves behind is undone, as SQLite does it, and the file is new."""
    source, target = file, tmp_path / "copy.db"
    async with SqliteQueueStorage(source) as storage:
        for number in range(50):
            await storage.save(task(f"{number}", payload={"x": "x" * 100_000}))
        cut(source, target, "VACUUM INTO ?")

    async with SqliteQueueStorage(target) as copy:
        await copy.save(task("a"))

        assert ids(await copy.get_all()) == ["a"]


async def test_a_file_without_a_log_opens_after_a_crash(file):
    """S7.1: where the file system allows no write-ahead log, a kill leaves a journal to be undone."""
    path = file
    async with SqliteQueueStorage(path) as storage:
        await storage.save(task("a"))
    execute(path, "PRAGMA journal_mode = DELETE")
    cut(path, path, f"INSERT INTO payloads {MANY}")

    async with SqliteQueueStorage(path) as storage:
        assert ids(await storage.get_all()) == ["a"]


async def test_the_database_of_another_program_is_not_undone(tmp_path):
    """S10.10: what a crash of its own program has left is left to that."""
    path = tmp_path / "photos.db"
    execute(path, "CREATE TABLE photos (number, name)")
    cut(path, path, f"INSERT INTO photos {MANY}")
    before = listing(tmp_path)

    with pytest.raises(StorageError, match="the database of another program"):
        await SqliteQueueStorage.open(path)
    assert listing(tmp_path) == before


DIES = """
    import asyncio, os, sys
    from durable_queue_sqlite import SqliteQueueStorage
    from durable_queue_sqlite._file import opening

    def migrate(database, path, migrate=opening.migrate, **options):
        commits = []

        def trace(statement):
            if len(commits) == int(sys.argv[2]):
                os._exit(0)
            if statement == "COMMIT":
                commits.append(statement)

        database.set_trace_callback(trace)
        migrate(database, path, **options)
        os._exit(0)

    opening.migrate = migrate
    asyncio.run(SqliteQueueStorage(sys.argv[1], shared=True).__aenter__())
"""


@pytest.mark.parametrize("commits", range(len(MIGRATIONS) + 1))
async def test_a_shared_database_with_some_of_the_tables_opens(tmp_path, commits):
    """S2.1: the check for damage does not ask for a table that is still to be made."""
    run_python(DIES, tmp_path / "app.db", commits)

    async with SqliteQueueStorage(tmp_path / "app.db", shared=True) as storage:
        await storage.save(task("a"))
        assert ids(await storage.get_all()) == ["a"]


OPEN_AGAIN = """
    import asyncio, contextlib, itertools, os, resource, sys
    from durable_queue import StorageError
    from durable_queue_sqlite import SqliteQueueStorage

    async def main():
        os.chdir(sys.argv[1])
        async with SqliteQueueStorage("queue.db"):
            pass
        resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
        with contextlib.suppress(OSError):
            for number in itertools.count():
                file = os.open(str(number), os.O_CREAT | os.O_WRONLY)
                if sys.argv[2] == "disk":
                    os.write(file, bytes(65536))
                    os.close(file)
        if sys.argv[2] == "descriptors":
            os.close(file)
        try:
            await SqliteQueueStorage.open("queue.db")
        except StorageError as error:
            print(error.kind, "the disk is full" in str(error))

    asyncio.run(main())
"""


@pytest.mark.parametrize("limit", ["size=1m", "nr_inodes=16"])
def test_a_file_on_a_full_disk_says_so_when_it_is_opened(tmp_path, limit):
    """S2.1: SQLite tells of an I/O error, or that it cannot open the file."""
    small = with_mount(f'mount -t tmpfs -o {limit} small "$0"', tmp_path)

    assert run_python(OPEN_AGAIN, tmp_path, "disk", within=small) == "full True\n"


def test_a_command_on_a_full_disk_says_so(tmp_path):
    """S2.1: SQLite has ended the transaction of the first read itself, so a rollback would fail."""
    small = with_mount('mount -t tmpfs -o size=1m small "$0"', tmp_path)
    check = """
    from durable_queue._command.main import main as command

    sys.stderr = sys.stdout
    command(["check", "queue.db"])
    """

    said = run_python(OPEN_AGAIN + check, tmp_path, "disk", within=small)

    assert "the disk is full" in said.splitlines()[-1]


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no such limit")
def test_too_many_open_files_are_no_missing_rights(tmp_path):
    """S2.1: the error does not blame permissions."""
    assert run_python(OPEN_AGAIN, tmp_path, "descriptors") == "other False\n"


OPEN = """
    import asyncio, sys
    from durable_queue_sqlite import SqliteQueueStorage
    from tests.sqlite.support import task

    async def main():
        try:
            async with SqliteQueueStorage(sys.argv[1]) as storage:
                await storage.save(task("a"))
        except Exception as error:
            print(error)

    asyncio.run(main())
"""


def test_a_file_that_is_mounted_alone_is_refused(tmp_path):
    """S2.1: its log would stay in the container and be gone with it; with the folder mounted all is well."""
    host, inside = tmp_path / "host", tmp_path / "a container"
    for folder in (host, inside):
        folder.mkdir()
        (folder / "queue.db").touch()
    bind = 'mount --bind "$0" "$1"'
    file = with_mount(bind, host / "queue.db", inside / "queue.db")
    folder = with_mount(bind, host, inside)

    assert "mount its folder, not the file" in run_python(OPEN, inside / "queue.db", within=file)
    assert run_python(OPEN, inside / "queue.db", within=folder) == ""
    assert execute(host / "queue.db", "SELECT id FROM tasks") == [("a",)]


async def test_a_mounted_file_is_told_by_its_name(tmp_path, monkeypatch):
    """S2.1: the system's list writes blanks as octal digits; a system without the list refuses nothing."""
    file, mounts = tmp_path / "my queue.db", tmp_path / "mountinfo"
    monkeypatch.setattr(opening, "_MOUNTS", mounts)
    async with SqliteQueueStorage(file):
        pass
    place = str(file).replace(" ", r"\040")
    mounts.write_text(f"36 35 98:0 /mnt/queue.db {place} rw,noatime master:1 - ext3 /dev/root rw\n")

    with pytest.raises(StorageError, match="the file alone is mounted here"):
        await SqliteQueueStorage.open(file)
