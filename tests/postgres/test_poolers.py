"""Behind PgBouncer (S28.5, S28.10)."""

# ruff: noqa: F811 - imported fixtures

import asyncio
import threading
from contextlib import ExitStack
from datetime import timedelta
from itertools import cycle, islice

import psycopg
import pytest
from sqlalchemy import NullPool, create_engine

from contract_tests import make_task
from durable_queue import BlockingQueue, FakeQueueClock, StorageError
from durable_queue._core.engine.queue_base import engine_of
from durable_queue.postgres import PostgresEnqueuer, PostgresQueueStorage
from tests.command.operate.conftest import cli, folder  # noqa: F401
from tests.core.engine.common import assert_task
from tests.helpers.support import Work
from tests.helpers.waiting import eventually
from tests.postgres.pooler import Pooler
from tests.postgres.times import quick


def number_of(work, context):
    return work.n


async def test_a_consumer_takes_a_pool_of_sessions_and_an_enqueuer_any(pooler, program):
    """S28.5."""
    queue = await program(number_of, dsn=pooler.dsn("session"))
    await queue.start()
    for number in range(8):
        with psycopg.connect(pooler.dsn("transaction")) as db:
            task_id = PostgresEnqueuer(db, queue).enqueue(Work(number), deduplication_key="k")
        assert await queue.result(task_id, timeout=60) == number


async def test_sqlalchemy_leaves_no_prepared_statement_in_a_pool(pooler, program):
    queue = await program()
    engine = create_engine(
        pooler.dsn("transaction").replace("postgresql:", "postgresql+psycopg:"), poolclass=NullPool
    )

    for _ in range(2):
        with engine.begin() as db:
            for _ in range(8):
                PostgresEnqueuer(db, queue).enqueue(Work())

    assert len(await queue.get_tasks()) == 16


@pytest.mark.long
def test_starts_and_commands_leave_nothing_in_a_busy_pool_of_transactions(pooler, schema, cli):
    """S28.10."""
    with pooler.busy("transaction", per_second=1000) as dsn:
        for command in islice(cycle(["list", "why", "check"]), 200):
            queue = BlockingQueue(PostgresQueueStorage(dsn, schema=schema), standby=True)
            with pytest.raises(StorageError, match="pooler in transaction mode"):
                queue.start()
            queue.close()
            assert cli(f"{command} '{dsn}' --schema {schema}").status == 0


@pytest.mark.parametrize("idle_sessions", [1, 2, 3])
@pytest.mark.parametrize("takes_turns", [0, 1])
async def test_a_quiet_pool_of_transactions_is_refused_however_it_lends(
    postgres, program, takes_turns, idle_sessions
):
    with Pooler(postgres, f"server_round_robin = {takes_turns}") as pooler:
        with ExitStack() as clients:
            for _ in range(idle_sessions):
                clients.enter_context(psycopg.connect(pooler.dsn("transaction"))).execute("SELECT")
        queue = await program(dsn=pooler.dsn("transaction"))

        with pytest.raises(StorageError, match="pooler in transaction mode"):
            await queue.start()

        assert pooler.left_behind("transaction") == set()


async def test_quiet_pools_of_transactions_behind_a_load_balancer_are_refused(postgres, program):
    with Pooler(postgres) as first, Pooler(postgres) as second:
        in_turn = cycle([first.dsn("transaction"), second.dsn("transaction")])
        queue = await program(dsn=lambda: next(in_turn))

        with pytest.raises(StorageError, match="pooler in transaction mode"):
            await queue.start()


async def test_a_standby_that_could_never_take_over_is_refused_at_its_start(pooler, program):
    await (await program()).start()

    with pytest.raises(StorageError, match="pooler in transaction mode"):
        await (await program(dsn=pooler.dsn("transaction"), standby=True)).start()


async def test_a_queue_enqueues_steers_and_waits_through_a_pool_of_transactions(pooler, program):
    """S28.10: this one also makes the schema."""
    with pooler.busy("transaction") as dsn:
        web = await program(dsn=dsn)
        early = await web.enqueue(Work(1), deduplication_key="first")
        later = await web.enqueue(Work(2), delay=3600, depends_on=[early])
        with pytest.raises(StorageError, match="no process runs the queue"):
            await web.cancel(later)

        await (await program(number_of)).start()
        await web.cancel(later)

        assert await web.result(await web.enqueue(Work(3)), timeout=60) == 3
        assert await web.result(early, timeout=60) == 1
        assert_task(await web.get_task(later), "cancelled")
        await engine_of(web).storage.inner.compact()


async def test_an_enqueue_through_a_pool_of_transactions_needs_no_consumer(pooler, program):
    """With the lock, it would first cancel the holder of the key, which has expired."""
    clock = FakeQueueClock()
    web = await program(dsn=pooler.dsn("transaction"), clock=clock)
    expired = await web.enqueue(Work(1), deduplication_key="k", expires_at=clock.now() + timedelta(seconds=1))
    clock.advance(2)

    fresh = await web.enqueue(Work(2), deduplication_key="k")

    worker = await program(number_of, clock=clock)
    await worker.start()
    assert await worker.result(fresh) == 2
    assert_task(await worker.wait(expired), "cancelled")


async def test_nothing_listens_if_the_address_has_come_to_lead_to_a_pooler(postgres, program):
    with Pooler(postgres) as pooler:
        addresses = [postgres.dsn]
        storage = engine_of(await program(dsn=lambda: addresses[-1])).storage.inner
        addresses.append(pooler.dsn("transaction"))
        is_woken = threading.Event()

        with storage.consumer_mailbox.watch(is_woken.set):
            await eventually(is_woken.is_set)

            assert pooler.left_behind("transaction") == set()


async def test_a_pooler_does_not_pass_a_test_that_could_not_be_finished(pooler, program):
    addresses = [pooler.dsn("session")] * 2
    queue = await program(dsn=addresses.pop)

    with pytest.raises(StorageError, match="raised IndexError"):
        await queue.start()


async def test_two_sessions_are_enough_for_a_consumer(pooler, program):
    queue = await program(number_of, dsn=pooler.dsn("two_sessions"))
    await queue.start()

    assert await queue.result(await queue.enqueue(Work(5)), timeout=60) == 5


@quick
async def test_four_sessions_are_enough_for_reports_and_a_slow_statement(pooler, program, slow_down):
    """S28.10: the number that the guide gives."""
    queue = await program(number_of, dsn=pooler.dsn("four_sessions"))
    await queue.start()
    await queue.health()
    slow_down(2)

    assert await queue.result(await queue.enqueue(Work(5)), timeout=60) == 5


@quick
async def test_a_full_pool_is_named(pooler, schema):
    with ExitStack() as clients:
        for _ in range(2):
            clients.enter_context(psycopg.connect(pooler.dsn("two_sessions"))).execute("SELECT")

        with pytest.raises(StorageError, match="the pool is full") as caught:
            await PostgresQueueStorage(pooler.dsn("two_sessions"), schema=schema).__aenter__()

    assert caught.value.kind == "too_many_connections"


@quick
async def test_a_call_ends_when_a_pool_of_transactions_runs_full(pooler, schema):
    async with PostgresQueueStorage(pooler.dsn("transaction"), schema=schema) as storage:
        with ExitStack() as clients:
            for _ in range(12):
                clients.enter_context(psycopg.connect(pooler.dsn("transaction"))).execute("SELECT")
            with pytest.raises(StorageError, match="the pool is full"):
                await asyncio.wait_for(storage.get("task"), 60)

        assert await storage.get("task") is None


@quick
async def test_a_slow_statement_is_waited_for_in_any_session(pooler, schema, slow_down):
    with pooler.busy("transaction") as dsn:
        async with PostgresQueueStorage(dsn, schema=schema) as storage:
            slow_down(1.5)
            await storage.save(make_task())

            assert await storage.get("task") == make_task()


async def test_the_server_watches_for_a_vanished_client_with_and_without_a_pooler(postgres, pooler, schema):
    for address in postgres.dsn, pooler.dsn("transaction"):
        async with PostgresQueueStorage(address, schema=schema) as storage:
            query = "SELECT current_setting('tcp_keepalives_idle')"
            assert await storage._client().connection.query("test", query) == [("5",)]

    assert pooler.left_behind("transaction") == set()


async def test_the_lock_leaves_nothing_in_its_session(postgres, program):
    with Pooler(postgres) as pooler:
        queue = await program(dsn=pooler.dsn("two_sessions"))
        await queue.start()
        await queue.close()

        # The queue's other connection is still open, so this is the session that had the lock.
        assert pooler.left_behind("two_sessions") == set()
