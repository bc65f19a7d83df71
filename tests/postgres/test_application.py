"""`PostgresEnqueuer` and `PostgresEffects` on each kind of connection (S17, S28.5)."""

import asyncio
import sqlite3
import traceback
from contextlib import ExitStack, closing

import psycopg
import pytest
from psycopg.rows import dict_row
from psycopg.types.json import set_json_loads
from psycopg.types.string import StrDumper
from sqlalchemy import NullPool, create_engine, exc, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from durable_queue import (
    DurableQueue,
    FakeQueueClock,
    MemoryQueueStorage,
    RetryPolicy,
    SchemaTooNewError,
    StorageError,
    TaskEnqueued,
    TaskGraph,
    TaskNotFoundError,
    TaskStateError,
    task,
)
from durable_queue._core.util.times import EPOCH
from durable_queue.encryption import Keys, new_key
from durable_queue.errors import EncryptionError
from durable_queue.postgres import PostgresEffects, PostgresEnqueuer
from durable_queue.testing import collect_events, make_context
from tests.core.engine.common import assert_task
from tests.core.engine.handlers import succeed
from tests.helpers.support import Anything, Work
from tests.helpers.waiting import eventually
from tests.sqlite.application import settled


def engine(make, dsn, **options):
    return make(dsn.replace("postgresql:", "postgresql+psycopg:"), poolclass=NullPool, **options)


KINDS = {
    "psycopg": psycopg.connect,
    "psycopg as Django has it": lambda dsn: psycopg.connect(
        dsn, cursor_factory=psycopg.ClientCursor, row_factory=dict_row
    ),
    "psycopg async": psycopg.AsyncConnection.connect,
    "Session": lambda dsn: Session(engine(create_engine, dsn)),
    "scoped_session": lambda dsn: scoped_session(sessionmaker(engine(create_engine, dsn))),
    "Connection": lambda dsn: engine(create_engine, dsn).connect(),
    "AsyncSession": lambda dsn: AsyncSession(engine(create_async_engine, dsn)),
    "AsyncConnection": lambda dsn: engine(create_async_engine, dsn).connect(),
}


@pytest.fixture(params=KINDS)
async def db(request, postgres, schema):
    connection = await settled(KINDS[request.param](postgres.dsn))
    yield connection
    await settled(connection.close())


async def execute(db, statement):
    await settled(db.execute(statement if isinstance(db, psycopg.BaseConnection) else text(statement)))


@task
def double(number: int) -> int:
    return 2 * number


async def test_tasks_are_there_with_the_commit_and_wake_the_consumer(program, db):
    """S17.6, S17.7, S17.8. The clock stands still, so no poll finds them."""
    queue = await program(lambda work, context: work.n, clock=FakeQueueClock())
    queue.register(double)
    await queue.start()
    await queue.drain()
    enqueuer, graph = PostgresEnqueuer(db, queue), TaskGraph()
    graph.add(Work(4), name="only")
    await settled(enqueuer.enqueue(Work(0)))
    await settled(db.rollback())

    with collect_events(queue) as events:
        ids = [
            await settled(enqueuer.enqueue(Work(1), deduplication_key="k", metadata={"user": "ann"})),
            *await settled(enqueuer.enqueue_chain([Work(2), Work(3)])),
            (await settled(enqueuer.enqueue_graph(graph, key="graph")))["only"],
            *await settled(enqueuer.enqueue_all([double.bind(double.bind(2).output)])),
        ]
        assert await settled(enqueuer.enqueue(Work(9), deduplication_key="k")) == ids[0]
        with pytest.raises(TaskNotFoundError):
            await settled(enqueuer.enqueue(Work(9), depends_on=["unknown"]))
        assert await queue.get_tasks() == []
        await settled(db.commit())

        assert [await queue.result(task_id, timeout=None) for task_id in ids] == [1, 2, 3, 4, 8]
    assert sum(isinstance(event, TaskEnqueued) for event in events) == len(await queue.get_tasks()) == 6
    assert (await queue.get_task(ids[0])).metadata == {"user": "ann"}


async def test_a_marked_effect_happens_once(program, db, postgres, schema):
    """S17.1, S17.2, S20.3: a marker and a step that are rolled back do not count."""

    async def pay(context, what):
        await execute(db, f"INSERT INTO {schema}.payments VALUES ('{what}')")
        result = await settled(PostgresEffects(db, schema=schema).done(context, what))
        await settled(db.rollback() if context.attempt == 1 else db.commit())
        if context.attempt == 1:
            raise ConnectionError
        return result

    async def work(task, context):
        await context.step("deposit", lambda: pay(context, "deposit"))
        if context.attempt > 2:
            await pay(context, "rest")
        raise ConnectionError

    queue = await program(work)
    postgres.execute(f"CREATE TABLE {schema}.payments (what text)")
    await queue.start()
    task_id = await queue.enqueue(Work(), retry_policy=RetryPolicy.fixed(max_attempts=9, delay=0))

    assert_task(await queue.wait(task_id), "completed", result="rest", skipped=True)
    assert postgres.execute(f"TABLE {schema}.payments") == [("deposit",), ("rest",)]


async def test_an_error_of_the_server_has_no_payload(program, db, postgres, schema):
    queue = await program()
    queue.register(Anything)
    postgres.execute(f"ALTER TABLE {schema}.tasks ADD CHECK (priority = 0)")
    secret = Anything("confidential")

    with pytest.raises(StorageError, match="check constraint") as caught:
        await settled(PostgresEnqueuer(db, queue).enqueue(secret, priority=1))

    assert secret.value not in "".join(traceback.format_exception(caught.value))


async def test_a_schema_without_a_queue_or_of_a_newer_release(program, db, postgres, schema):
    enqueuer = PostgresEnqueuer(db, schema=schema)
    enqueuer.register(Work)
    with pytest.raises(StorageError, match="open a PostgresQueueStorage there once") as caught:
        await settled(enqueuer.enqueue(Work()))
    assert caught.value.kind == "missing"
    await settled(db.rollback())

    await program()
    postgres.execute(f"INSERT INTO {schema}.durable_queue_migrations VALUES (7)")
    with pytest.raises(SchemaTooNewError):
        await settled(enqueuer.enqueue(Work()))
    with pytest.raises(SchemaTooNewError):
        await settled(PostgresEffects(db, schema=schema).purge(older_than=0))


async def test_a_connection_that_commits_each_statement_is_refused(program, postgres):
    queue = await program()
    with psycopg.connect(postgres.dsn, autocommit=True) as db:
        for one in db, Session(engine(create_engine, postgres.dsn, isolation_level="AUTOCOMMIT")):
            with pytest.raises(StorageError, match="no transaction is open"):
                PostgresEnqueuer(one, queue).enqueue(Work())
        one.close()
        assert await queue.get_tasks() == []

        with db.transaction():
            PostgresEnqueuer(db, queue).enqueue(Work())
    assert len(await queue.get_tasks()) == 1


async def test_the_settings_of_the_connection_are_left_alone(program, connect):
    queue, db = await program(), await connect()

    async def settings():
        return await (
            await db.execute("SELECT name, setting FROM pg_settings WHERE name !~ 'plpgsql'", prepare=False)
        ).fetchall()

    before = await settings()
    for number in range(10):
        await PostgresEnqueuer(db, queue).enqueue(Work(), deduplication_key=str(number))

    assert await settings() == before
    assert await (await db.execute("TABLE pg_prepared_statements")).fetchall() == []


def _with_text_dumper(db):
    db.adapters.register_dumper(str, StrDumper)


def _with_json_loader(db):
    set_json_loads(lambda text: "not what was sent", db)


@pytest.mark.parametrize("through_sqlalchemy", [False, True])
@pytest.mark.parametrize(
    ("encoding", "set_up"),
    [("LATIN1", id), ("UTF8", _with_text_dumper), ("UTF8", _with_json_loader)],
    ids=["encoding", "dumper", "loader"],
)
async def test_the_encoding_and_the_adapters_of_the_connection_change_nothing(
    open_postgres, postgres, stack, encoding, set_up, through_sqlalchemy
):
    """S28.5."""
    schema, name = "очередь", "東京 🗼"
    stack.callback(postgres.execute, f'DROP SCHEMA "{schema}" CASCADE')
    queue = DurableQueue(await stack.enter_async_context(open_postgres(schema=schema)))
    queue.register(Work)
    first = await queue.enqueue(Work(), name=name, deduplication_key=name)

    with psycopg.connect(postgres.dsn, client_encoding=encoding) as db, ExitStack() as sessions:
        owner = db
        if through_sqlalchemy:
            owner = sessions.enter_context(
                Session(create_engine("postgresql+psycopg://", creator=lambda: db))
            )
            owner.connection()
        set_up(db)
        enqueuer = PostgresEnqueuer(owner, queue)
        same = enqueuer.enqueue(Work(), deduplication_key=name)
        second = enqueuer.enqueue(Work(), depends_on=[first], group=name)
        owner.commit()

    assert (same, (await queue.get_task(second)).group) == (first, name)


def test_django_outside_atomic_is_told_so():
    """Before its first query, Django's `connection.connection` is None."""
    with pytest.raises(TypeError, match=r"inside `with transaction\.atomic\(\)`"):
        PostgresEnqueuer(None)


async def test_what_is_not_the_queues_database_is_refused(program, open_postgres, postgres, schema):
    queue = await program()
    with closing(sqlite3.connect(":memory:")) as db, pytest.raises(TypeError, match=r"sqlite3\.Connection"):
        PostgresEnqueuer(db, queue)
    with (
        Session(create_engine("sqlite://")) as db,
        pytest.raises(StorageError, match="the engine is for sqlite"),
    ):
        PostgresEnqueuer(db, queue).enqueue(Work())
    with psycopg.connect(postgres.dsn) as db, pytest.raises(ValueError, match="leave schema= out"):
        PostgresEnqueuer(db, queue, schema="other")

    with psycopg.connect(postgres.dsn) as db, pytest.raises(ValueError, match="never see these tasks"):
        PostgresEnqueuer(db, DurableQueue(MemoryQueueStorage()))

    postgres.execute(f"DROP SCHEMA {schema} CASCADE")
    async with open_postgres():
        with psycopg.connect(postgres.dsn) as db, pytest.raises(StorageError, match="another database"):
            PostgresEnqueuer(db, queue).enqueue(Work())


async def test_a_queue_that_is_never_opened_gives_types_and_schema(program, open_postgres, connect):
    queue, db, unopened = await program(), await connect(), DurableQueue(open_postgres())
    unopened.register(Work)

    task_id = await PostgresEnqueuer(db, unopened).enqueue(Work(3))
    await db.commit()

    assert (await queue.get_task(task_id)).payload == {"n": 3}


async def test_a_serialization_failure_is_the_applications_to_retry(program, postgres):
    queue = await program()
    with Session(engine(create_engine, postgres.dsn, isolation_level="SERIALIZABLE")) as db:
        db.execute(text("SELECT"))
        holder = await queue.enqueue(Work(), deduplication_key="confidential")

        with pytest.raises(exc.OperationalError) as caught:
            PostgresEnqueuer(db, queue).enqueue(Work(), deduplication_key="confidential")
        assert isinstance(caught.value.orig, psycopg.errors.SerializationFailure)
        assert "confidential" not in str(caught.value)

        db.rollback()
        assert PostgresEnqueuer(db, queue).enqueue(Work(), deduplication_key="confidential") == holder


async def test_with_keys_nothing_plain_is_stored(program, connect, postgres, schema):
    """S27.4: the first enqueue puts the key into use."""
    keys = Keys([new_key()])
    queue, db = await program(lambda work, context: work.n, encryption=keys), await connect()
    task_id = await PostgresEnqueuer(db, queue).enqueue(Work(123456789))
    await db.commit()
    plain = PostgresEnqueuer(db, schema=schema)
    plain.register(Work)
    with pytest.raises(EncryptionError, match="has no key"):
        await plain.enqueue(Work())

    await queue.start()
    assert await queue.result(task_id) == 123456789
    assert postgres.execute(f"SELECT FROM {schema}.tasks WHERE tasks::text ~ '123456789'") == []


async def test_marking_twice_or_a_task_that_is_not_stored(program, connect, schema):
    async def work(task, context):
        await effects.done(context)
        with pytest.raises(TaskStateError, match="already"):
            await effects.done(context)

    queue, effects = await program(work), PostgresEffects(await connect(), schema=schema)
    await queue.start()

    await queue.result(await queue.enqueue(Work()))
    with pytest.raises(TaskNotFoundError, match=f"{schema}.*schema="):
        await effects.done(make_context())


async def test_purge_keeps_the_markers_of_tasks_that_may_still_run(program, connect, schema):
    """S17.5."""

    async def work(task, context):
        await effects.done(context)
        await db.commit()

    clock, db = FakeQueueClock(), await connect()
    queue, effects = await program(work), PostgresEffects(db, schema=schema, clock=clock)
    ids = await queue.enqueue_all([Work(0), Work(0)])
    await queue.start()
    await queue.wait_all(ids)
    await queue.pause()
    await queue.enqueue(Work(), idempotency_key=ids[1])

    assert await effects.purge(older_than=60) == 0
    clock.advance(60)
    assert await effects.purge(older_than=60) == 1


async def test_coroutines_share_a_connection(program, connect):
    queue, db = await program(), await connect()

    ids = await asyncio.gather(
        *(PostgresEnqueuer(db, queue).enqueue(Work(), deduplication_key="k") for _ in range(5))
    )
    await db.commit()

    assert set(ids) == {task.id for task in await queue.get_tasks()} == {ids[0]}


async def test_a_missing_await_is_named(program, connect):
    enqueuer = PostgresEnqueuer(await connect(), await program())

    with pytest.warns(RuntimeWarning, match=r"'PostgresEnqueuer\.enqueue_all' was never awaited"):
        enqueuer.enqueue_all([Work()])


async def test_tasks_join_the_end_of_their_group(program, db):
    """Although the clock of the enqueuer is behind, and later tasks have higher priorities."""
    calls, order = [], {"group": "it's {100%} ü" * 30, "in_order": "skip_failed"}
    queue = await program(lambda work, context: calls.append(work.n))
    await queue.enqueue(Work(1), **order)
    enqueuer = PostgresEnqueuer(db, await program(clock=FakeQueueClock(EPOCH)))

    await settled(enqueuer.enqueue_all([Work(2), Work(3)], priority=1, **order))
    last = await settled(enqueuer.enqueue(Work(4), priority=2, **order))
    await settled(db.commit())

    await queue.start()
    await queue.result(last, timeout=60)
    assert calls == [1, 2, 3, 4]


async def test_the_holder_of_a_key_gets_the_later_limit_of_a_call(program, connect):
    """S2.23: the consumer learns of the limit from a reserve."""
    queue, db = await program(succeed), await connect()
    await queue.start(paused=True)
    holder = await queue.enqueue(Work(), deduplication_key="k", expires_in=3600)

    assert await PostgresEnqueuer(db, queue).enqueue(Work(), deduplication_key="k") == holder
    await db.commit()

    async def is_extended():
        return [(one.id, one.expires_at) for one in await queue.get_tasks()] == [(holder, None)]

    await eventually(is_extended)


@pytest.mark.parametrize("seconds", [30, 90])
async def test_a_reserve_from_before_the_start_extends_its_holder(program, connect, seconds):
    """S2.23: also one that is past its limit."""
    queue, db = await program(succeed, clock=(clock := FakeQueueClock())), await connect()
    await queue.enqueue(Work(), deduplication_key="k", expires_in=60)
    await PostgresEnqueuer(db, queue).enqueue(Work(), deduplication_key="k")
    await db.commit()

    clock.advance(seconds)
    await queue.start()
    await queue.drain()

    assert [one.status.value for one in await queue.get_tasks()] == ["completed"]


async def test_a_call_with_other_arguments_is_refused_if_a_cancelled_task_has_its_key(program, connect):
    """S22.6: only a queue can replace that task."""
    queue, db = await program(), await connect()
    await queue.cancel(cancelled := await queue.enqueue(Work(1), key="k"))
    enqueuer = PostgresEnqueuer(db, queue)

    assert await enqueuer.enqueue(Work(1), key="k") == cancelled
    with pytest.raises(TaskStateError, match="Only a queue can replace it"):
        await enqueuer.enqueue(Work(2), key="k")
