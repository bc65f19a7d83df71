"""The log beside the database is lost, or would be, while a program writes into it (S2.1)."""

import sqlite3
import sys
from contextlib import closing

import pytest

from durable_queue import StorageError
from durable_queue_sqlite import SqliteQueueStorage
from tests.sqlite.support import execute, query, start_python, task

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform == "win32", reason="Windows drops no locks and deletes no open file"),
]

# It stores a task for each line that it gets, and does what the line says right before the commit.
WRITER = """
    import asyncio, shutil, sqlite3, subprocess, sys
    from pathlib import Path

    if sys.argv[2] == "without lasting locks":
        from durable_queue_sqlite._file import ofd
        ofd.ABI = None

    from durable_queue_sqlite import SqliteQueueStorage
    from tests.sqlite.support import on_connection, task

    file = Path(sys.argv[1])

    def elsewhere(code):
        code = f"import os, sqlite3, sys; database = sqlite3.connect(sys.argv[1], timeout=0.2); {code}"
        subprocess.run([sys.executable, "-c", code, file], check=True)

    ACTIONS = {
        "read": lambda: file.read_bytes(),
        "copy": lambda: [shutil.copy(part, file.parent / "copy") for part in file.parent.glob(f"{file.name}*")],
        "close": lambda: elsewhere("database.execute('SELECT * FROM tasks').fetchall(); database.close()"),
        "crash": lambda: elsewhere("database.execute('CREATE TABLE another (a)'); os._exit(0)"),
    }

    def act(what):
        for name in what.split():
            ACTIONS[name]()

    async def main():
        async with SqliteQueueStorage(file) as storage:
            for number, line in enumerate(sys.stdin):
                when, _, what = line.strip().partition(": ")

                def trace(statement):
                    if statement == "COMMIT" and waiting:
                        act(waiting.pop())

                waiting = [what] if when == "in" else []
                if when == "before":
                    act(what)
                await on_connection(storage, lambda database: database.set_trace_callback(trace))
                await storage.save(task(f"{number}"))
                print("stored", flush=True)

    asyncio.run(main())
"""


@pytest.mark.parametrize("locks", ["as they are", "without lasting locks"])
@pytest.mark.parametrize(
    "events",
    [
        pytest.param(["before: copy", "before: close", "", ""], id="read, then closed elsewhere"),
        pytest.param(["before: copy", "before: close crash", ""], id="and opened again"),
        pytest.param(["", "in: read close", ""], id="in the middle of a write"),
        pytest.param(["", "in: read close crash", ""], id="in the middle of a write, and opened again"),
    ],
)
@pytest.mark.long_after_first
def test_what_is_acknowledged_after_the_program_has_read_its_file_survives_a_kill(file, events, locks):
    """S2.1, S10.16: to close any descriptor of a file drops SQLite's locks, and others then delete the log at will."""
    with start_python(WRITER, file, locks) as child:
        for event in events:
            child.stdin.write(f"{event}\n")
            child.stdin.flush()
            assert child.stdout.readline() == "stored\n"
        child.kill()

    assert execute(file, "SELECT count(*) FROM tasks") == [(len(events),)]
    assert execute(file, "PRAGMA integrity_check") == [("ok",)]


async def test_a_deleted_log_is_made_anew(file, storage, tmp_path):
    """S2.1, S10.16: what was in it goes into the database, and the next tasks into a new log."""
    for number, suffix in enumerate(["wal", "shm", "*"]):
        await storage.save(task(f"{number}"))
        delete(tmp_path, f"queue.db-{suffix}")
        await storage.save(task(f"{number} after"))

        assert execute(file, "SELECT count(*) FROM tasks") == [(2 * number + 2,)]
        assert len(await storage.get_all()) == 2 * number + 2


async def test_nothing_is_acknowledged_while_another_connection_uses_a_deleted_log(file, storage, tmp_path):
    """S2.1, S10.16: two logs at once would damage the database, so a write raises until the others have closed it."""
    await storage.save(task("a"))
    with start_python(
        "import sqlite3, sys; database = sqlite3.connect(sys.argv[1]); "
        "print(database.execute('SELECT id FROM tasks').fetchall(), flush=True); sys.stdin.read()",
        file,
    ) as other:
        assert other.stdout.readline() == "[('a',)]\n"
        with closing(sqlite3.connect(file)) as own:
            assert own.execute("SELECT id FROM tasks").fetchall() == [("a",)]
            delete(tmp_path, "queue.db-wal")
            await refuse(storage)
        await refuse(storage)
        assert [found.id for found in await storage.get_all()] == ["a"]
        other.communicate()
    await storage.save(task("b"))

    assert execute(file, "SELECT id FROM tasks") == [("a",), ("b",)]


async def test_a_copy_beside_the_log_of_another_file_is_refused(file, tmp_path):
    """S2.1: the error for a copy that was restored beside an old log says to delete that log."""
    restored, log = tmp_path / "restored.db", tmp_path / "restored.db-wal"
    async with SqliteQueueStorage(file) as storage:
        for number in range(50):
            await storage.save(task(f"{number}", payload={"x": "x" * 999}))
        await storage.backup(restored)
        for number in range(50):
            await storage.delete(f"{number}")
            await storage.save(task(f"{number} again", payload={"y": "y" * 1999}))
            if number == 25:
                # A log that holds all changes since the backup would fit the copy.
                await query(storage, "PRAGMA wal_checkpoint(TRUNCATE)")
        log.write_bytes((tmp_path / "queue.db-wal").read_bytes())

    with pytest.raises(StorageError, match=f"if it is a restored copy, delete {log} and {restored}-shm"):
        await SqliteQueueStorage.open(restored)
    delete(tmp_path, "restored.db-*")
    async with SqliteQueueStorage(restored) as storage:
        assert len(await storage.get_all()) == 50


async def refuse(storage):
    """See a write refused."""
    with pytest.raises(StorageError, match="was deleted while several connections used it") as refused:
        await storage.save(task("b"))
    assert refused.value.kind == "missing"


def delete(folder, pattern):
    """Delete files, as a program that cleans up does."""
    for file in folder.glob(pattern):
        file.unlink()
