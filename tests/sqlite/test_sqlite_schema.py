"""Migrations: one transaction each, whoever opens the file at the same time, wherever the process dies."""

import asyncio
import sqlite3

import attrs
import pytest

from durable_queue import StorageError, TaskStatus
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._sql import schema
from tests.helpers import record_samples
from tests.sqlite.support import (
    execute,
    ids,
    needs_fork,
    other_connection,
    query,
    run_python,
    save_all,
    start_python,
    task,
    undo_migrations,
)

pytestmark = pytest.mark.medium

FULL = attrs.evolve(record_samples.FULL, tolerated=frozenset(), children=None, metadata=None)
"""What every version stores."""

NEWEST = len(schema.MIGRATIONS)
_NEXT = (
    "ALTER TABLE tasks ADD COLUMN extra INTEGER",
    "CREATE INDEX by_extra ON tasks (extra) WHERE extra = 1",
)
_AFTER = ("UPDATE tasks SET extra = sequence", "CREATE TABLE more (text TEXT) STRICT")


def structure(path):
    """Return what the file is made of."""
    return execute(path, "SELECT name, sql FROM sqlite_master ORDER BY name")


def content(path):
    """Return every row of every table that the first version has, with its columns of then, ordered by them."""
    return {
        table: execute(path, f"SELECT {columns} FROM {table} ORDER BY {columns}")
        for table, columns in OLD_COLUMNS.items()
    }


def assert_sound(path, version):
    """Say that a file is whole and of this version."""
    assert execute(path, "PRAGMA user_version") == [(version,)]
    assert execute(path, "PRAGMA integrity_check") == [("ok",)]
    assert execute(path, "PRAGMA foreign_key_check") == []


OLD_COLUMNS = {
    "tasks": (
        '"row", id, type, rank, created_at, sequence, deduplication_key, group_name, on_dependency_failure, '
        "depends_on, status, stage, updated_at, attempts, next_attempt_at, expires_at, held, retry_policy, details"
    ),
    "payloads": '"row", text',
    "results": '"row", text',
    "edges": "dependency_id, task, open",
}

RECORDS = [
    attrs.evolve(FULL, id=f"full {status.value}", status=status, sequence=number, depends_on=["a", "other"])
    for number, status in enumerate(TaskStatus)
] + [task("a", sequence=20), task("other", sequence=21, status=TaskStatus.FAILED)]
"""One task in every status, with edges between them and something in every field."""


@pytest.fixture(name="old")
def _old(tmp_path):
    """Return a file of the present version with the records in it."""
    path = tmp_path / "old" / "queue.db"
    path.parent.mkdir()

    async def fill():
        async with SqliteQueueStorage(path) as storage:
            await save_all(storage, RECORDS)

    asyncio.run(fill())
    assert execute(path, "PRAGMA user_version") == [(NEWEST,)]
    return path


def records(path):
    """Read the records of a migrated file, whose new column and table the present adapter does not mind."""
    execute(path, f"PRAGMA user_version = {NEWEST}")

    async def read():
        async with SqliteQueueStorage(path) as storage:
            return await storage.get_all()

    return asyncio.run(read())


def test_a_new_file_gets_its_whole_schema_in_one_commit(path):
    statements = []
    with other_connection(path) as database:
        database.set_trace_callback(statements.append)
        schema.migrate(database, str(path))

    assert statements.count("COMMIT") == 1
    assert_sound(path, NEWEST)


def test_an_old_file_is_brought_up_step_by_step(old):
    """S10.10: each migration runs once, in order; tasks, states, payloads, results, edges and order stay."""
    before, rows = records(old), content(old)
    assert {record.id for record in before} == {record.id for record in RECORDS}
    with other_connection(old) as database:
        for _ in range(2):
            schema.migrate(database, str(old), (*schema.MIGRATIONS, _NEXT, _AFTER))

    assert_sound(old, NEWEST + 2)
    assert execute(old, "SELECT id FROM tasks WHERE extra IS NOT sequence") == []
    assert content(old) == rows
    assert records(old) == before


@pytest.mark.parametrize("version", range(1, NEWEST))
def test_a_file_of_each_earlier_version_is_migrated(old, version):
    """S17.1: the first open brings it up to date; its tasks stay as they are."""
    before = records(old)
    undo_migrations(old, version)
    execute(old, f"PRAGMA user_version = {version}")

    async def read():
        async with SqliteQueueStorage(old) as storage:
            assert await storage.get_markers(before) == {}
            return await storage.get_all()

    assert asyncio.run(read()) == before
    assert_sound(old, NEWEST)


async def test_a_shared_database_gets_a_column_for_the_start(path):
    """S10.10: in the queue's table, not in the application's table of the same name."""
    execute(path, "CREATE TABLE tasks (title TEXT)")
    async with SqliteQueueStorage(path, shared=True) as storage:
        await storage.save(FULL)
    undo_migrations(path, 2, "durable_queue_")
    execute(path, "DELETE FROM durable_queue_migrations WHERE version > 2")

    async with storage:
        assert await storage.get_all() == [FULL]
    assert execute(path, "SELECT name FROM pragma_table_info('tasks')") == [("title",)]


def test_a_migration_that_fails_changes_nothing(old):
    """S10.10: an error in the middle of a step takes the whole step back, its number too."""
    before, rows = structure(old), content(old)
    with other_connection(old) as database:
        with pytest.raises(sqlite3.OperationalError, match="no such table"):
            schema.migrate(database, str(old), (*schema.MIGRATIONS, (*_NEXT, "DELETE FROM nowhere")))

        assert not database.in_transaction
    assert structure(old) == before
    assert content(old) == rows
    assert_sound(old, NEWEST)


_KILLED = """
    import os, shutil, sqlite3, sys
    from durable_queue_sqlite._sql import schema

    class Mortal(sqlite3.Connection):
        left = 0

        def execute(self, statement, *parameters):
            if not statement.startswith("SELECT") and not statement.endswith(("_id", "_version")):
                if Mortal.left == 0:
                    os.kill(os.getpid(), 9)
                Mortal.left -= 1
            return super().execute(statement, *parameters)

    # A fork for each statement, because a new interpreter would take longer than all the rest.
    for Mortal.left in range(100):
        path = f"{sys.argv[1]}.{Mortal.left}"
        shutil.copy(sys.argv[1], path)
        child = os.fork()
        if not child:
            schema.migrate(sqlite3.connect(path, isolation_level=None, factory=Mortal), path, eval(sys.argv[2]))
            os._exit(0)
        if os.waitpid(child, 0)[1] == 0:
            print(Mortal.left)
            break
"""


@needs_fork
def test_a_process_killed_before_any_statement_leaves_a_file_that_opens(old):
    """S10.10: the next start finds either the old version or the new one, whole, and goes on from there."""
    migrations = (*schema.MIGRATIONS, _NEXT, _AFTER)
    before, rows = structure(old), content(old)

    # Two steps of BEGIN, two statements, two marks and COMMIT; and three looks, each in a transaction of its own.
    statements = int(run_python(_KILLED, old, repr(migrations)))
    assert statements == 18

    versions = []
    for killed in range(statements + 1):
        path = old.with_name(f"{old.name}.{killed}")
        versions += execute(path, "PRAGMA user_version")[0]
        if versions[-1] == NEWEST:
            assert structure(path) == before
        with other_connection(path) as database:
            schema.migrate(database, str(path), migrations)
        assert content(path) == rows
        assert_sound(path, NEWEST + 2)
    assert versions == sorted(versions)
    assert set(versions) == {NEWEST, NEWEST + 1, NEWEST + 2}


_MIGRATE = """
    import asyncio, functools, sys
    from durable_queue_sqlite import SqliteQueueStorage
    from durable_queue_sqlite._file import opening
    from durable_queue_sqlite._sql import schema

    opening.MIGRATIONS = eval(sys.argv[2])
    opening.migrate = functools.partial(schema.migrate, migrations=opening.MIGRATIONS)

    async def main():
        print("ready", flush=True)
        sys.stdin.readline()
        async with SqliteQueueStorage(sys.argv[1]) as storage:
            print(len(await storage.get_all()))

    asyncio.run(main())
"""


def test_two_processes_may_migrate_a_file_at_once(old):
    """S7.9: one brings it up, the other waits and finds it done; each reads all tasks then."""
    rows = content(old)
    ended = all_at_once(
        [start_python(_MIGRATE, old, repr((*schema.MIGRATIONS, _NEXT, _AFTER))) for _ in range(2)]
    )

    assert ended == [(0, "9\n", "")] * 2
    assert content(old) == rows
    assert_sound(old, NEWEST + 2)


def all_at_once(children):
    """Let children go on that have said that they are ready; return how each ended and what it printed then."""
    for child in children:
        assert child.stdout.readline() == "ready\n"
    for child in children:
        child.stdin.write("\n")
        child.stdin.flush()
    said = [child.communicate(timeout=20) for child in children]
    return [(child.returncode, *texts) for child, texts in zip(children, said, strict=True)]


_OPEN = """
    import asyncio, sys
    from durable_queue_sqlite import SqliteQueueStorage
    from tests.sqlite.support import task

    async def main():
        print("ready", flush=True)
        sys.stdin.readline()
        for number in range(5):
            async with SqliteQueueStorage(f"{sys.argv[1]}{number}") as storage:
                await storage.save(task(sys.argv[2]))

    asyncio.run(main())
"""


@pytest.mark.slow
async def test_many_processes_may_make_a_file_at_once(path):
    """S7.9: one makes the tables, the others wait or find them made; none is refused."""
    ended = all_at_once([start_python(_OPEN, path, f"t{number}") for number in range(4)])

    assert ended == [(0, "", "")] * 4
    for number in range(5):
        made = path.with_name(f"{path.name}{number}")
        async with SqliteQueueStorage(made) as storage:
            assert sorted(ids(await storage.get_all())) == ["t0", "t1", "t2", "t3"]
        assert_sound(made, NEWEST)


def test_a_file_that_another_program_took_meanwhile_is_refused(path):
    """S10.10: whose file it is is asked again under the lock, before anything is written."""
    with other_connection(path) as database:
        execute(path, "CREATE TABLE customers (name TEXT)")
        with pytest.raises(StorageError, match="another program"):
            schema.migrate(database, str(path))

    assert [name for name, _ in structure(path)] == ["customers"]


async def test_the_tables_are_strict(path):
    """S1.11: SQLite itself refuses a value of the wrong type in any column."""
    async with SqliteQueueStorage(path) as storage:
        await storage.save(task("a"))

    with pytest.raises(sqlite3.IntegrityError, match="cannot store"):
        execute(path, "UPDATE tasks SET attempts = 'many'")
    tables = [
        sql for name, sql in structure(path) if sql and "CREATE TABLE" in sql and name != "sqlite_sequence"
    ]
    assert all("STRICT" in sql for sql in tables)
    assert len(tables) == 10


@pytest.mark.parametrize(("synchronous", "level"), [("FULL", 3), ("NORMAL", 1)])
async def test_the_connection_is_set_up(path, synchronous, level):
    """S2.1: acknowledged is on the disk by default; the log does not grow without end."""
    async with SqliteQueueStorage(path, synchronous=synchronous) as storage:
        for pragma, expected in (
            ("synchronous", level),
            ("journal_mode", "wal"),
            ("busy_timeout", 5000),
            ("journal_size_limit", 64 * 1024 * 1024),
            ("temp_store", 2),
        ):
            found = await query(storage, f"PRAGMA {pragma}")
            assert (pragma, found) == (pragma, [(expected,)])
