"""Opening a storage: migrations, and a clear error for whatever is in the way (S28.1, S28.2)."""

import asyncio
import gc
import socket
import threading
import traceback
from hashlib import sha256

import pytest

from contract_tests import make_task
from durable_queue import BlockingQueue, QueueInUseError, SchemaTooNewError, StorageError, Update
from durable_queue.postgres import PostgresEnqueuer, PostgresQueueStorage, _connection, _schema
from durable_queue.storage import CacheEntry, SaveEntry, SetLimitNotes
from tests.helpers.support import Work
from tests.helpers.waiting import eventually
from tests.postgres.old_schemas import make_old_schema

RELEASED = {
    1: "a976e067d92172cf",
    2: "1fb9e961fb7ded08",
    3: "9b9c8141129edb97",
    4: "d54f6aab0a27844c",
    5: "a08d329818b51082",
    6: "171b1c3877f8e3e1",
}
ALL_VERSIONS = [(version,) for version in RELEASED]


async def refusal(storage):
    with pytest.raises(StorageError) as caught:
        await storage.__aenter__()
    return caught.value


def all_that_is_printed(error):
    return "".join(traceback.format_exception(error))


@pytest.fixture
def role(postgres, schema):
    """The address for a new role without any right."""
    postgres.execute(f"CREATE ROLE {schema} LOGIN PASSWORD 'secret'")
    yield postgres.dsn_of(schema, "secret")
    postgres.execute(f"DROP OWNED BY {schema} CASCADE; DROP ROLE {schema}")


def test_no_migration_has_changed():
    texts = {version: _schema.read_migration(version) for version in range(1, _schema.VERSION + 1)}

    assert {version: sha256(text.encode()).hexdigest()[:16] for version, text in texts.items()} == RELEASED


async def test_programs_that_start_together_make_the_schema_once(open_postgres, postgres, schema, stack):
    """S28.1."""
    storages = await asyncio.gather(*(stack.enter_async_context(open_postgres()) for _ in range(4)))

    assert len({storage.identity for storage in storages}) == 1
    assert postgres.execute(f"TABLE {schema}.durable_queue_migrations") == ALL_VERSIONS


async def test_tasks_and_edges_are_autovacuumed_early(open_postgres, postgres, schema):
    """S28.1."""
    query = "SELECT reloptions FROM pg_class WHERE oid = %s::regclass"
    async with open_postgres():
        for table in "tasks", "edges":
            [(options,)] = postgres.execute(query, [f"{schema}.{table}"])
            assert {"autovacuum_vacuum_threshold=1000", "autovacuum_vacuum_scale_factor=0.01"} <= set(options)


async def test_a_migration_is_whole_or_nothing_and_keeps_the_tasks(
    open_postgres, postgres, schema, monkeypatch
):
    async with open_postgres() as storage:
        await storage.save(make_task())
    monkeypatch.setattr(_schema, "VERSION", _schema.VERSION + 1)
    monkeypatch.setattr(_schema, "read_migration", lambda _: "CREATE TABLE more (); SELECT 1 / 0")
    assert "division by zero" in str(await refusal(open_postgres()))
    assert "an older release" in str(await refusal(open_postgres(migrate=False)))

    monkeypatch.setattr(_schema, "read_migration", lambda _: "CREATE TABLE more ()")
    async with open_postgres() as storage:
        await storage.update(make_task(priority=1))
        assert await storage.get_all() == [make_task(priority=1)]
    assert postgres.execute(f"TABLE {schema}.durable_queue_migrations") == [*ALL_VERSIONS, (_schema.VERSION,)]


async def test_a_newer_schema_is_refused(open_postgres, postgres, schema):
    async with open_postgres():
        postgres.execute(f"INSERT INTO {schema}.durable_queue_migrations VALUES (99)")

    error = await refusal(open_postgres())

    assert isinstance(error, SchemaTooNewError)
    assert (error.found, error.supported) == (99, _schema.VERSION)
    assert "upgrade durable-queue" in str(error)


async def test_without_migrate_nothing_is_made(open_postgres, postgres, schema):
    error = await refusal(open_postgres(migrate=False))

    assert (error.kind, "there is no queue" in str(error)) == ("missing", True)
    assert postgres.execute("SELECT FROM pg_namespace WHERE nspname = %s", [schema]) == []


async def test_a_schema_that_has_such_a_table_is_left_alone(open_postgres, postgres, schema):
    postgres.execute(f"CREATE SCHEMA {schema}; CREATE TABLE {schema}.tasks (title text)")

    assert "a schema of its own" in str(await refusal(open_postgres()))
    assert postgres.execute("SELECT tablename FROM pg_tables WHERE schemaname = %s", [schema]) == [("tasks",)]


@pytest.mark.parametrize(
    ("wrong", "said", "kind"),
    [
        ("port", "refused", "unreachable"),
        ("database", '"other" does not exist', "missing"),
        ("password", "password authentication failed", "login_refused"),
    ],
)
async def test_a_wrong_address_is_named_without_its_password(postgres, wrong, said, kind):
    """S28.2."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        values = {"port": closed.getsockname()[1], "database": "other", "password": postgres.password + "x"}
        storage = PostgresQueueStorage(postgres.dsn_of(**{wrong: values[wrong]}))
        error = await refusal(storage)

    assert str(error).startswith("postgresql://tester@127.0.0.1:")
    assert (error.kind, said in str(error)) == (kind, True)
    assert postgres.password not in all_that_is_printed(error) + repr(storage)


@pytest.mark.parametrize(
    "dsn",
    [
        "postgresql://ann:hunter2%zz@127.0.0.1/shop",
        "postgresql://ann:x@hunter2@127.0.0.1/shop",
        "postgresql://ann:hunter2/x@127.0.0.1/shop",
        "postgresql://ann:1/hunter2@127.0.0.1/shop",
        "postgresql://ann:hunter2",
        "postgresql://ann:hunter2@[::1/shop",
        "postgresql://ann:hunter2@127.0.0.1/shop?colour=red",
        "postgresql://127.0.0.1/shop&password=hunter2",
        "postgresql://127.0.0.1?password=hunter2@x",
        "postgresql://ann%3Ahunter2@127.0.0.1",
        "postgre://ann:hunter2@127.0.0.1/shop",
        "host=127.0.0.1 password=x hunter2",
        "host=ann:hunter2@127.0.0.1",
        "dbname=postgresql://ann:hunter2@127.0.0.1/shop",
        "queue.db",
    ],
)
def test_a_malformed_address_is_not_repeated(dsn):
    with pytest.raises(ValueError, match="the address") as caught:
        PostgresQueueStorage(dsn)

    assert "hunter2" not in all_that_is_printed(caught.value)


@pytest.mark.parametrize("schema", ["", "x" * 64, "ü" * 32, "a\0", "pg_queue"])
def test_a_malformed_schema_is_refused(schema):
    with pytest.raises(ValueError, match="schema"):
        PostgresQueueStorage("postgresql://127.0.0.1/shop", schema=schema)


async def test_where_functions_are_not_public_that_right_is_named_and_kept_by_a_migration(
    role, make_schema_1, open_postgres, postgres, schema
):
    """S28.2, S28.1."""
    make_schema_1()
    postgres.execute(f"""
        REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA {schema} FROM PUBLIC;
        GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA {schema} TO {schema};
        GRANT USAGE ON SCHEMA {schema} TO {schema};
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA {schema} TO {schema}
    """)
    async with open_postgres(), PostgresQueueStorage(role, schema=schema) as restricted:
        await use_the_later_tables(restricted)
        assert len(await restricted.get_ready(make_task().created_at, 1)) == 1
    rights = "SELECT DISTINCT proacl::text FROM pg_proc WHERE pronamespace = %s::regnamespace"
    assert len(postgres.execute(rights, [schema])) == 1

    postgres.execute(f"REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA {schema} FROM {schema}")
    error = await refusal(PostgresQueueStorage(role, schema=schema, migrate=False))
    assert (error.kind, "EXECUTE on its functions" in str(error)) == ("denied", True)


async def test_each_missing_right_is_named(role, open_postgres, postgres, schema):
    restricted = PostgresQueueStorage(role, schema=schema)
    error = await refusal(restricted)
    assert (error.kind, "CREATE on the schema or the database" in str(error)) == ("denied", True)

    async with open_postgres() as storage:
        await storage.save(make_task())
    error = await refusal(restricted)
    assert (error.kind, "USAGE" in str(error)) == ("denied", True)

    postgres.execute(f"GRANT USAGE ON SCHEMA {schema} TO {schema}")
    postgres.execute(f"GRANT SELECT ON ALL TABLES IN SCHEMA {schema} TO {schema}")
    async with restricted:
        assert await restricted.get_all() == [make_task()]
        for call in restricted.acquire_consumer(), restricted.save(make_task("new")), restricted.compact():
            with pytest.raises(StorageError) as caught:
                await call
            assert caught.value.kind == "denied"

        postgres.execute(f"GRANT INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA {schema} TO {schema}")
        await restricted.save(make_task("new"))
        await eventually(restricted.consumer_mailbox.consumer, lambda holder: holder is None)
        await restricted.acquire_consumer()
        await restricted.apply([Update(make_task("new", priority=1))])


@pytest.fixture
def make_schema_1(postgres, schema):
    """A function that makes it with one task, as the superuser or at another address."""
    return lambda dsn=postgres.dsn: make_old_schema(dsn, schema, 1, make_task())


async def use_the_later_tables(storage):
    entry = CacheEntry("name", "1", make_task().created_at)
    await storage.acquire_consumer()
    await storage.apply([Update(make_task(priority=1)), SaveEntry(entry), SetLimitNotes({"a": "1"})])
    assert await storage.get_limit_notes() == {"a": "1"}
    assert await storage.get_entries(["name"]) == {"name": entry}
    assert await storage.purge_entries(entry.stored_at, 5) == 1


async def test_a_role_that_was_granted_the_tables_of_schema_1_goes_on(
    role, make_schema_1, open_postgres, postgres, schema
):
    """S28.1, C20.2: it cannot migrate and is told who can; afterwards it needs no further grant."""
    make_schema_1()
    postgres.execute(f"GRANT USAGE ON SCHEMA {schema} TO {schema}")
    postgres.execute(f"GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA {schema} TO {schema}")
    restricted = PostgresQueueStorage(role, schema=schema)
    error = await refusal(restricted)
    assert (error.kind, "migrate" in str(error)) == ("denied", True), error

    async with open_postgres(), restricted:
        await use_the_later_tables(restricted)


async def test_the_owner_keeps_all_rights_when_an_administrator_migrates(
    role, make_schema_1, open_postgres, postgres, schema
):
    """S28.1, C20.2."""
    postgres.execute(f"CREATE SCHEMA {schema} AUTHORIZATION {schema}")
    make_schema_1(role)
    owner = PostgresQueueStorage(role, schema=schema)

    async with open_postgres(), owner:
        await use_the_later_tables(owner)
        await owner.compact()
    owners = """
        SELECT proowner::regrole::text FROM pg_proc WHERE pronamespace = %(schema)s::regnamespace
        UNION SELECT typowner::regrole::text FROM pg_type WHERE typnamespace = %(schema)s::regnamespace
    """
    assert postgres.execute(owners, {"schema": schema}) == [(schema,)]


async def test_a_database_in_another_encoding_is_refused(postgres):
    postgres.execute(
        "CREATE DATABASE latin TEMPLATE template0 ENCODING LATIN1 LOCALE_PROVIDER libc LOCALE 'C'"
    )

    assert "UTF8" in str(await refusal(PostgresQueueStorage(postgres.dsn_of(database="latin"))))


async def test_two_schemas_are_two_queues(open_postgres, postgres, schema, stack):
    first, second = [
        await stack.enter_async_context(open_postgres(schema=schema + end)) for end in ("", "_2")
    ]
    await first.save(make_task())

    await first.acquire_consumer()
    await second.acquire_consumer()

    assert (await second.get_all(), first.identity == second.identity) == ([], False)


async def test_a_renamed_schema_does_not_write_to_its_successor(open_postgres, postgres, schema, connect):
    """S28.1."""
    async with open_postgres():
        postgres.execute(f"ALTER SCHEMA {schema} RENAME TO {schema}_old")
    enqueuer = PostgresEnqueuer(db := await connect(), schema=f"{schema}_old")
    enqueuer.register(Work)

    async with open_postgres() as successor:
        assert "renamed" in str(await refusal(open_postgres(schema=f"{schema}_old", migrate=False)))
        with pytest.raises(StorageError, match="renamed"):
            await enqueuer.enqueue(Work())
        await db.rollback()

        async with open_postgres(schema=f"{schema}_old") as renamed:
            await renamed.save(make_task())
            await enqueuer.enqueue(Work())
            await db.commit()
            assert (len(await renamed.get_all()), await successor.get_all()) == (2, [])


async def test_a_close_leaves_no_session_and_no_thread(open_postgres, sessions):
    threads = threading.enumerate()
    async with open_postgres() as storage:
        await storage.acquire_consumer()
        await storage.count_by_status()
        woken = threading.Event()
        with storage.consumer_mailbox.watch(woken.set):
            await eventually(woken.is_set)
        assert sessions() == 4

    await eventually(lambda: sessions() == 0)
    await eventually(lambda: set(threading.enumerate()) <= set(threads))


async def test_a_storage_that_is_dropped_loses_its_lock(open_postgres, stack):
    dropped = await open_postgres().__aenter__()
    # Or psycopg would warn of it in a later test.
    stack.push_async_callback(dropped._opened.connection.close)
    await dropped.acquire_consumer()
    async with open_postgres() as other:
        with pytest.raises(QueueInUseError, match=r"without starting it.*standby=True"):
            await other.acquire_consumer()

        del dropped
        await eventually(
            lambda: gc.collect() * 0 or other.consumer_mailbox.consumer(), lambda found: not found
        )


def test_it_works_in_an_event_loop_that_psycopg_cannot_use(open_postgres, monkeypatch):
    """As on Windows."""
    monkeypatch.setattr(_connection, "runs_psycopg", lambda loop: False)

    with BlockingQueue(open_postgres()) as queue:
        queue.call(refuse_sockets())
        queue.register(Work, lambda work, context: work.n)
        assert queue.result(queue.enqueue(Work(7)), timeout=60) == 7


async def refuse_sockets():
    loop = asyncio.get_running_loop()
    loop.add_reader = loop.add_writer = None


async def test_programs_go_on_after_a_restore(program, connect, postgres, schema):
    queue = await program(lambda work, context: work.n)
    await queue.start()
    postgres.run("pg_dump", "--clean", f"--schema={schema}", "--file=dump.sql", postgres.dsn)
    postgres.run("psql", "--set=ON_ERROR_STOP=1", "--single-transaction", "--file=dump.sql", postgres.dsn)

    task_id = await PostgresEnqueuer(db := await connect(), queue).enqueue(Work(7))
    await db.commit()

    assert await queue.result(task_id, timeout=60) == 7
