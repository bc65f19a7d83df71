"""Copies of a queue that a dump or logical replication has made (S28.11)."""

import secrets

import psycopg
import pytest

from contract_tests import make_task
from durable_queue import DurableQueue, Save, StorageError, TaskContext, task
from durable_queue.postgres import PostgresEffects, PostgresEnqueuer, PostgresQueueStorage, _schema
from durable_queue.storage import StoredStep
from tests.helpers.support import Work
from tests.helpers.waiting import eventually
from tests.postgres.old_schemas import make_old_schema
from tests.postgres.server import WITHOUT_SYNC, Server


def restore(server, schema, *options):
    """Replace a schema with a dump of it."""
    file = f"--file={secrets.token_hex(4)}.sql"
    server.run("pg_dump", *options, f"--schema={schema}", file, server.dsn)
    server.execute(f"DROP SCHEMA {schema} CASCADE")
    server.run("psql", "--no-psqlrc", "--set=ON_ERROR_STOP=1", file, server.dsn)


@pytest.mark.parametrize("version", range(1, _schema.VERSION + 1))
async def test_a_dump_without_rows_is_an_empty_queue(postgres, schema, open_postgres, program, version):
    make_old_schema(postgres.dsn, schema, version, make_task())
    restore(postgres, schema, "--schema-only")

    with pytest.raises(StorageError, match="open a PostgresQueueStorage there once"):
        await open_postgres(migrate=False).__aenter__()
    with psycopg.connect(postgres.dsn) as db, pytest.raises(StorageError, match="there once"):
        PostgresEffects(db, schema=schema).purge(older_than=0)

    queue = await program(lambda work, context: work.n)
    await queue.start()
    with psycopg.connect(postgres.dsn) as db:
        task_id = PostgresEnqueuer(db, queue).enqueue(Work(7))
    assert await queue.result(task_id, timeout=60) == 7
    assert len(await queue.get_tasks()) == 1


async def test_tasks_without_the_row_of_their_keys_are_refused(postgres, schema, open_postgres):
    make_old_schema(postgres.dsn, schema, _schema.VERSION, make_task())
    restore(postgres, schema, f"--exclude-table-data={schema}.store")

    with pytest.raises(StorageError, match="restore the rows of all tables") as caught:
        await open_postgres().__aenter__()

    assert caught.value.kind == "damaged"


@pytest.mark.slow
@pytest.mark.long
async def test_no_step_and_no_effect_is_lost_after_logical_replication():
    """S28.11."""
    calls = []

    def book(dsn):
        with psycopg.connect(dsn) as db:
            db.execute("INSERT INTO bookings DEFAULT VALUES")
            PostgresEffects(db).done(TaskContext.current())

    @task(retries=1)
    async def order(dsn: str) -> None:
        context = TaskContext.current()
        await context.step("charge", lambda: calls.append(dsn))
        await context.step("book", lambda: book(dsn))
        raise RuntimeError("a failed task keeps its steps")

    @task
    def pay(dsn: str) -> None:
        book(dsn)

    async def run(dsn):
        async with PostgresQueueStorage(dsn) as storage, DurableQueue(storage, tasks=[order, pay]) as queue:
            ended = await queue.wait_all(
                await queue.enqueue_all([order.bind(dsn), pay.bind(dsn)]), timeout=60
            )
            assert [one.status.value for one in ended] == ["failed", "completed"]

    with Server({**WITHOUT_SYNC, "wal_level": "logical", "wal_retrieve_retry_interval": 50}) as server:
        server.execute("CREATE TABLE bookings ()")
        await run(server.dsn)
        server.execute("CREATE DATABASE copy")
        copy = server.dsn_of(database="copy")
        server.run("pg_dump", "--schema-only", "--file=schema.sql", server.dsn)
        server.run("psql", "--no-psqlrc", "--set=ON_ERROR_STOP=1", "--file=schema.sql", copy)
        server.execute("CREATE PUBLICATION move FOR TABLES IN SCHEMA durable_queue")
        server.execute("SELECT pg_create_logical_replication_slot('move', 'pgoutput')")
        with psycopg.connect(copy, autocommit=True) as db:
            db.execute(
                f"CREATE SUBSCRIPTION move CONNECTION '{server.dsn}' PUBLICATION move WITH (create_slot = off)"
            )
            copying = "SELECT FROM pg_subscription_rel WHERE srsubstate NOT IN ('s', 'r')"
            await eventually(lambda: not db.execute(copying).fetchall())
            db.execute("ALTER SUBSCRIPTION move DISABLE")

            await run(copy)

            counts = "SELECT (SELECT count(*) FROM bookings), (SELECT count(*) FROM durable_queue.tasks)"
            assert (calls.count(copy), db.execute(counts).fetchone()) == (1, (2, 4))


async def test_a_consumer_that_stays_through_a_move_advances_the_sequences(postgres, schema, open_postgres):
    def step(name):
        return [StoredStep(record.id, record.created_at, name, "1")]

    async with open_postgres() as storage:
        await storage.acquire_consumer()
        await storage.save(record := make_task())
        await storage.save_steps(step("before"))
        postgres.execute(f"ALTER TABLE {schema}.steps ALTER number RESTART")
        with pytest.raises(StorageError, match="steps_pkey"):
            await storage.save_steps(step("a clash is no duplicate"))
        postgres.execute(f"ALTER TABLE {schema}.steps ALTER number RESTART")

        postgres.execute(f"SELECT pg_terminate_backend(writer, 5000) FROM {schema}.consumer")
        await storage.save_steps(step("after"))

        assert await storage.get_step_names(record) == ["before", "after"]


async def test_each_on_conflict_names_its_key(postgres, schema, open_postgres):
    async with open_postgres():
        query = "SELECT proname FROM pg_proc WHERE pronamespace = %s::regnamespace AND prosrc ~ %s"

        assert postgres.execute(query, [schema, r"ON CONFLICT \("])
        assert postgres.execute(query, [schema, r"ON CONFLICT\s+DO"]) == []


async def test_transaction_ids_of_an_older_server_do_not_make_a_backlog_look_new(
    postgres, schema, open_postgres
):
    backlog = [make_task(f"task {number}", sequence=number, limit_key="host") for number in range(50)]
    now, kind = backlog[0].created_at, backlog[0].type
    async with open_postgres() as storage:
        await storage.apply([Save(one) for one in backlog])
        postgres.execute(
            f"UPDATE {schema}.tasks SET written_by = (written_by::text::bigint + 10000000)::text::xid8"
        )
        first = await storage.get_key_heads(now, kind)
        await storage.save(make_task("new", limit_key="other"))

        later = await storage.get_key_heads(now, kind, (first.mark, now))

    assert ([key for key, _ in first.heads], [key for key, _ in later.heads]) == (["host"], ["other"])
