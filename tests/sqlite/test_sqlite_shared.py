"""The queue's tables in the database of an application."""

import asyncio
import sqlite3
from contextlib import closing, suppress

import pytest

from durable_queue import DurableQueue, SchemaTooNewError, StorageError, TaskStatus
from durable_queue_sqlite import SqliteEffects, SqliteEnqueuer, SqliteQueueStorage
from durable_queue_sqlite._file import opening
from durable_queue_sqlite._operations import maintenance
from durable_queue_sqlite._sql import schema
from durable_queue_sqlite._sql.schema import with_prefix
from tests.core.engine.handlers import succeed
from tests.helpers.platforms import removes_open_files
from tests.helpers.support import Work
from tests.sqlite.support import execute, ids, listing, other_connection, start_python, task

pytestmark = pytest.mark.medium

OWN = ("user_version", "application_id", "journal_mode")
"""What the application has set, and keeps."""


@pytest.fixture(name="app", params=["delete", "truncate", "persist", "wal"])
def _app(tmp_path, request):
    """Return the database of an application, with a table that is called like one of the queue's."""
    path = tmp_path / "app.db"
    with other_connection(path) as database:
        database.execute(f"PRAGMA journal_mode = {request.param}")
        database.execute("PRAGMA user_version = 7")
        database.execute("PRAGMA application_id = 1234")
        database.execute("CREATE TABLE tasks (title TEXT)")
        database.execute("CREATE TABLE orders (number INTEGER)")
        database.execute("INSERT INTO tasks VALUES ('tidy up')")
    return path


async def test_the_application_keeps_what_it_has(app):
    """S10.10, S17.13: its settings and tables stay, and the queue's are told apart by their names."""
    before = [execute(app, f"PRAGMA {name}") for name in OWN]

    async with SqliteQueueStorage(app, shared=True) as storage, DurableQueue(storage) as queue:
        queue.register(Work, succeed)
        done = await queue.wait(await queue.enqueue(Work(1)))
        assert done.status is TaskStatus.COMPLETED

    assert [execute(app, f"PRAGMA {name}") for name in OWN] == before
    assert execute(app, "SELECT * FROM tasks") == [("tidy up",)]
    added = execute(app, "SELECT name FROM sqlite_master WHERE name NOT IN ('tasks', 'orders')")
    assert {name for (name,) in added if not name.startswith(("durable_queue_", "sqlite_"))} == set()
    async with SqliteQueueStorage(app, shared=True) as storage:
        assert ids(await storage.get_all()) == [done.id]


async def test_the_enqueuer_and_the_effects_find_the_tables(app):
    """S17.1, S17.6, S17.13: an order, its task, the effect and its marker are in the one database."""
    async with SqliteQueueStorage(app, shared=True) as storage, DurableQueue(storage) as queue:

        def ship(_, context):
            with closing(sqlite3.connect(app)) as database, database:
                database.execute("DELETE FROM orders")
                return str(SqliteEffects(database).done(context, result="shipped"))

        queue.register(Work, ship)
        with closing(sqlite3.connect(app)) as database:
            database.execute("INSERT INTO orders VALUES (7)")
            SqliteEnqueuer(database, queue).enqueue(Work(6))
            database.rollback()
            with database:
                database.execute("INSERT INTO orders VALUES (7)")
                enqueued = SqliteEnqueuer(database, queue).enqueue(Work(7))

        assert (await queue.wait(enqueued)).result == "shipped"
        assert ids(await storage.get_all()) == [enqueued]
    assert execute(app, "SELECT count(*) FROM orders") == [(0,)]
    assert execute(app, "SELECT task_id FROM durable_queue_completion_markers") == [(enqueued,)]


async def test_a_table_like_the_markers_of_a_queue_misleads_nobody(app):
    """S17.6: whose tables they are is asked of the database, not guessed from a name."""
    execute(app, "CREATE TABLE completion_markers (text TEXT)")
    async with SqliteQueueStorage(app, shared=True) as storage:
        with closing(sqlite3.connect(app)) as database, database:
            enqueuer = SqliteEnqueuer(database)
            enqueuer.register(Work)
            enqueued = enqueuer.enqueue(Work(1))
        assert ids(await storage.get_all()) == [enqueued]


async def test_an_enqueuer_needs_tables(app):
    """S17.6: an application's database without any is told apart from one that is merely locked."""
    with closing(sqlite3.connect(app)) as database, database:
        enqueuer = SqliteEnqueuer(database)
        enqueuer.register(Work)
        with pytest.raises(StorageError, match="not the file of a queue"):
            enqueuer.enqueue(Work(1))


async def test_the_wrong_kind_is_refused_as_it_is(app):
    """S10.10: the error says how to open it; None opens either kind."""
    own = app.with_name("queue.db")
    before = listing(app.parent)
    with pytest.raises(StorageError, match=r"another program; .* shared=True to add the queue's tables"):
        await SqliteQueueStorage.open(app)
    assert listing(app.parent) == before
    for path, shared in ((app, True), (own, False)):
        async with SqliteQueueStorage(path, shared=shared) as storage:
            await storage.save(task(path.name))
    before = listing(app.parent)

    with pytest.raises(
        StorageError, match="shares this database with an application; open it with shared=True"
    ):
        await SqliteQueueStorage.open(app)
    with pytest.raises(StorageError, match="a queue has this file to itself; open it without shared=True"):
        await SqliteQueueStorage.open(own, shared=True)

    assert listing(app.parent) == before
    for path in (app, own):
        async with SqliteQueueStorage(path, shared=None) as storage:
            assert ids(await storage.get_all()) == [path.name]


async def test_the_version_of_the_tables_is_the_queues_own(app):
    """S10.10: each migration is carried out on the prefixed names, and tables that are newer are refused."""
    async with SqliteQueueStorage(app, shared=True) as storage:
        await storage.save(task("a"))
    assert execute(app, "SELECT max(version) FROM durable_queue_migrations") == [(len(schema.MIGRATIONS),)]

    later = ("ALTER TABLE tasks ADD COLUMN extra INTEGER", "CREATE INDEX by_extra ON tasks (extra)")
    with other_connection(app) as database:
        schema.migrate(with_prefix(database), str(app), (*schema.MIGRATIONS, later))

    assert execute(app, "SELECT id, extra FROM durable_queue_tasks") == [("a", None)]
    with pytest.raises(SchemaTooNewError):
        await SqliteQueueStorage.open(app, shared=True)
    with closing(sqlite3.connect(app)) as database, database:
        enqueuer = SqliteEnqueuer(database)
        enqueuer.register(Work)
        with pytest.raises(SchemaTooNewError):
            enqueuer.enqueue(Work(1))


async def test_the_tables_of_the_application_are_not_judged(app):
    """S10.10: one may be ordered by rules that its connections alone know; damage to the queue's is found."""
    with closing(sqlite3.connect(app)) as database, database:
        database.create_collation("by_length", lambda one, other: len(one) - len(other))
        database.execute("CREATE INDEX titles ON tasks (title COLLATE by_length)")
    for _ in range(2):
        async with SqliteQueueStorage(app, shared=True) as storage:
            await storage.save(task(f"{len(await storage.get_all())}"))
    [(page, size)] = execute(
        app,
        "SELECT rootpage, page_size FROM sqlite_master, pragma_page_size WHERE name = 'durable_queue_tasks'",
    )
    with app.open("r+b") as file:
        file.seek((page - 1) * size)
        file.write(b"x" * size)

    with pytest.raises(StorageError) as refused:
        await SqliteQueueStorage.open(app, shared=True)
    assert refused.value.kind == "damaged"


async def test_compact_is_left_to_the_application(app):
    """S17.9: it would write the application's tables anew."""
    async with SqliteQueueStorage(app, shared=True) as storage:
        with pytest.raises(StorageError, match="execute VACUUM through a connection of the application"):
            await storage.compact()


async def test_a_copy_comes_to_its_end_although_a_write_follows_each_step(app, monkeypatch):
    """S2.1: without a log a write begins it anew, but only once."""
    copied_pages = []

    class Disturbed(sqlite3.Connection):
        def backup(self, target, *, pages, progress):
            def write_after_step(status, remaining, total):
                progress(status, remaining, total)
                copied_pages.append(total - remaining)
                assert len(copied_pages) < 2 * total, "the copy does not end"
                with other_connection(app) as database, suppress(sqlite3.OperationalError):
                    database.execute("PRAGMA busy_timeout = 0")
                    database.execute("INSERT INTO orders VALUES (1)")

            super().backup(target, pages=1, progress=write_after_step)

    async with SqliteQueueStorage(app, shared=True) as storage:
        with monkeypatch.context() as patch:
            patch.setattr(opening, "connect", lambda path, mode: Disturbed(path, isolation_level=None))
            await storage.backup(app.with_name("copy.db"))

    has_log = execute(app, "PRAGMA journal_mode") == [("wal",)]
    beginnings = copied_pages.count(1)
    assert beginnings == (1 if has_log else 2)


@pytest.mark.slow
async def test_a_copy_is_whole_although_the_queue_writes_meanwhile(app, monkeypatch):
    """S2.1, S17.13."""
    monkeypatch.setattr(maintenance, "_PAGES_PER_COPY", 10)
    copy = app.with_name("copy.db")
    async with SqliteQueueStorage(app, shared=True) as storage:
        await storage.save(task("large", payload={"x": "x" * 12_000_000}))
        copying = asyncio.ensure_future(storage.backup(copy))
        for number in range(50):
            await storage.save(task(f"{number}"))
        await copying

    assert execute(copy, "SELECT * FROM tasks") == [("tidy up",)]
    assert execute(copy, "PRAGMA integrity_check") == [("ok",)]
    async with SqliteQueueStorage(copy, shared=True) as storage:
        assert await storage.get("large") is not None


_KILLED = """
    import asyncio, os, signal, sys
    from durable_queue import DurableQueue
    from durable_queue_sqlite import SqliteQueueStorage
    from tests.helpers.support import Work

    async def main():
        async with SqliteQueueStorage(sys.argv[1], shared=True) as storage, DurableQueue(storage) as queue:
            queue.register(Work, lambda work, context: os._exit(9))
            await queue.enqueue_all([Work(number) for number in range(3)])
            await asyncio.sleep(60)

    asyncio.run(main())
"""


@pytest.mark.slow
async def test_the_next_process_goes_on_after_a_crash(app):
    """S7.1: nothing acknowledged is lost, and what ran counts as interrupted."""
    with start_python(_KILLED, app) as child:
        assert child.wait(60) == 9

    async with SqliteQueueStorage(app, shared=True) as storage, DurableQueue(storage) as queue:
        queue.register(Work, succeed)
        await queue.drain()
        ended = [(found.status, found.interruptions) for found in await storage.get_all()]
    assert ended == [(TaskStatus.FAILED, 1), (TaskStatus.COMPLETED, 0), (TaskStatus.COMPLETED, 0)]


@removes_open_files
async def test_a_log_that_the_application_turns_on_later_is_guarded(tmp_path):
    """S2.1: what is stored goes into a log that nobody deletes."""
    app = tmp_path / "app.db"
    async with SqliteQueueStorage(app, shared=True) as storage:
        await storage.save(task("a"))
        execute(app, "PRAGMA journal_mode = WAL")
        await storage.save(task("b"))
        app.with_name("app.db-wal").unlink()
        await storage.save(task("c"))
        assert app.with_name("app.db-wal").exists()
    assert execute(app, "SELECT id FROM durable_queue_tasks") == [("a",), ("b",), ("c",)]


@pytest.mark.slow
async def test_the_command_finds_the_tables(app):
    """S17.6: a run can be kept there too."""
    jobs = app.with_name("jobs.toml")
    jobs.write_text('[[job]]\nname = "a"\nrun = "exit 0"\n')
    async with SqliteQueueStorage(app, shared=True):
        pass

    with start_python(
        "import sys, durable_queue.__main__ as it; sys.exit(it.main())", "run", jobs, "--db", app
    ) as child:
        assert child.wait(60) == 0

    assert execute(app, "SELECT status FROM durable_queue_tasks") == [(4,)]


async def test_a_leftover_of_a_log_locks_nobody_out(tmp_path):
    """A copy without a log may have been restored beside the `-shm` of a program that was killed."""
    with closing(sqlite3.connect(tmp_path / "app.db", timeout=0, isolation_level=None)) as database:
        database.execute("CREATE TABLE notes (text)")
        (tmp_path / "app.db-shm").write_bytes(bytes(32768))
        async with SqliteQueueStorage(tmp_path / "app.db", shared=True):
            assert database.execute("INSERT INTO notes VALUES ('a')").rowcount == 1


async def test_a_file_of_the_queue_has_only_the_documented_tables(path):
    """S17.13: an application may use every other name."""
    async with SqliteQueueStorage(path):
        tables = execute(
            path, "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT GLOB 'sqlite_*'"
        )

    assert {name for (name,) in tables} == {
        "tasks",
        "payloads",
        "results",
        "edges",
        "consumer_requests",
        "remembered_steps",
        "remembered_calls",
        "encryption_keys",
        "limit_notes",
        "completion_markers",
    }
