"""Connections that are cut or fall silent, and servers that restart (S28.3, S28.4)."""

import asyncio
import os
import subprocess
import sys
import threading
from functools import partial

import pytest

from contract_tests import make_task
from durable_queue import (
    DurableQueue,
    FakeQueueClock,
    QueueInUseError,
    QueueStorageFailure,
    RunState,
    StorageError,
)
from durable_queue._core.engine.queue_base import engine_of
from durable_queue.postgres import PostgresQueueStorage, _consumer_lock, _link, _listener
from durable_queue.storage import Delete, Preconditions, WriteConflictError
from tests.core.engine.common import assert_task
from tests.helpers.support import Work
from tests.helpers.waiting import eventually
from tests.postgres.held import Held, running
from tests.postgres.server import Server
from tests.postgres.times import no_come_back, quick


async def succeed(work, context):
    return "quick"


@pytest.fixture(scope="module")
def own_server():
    with Server() as server:
        yield server


def test_a_consumer_gives_up_before_the_server_does():
    assert (
        _listener.HEARTBEAT + _listener.ANSWER_TIMEOUT
        < _consumer_lock.GIVE_UP_AFTER
        < _listener.SERVER_TIMEOUT
    )


async def test_a_cut_does_not_disturb_a_handler(relay, program):
    queue = await program(held := Held(), via=relay)
    task_id = await running(queue, held)

    relay.cut()
    held.go_on.set()

    assert_task(await queue.wait(task_id, timeout=60), "completed", result="held", interruptions=0)


def count_looks(storage, monkeypatch):
    """Return a list that grows whenever the storage asks who has the lock."""
    looks, holder = [], storage._opened.lock.holder
    monkeypatch.setattr(storage._opened.lock, "holder", lambda: looks.append(1) or holder())
    return looks


@no_come_back
async def test_a_standby_that_was_cut_too_waits_for_the_consumer(relay, postgres, schema, stack, monkeypatch):
    """S28.3."""
    monkeypatch.setattr(_consumer_lock, "COME_BACK_WITHIN", 60)
    consumer, standby = [
        await stack.enter_async_context(PostgresQueueStorage(postgres.dsn_of(port=relay.port), schema=schema))
        for _ in range(2)
    ]
    await consumer.acquire_consumer()
    with pytest.raises(QueueInUseError):
        await standby.acquire_consumer()
    relay.cut()
    await eventually(lambda: not postgres.execute(f"SELECT {schema}.get_consumer()"))
    looks = count_looks(standby, monkeypatch)

    taking = asyncio.ensure_future(standby.acquire_consumer())
    await eventually(lambda: len(looks) > 2 or taking.done())
    await consumer.changes_elsewhere()

    with pytest.raises(QueueInUseError, match="consumes it"):
        await taking
    # Its own connection has lasted this time, so it does not wait.
    await consumer.close()
    await asyncio.wait_for(standby.acquire_consumer(), 30)


@pytest.mark.parametrize("outage", ["a restart", "a refusal"])
@no_come_back
async def test_a_newcomer_waits_for_the_consumer_after_an_outage(own_server, stack, monkeypatch, outage):
    """S28.3."""
    own_server.execute("DROP SCHEMA IF EXISTS newcomer CASCADE")
    dsn = own_server.add_role(role := outage.replace(" ", "_"), "SUPERUSER")
    consumer, newcomer = (PostgresQueueStorage(dsn, schema="newcomer") for _ in range(2))
    await (await stack.enter_async_context(consumer)).acquire_consumer()
    monkeypatch.setattr(_consumer_lock, "COME_BACK_WITHIN", 60)
    if outage == "a restart":
        own_server.stop()
        own_server.start()
    else:
        an_hour_old = _consumer_lock._LAST_HOLDER.replace("now()", "now() + '1 hour'")
        monkeypatch.setattr(_consumer_lock, "_LAST_HOLDER", an_hour_old)
        own_server.execute(f"ALTER ROLE {role} NOLOGIN")
        own_server.execute(
            "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = %s", [role]
        )
        with pytest.raises(StorageError):
            await newcomer.__aenter__()
        own_server.execute(f"ALTER ROLE {role} LOGIN")
    await stack.enter_async_context(newcomer)
    looks = count_looks(newcomer, monkeypatch)

    taking = asyncio.ensure_future(newcomer.borrow_consumer())
    await eventually(lambda: len(looks) > 2 or taking.done())
    await consumer.changes_elsewhere()

    with pytest.raises(QueueInUseError, match="consumes it"):
        await taking


async def test_a_consumer_comes_back_before_a_standby_whatever_its_retry_delay(
    relay, program, postgres, schema
):
    """S28.3: with the times as they are shipped. The standby reaches the server before the consumer does."""
    is_away = False

    def address():
        if is_away:
            raise ConnectionError
        return postgres.dsn_of(port=relay.port)

    consumer = await program(held := Held(), dsn=address, storage_retry_delay=3600)
    task_id = await running(consumer, held)
    standby = await program(succeed, via=relay, standby=True, rerun_interrupted=True)
    await standby.start()
    failures = consumer.subscribe(QueueStorageFailure)
    tenure = partial(postgres.execute, f"SELECT tenure, renewals FROM {schema}.consumer")
    [(first, _)] = tenure()

    is_away = True
    relay.cut()
    await anext(failures)
    lock = engine_of(standby).storage.inner._opened.lock
    await eventually(lambda: lock._connection.sessions > 1 and lock._state is not _consumer_lock._State.FREE)
    is_away = False

    assert await eventually(tenure, lambda rows: rows != [(first, 0)]) == [(first, 1)]
    assert_task(await standby.get_task(task_id), "running", attempts=1, interruptions=0)


async def test_a_standby_takes_over_from_a_consumer_that_does_not_come_back(relay, program, monkeypatch):
    monkeypatch.setattr(_consumer_lock, "COME_BACK_WITHIN", 0.3)
    consumer, standby = await program(succeed), await program(succeed, via=relay, standby=True)
    await consumer.start()
    await standby.start()

    relay.cut()
    await consumer.close()

    assert await standby.result(await standby.enqueue(Work()), timeout=60) == "quick"


async def test_a_consumer_keeps_its_lock_when_a_server_turns_read_only_and_ends_all_sessions(
    login, program, postgres, schema
):
    queue = await program(held := Held(), dsn=login)
    task_id, lock = await running(queue, held), engine_of(queue).storage.inner._opened.lock
    first = lock._listener

    postgres.execute(f"ALTER ROLE {schema} SET default_transaction_read_only = on")
    postgres.execute(
        "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = %s", [schema]
    )

    # The deadline is what would give the lock up.
    await eventually(lambda: lock._listener not in (None, first) and lock._deadline is None)
    held.go_on.set()
    postgres.execute(f"ALTER ROLE {schema} RESET default_transaction_read_only")
    assert_task(await queue.wait(task_id, timeout=60), "completed", attempts=1, interruptions=0)


async def test_a_consumer_reads_on_a_server_that_has_turned_read_only(login, postgres, schema, stack):
    storage = await stack.enter_async_context(PostgresQueueStorage(login, schema=schema))
    await storage.acquire_consumer()
    await storage.save(task := make_task())
    with pytest.raises(WriteConflictError):
        await storage.apply([Delete(task.id, preconditions=Preconditions(statuses={task.id: {None}}))])
    postgres.execute(f"ALTER ROLE {schema} SET default_transaction_read_only = on")
    postgres.execute(f"SELECT pg_terminate_backend(writer, 5000) FROM {schema}.consumer")

    for _ in range(2):
        assert await storage.get_ready(task.created_at, 1) == [task]
        with pytest.raises(StorageError, match="read-only") as caught:
            await storage.update(make_task(priority=1))
        assert caught.value.kind == "denied"

    # A server that lacks its last write is not believed.
    [(number,)] = postgres.execute(f"DELETE FROM {schema}.writes RETURNING number")
    with pytest.raises(StorageError, match="read-only"):
        await storage.get(task.id)

    postgres.execute(f"INSERT INTO {schema}.writes OVERRIDING SYSTEM VALUE VALUES (%s)", [number])
    postgres.execute(f"ALTER ROLE {schema} RESET default_transaction_read_only")
    await storage.update(make_task(priority=2))
    assert await storage.get(task.id) == make_task(priority=2)


async def test_a_read_only_server_is_not_believed_while_a_write_may_still_commit(
    relay, login, postgres, schema, stack, monkeypatch
):
    """S28.3."""
    monkeypatch.setattr(_link, "PATIENCE", 0.8)
    storage = await stack.enter_async_context(
        PostgresQueueStorage(postgres.dsn_of(schema, port=relay.port), schema=schema)
    )
    await storage.acquire_consumer()
    await storage.save(task := make_task())
    postgres.execute(f"ALTER ROLE {schema} SET default_transaction_read_only = on")
    relay.silence(new_ones=False)
    with pytest.raises(StorageError):
        await storage.update(make_task(priority=1))

    with pytest.raises(StorageError, match="read-only"):
        await storage.get(task.id)

    postgres.execute(f"SELECT pg_terminate_backend(writer, 5000) FROM {schema}.consumer")
    assert await storage.get(task.id) == task


async def test_a_consumer_reads_from_a_server_that_has_become_a_replica(stack):
    server = stack.enter_context(Server())
    storage = await stack.enter_async_context(PostgresQueueStorage(server.dsn))
    await storage.acquire_consumer()
    await storage.save(task := make_task())

    server.stop()
    (server.folder / "data" / "standby.signal").touch()
    server.start()
    await eventually(lambda: storage._opened.lock._deadline)

    assert await storage.get(task.id) == task
    with pytest.raises(StorageError, match="replica"):
        await storage.update(make_task(priority=1))


async def test_after_a_cut_the_consumer_is_woken_again(relay, program):
    """The clock stands still, so no poll finds the tasks."""
    queue, producer = (
        await program(succeed, via=relay, clock=FakeQueueClock(), storage_retry_delay=0),
        await program(),
    )
    await queue.start()

    for _ in range(3):
        relay.cut()
        assert await producer.result(await producer.enqueue(Work()), timeout=60) == "quick"


async def test_a_write_whose_answer_is_lost_counts_once(relay, program):
    """S10.3: and the arrivals in that answer come again."""
    queue, producer = await program(held := Held(), via=relay), await program()
    task_id = await running(queue, held)
    engine_of(queue).consumer.timers.mark_poll_due = lambda: None
    dependent = await producer.enqueue(Work(), depends_on=[task_id])

    relay.lose_answers()
    held.go_on.set()

    for one in await producer.wait_all([task_id, dependent], timeout=60):
        assert_task(one, "completed", attempts=1, interruptions=0)


@quick
async def test_a_write_that_arrives_late_changes_nothing(relay, postgres, schema, stack):
    """S28.3."""
    storage = await stack.enter_async_context(
        PostgresQueueStorage(postgres.dsn_of(port=relay.port), schema=schema)
    )
    await storage.save(make_task())
    await storage.acquire_consumer()
    [(writer,)] = postgres.execute(f"SELECT writer FROM {schema}.consumer")
    relay.silence(new_ones=False)
    with pytest.raises(StorageError):
        await storage.update(make_task(priority=1))
    await storage.update(make_task(priority=2))

    relay.heal()

    session = "SELECT FROM pg_stat_activity WHERE pid = %s"
    await eventually(lambda: postgres.execute(session, [writer]), lambda rows: not rows)
    assert await storage.get("task") == make_task(priority=2)


@pytest.mark.parametrize(
    "limit", ["SET statement_timeout = 1400", "CONNECTION LIMIT 1", "SET track_activities = off"]
)
@quick
async def test_a_slow_statement_is_not_given_up(postgres, schema, stack, slow_down, limit):
    """S28.1."""
    postgres.execute(f"""
        CREATE ROLE {schema} LOGIN PASSWORD '{postgres.password}';
        ALTER ROLE {schema} {limit};
        CREATE SCHEMA AUTHORIZATION {schema}
    """)
    stack.callback(postgres.execute, f"DROP OWNED BY {schema} CASCADE; DROP ROLE {schema}")
    storage = await stack.enter_async_context(PostgresQueueStorage(postgres.dsn_of(schema), schema=schema))
    slow_down(1.5)

    await storage.save(task := make_task())

    assert await storage.get(task.id) == task


@quick
async def test_a_consumer_that_is_cut_off_stops_and_another_takes_over(relay, program):
    """S28.4."""
    first = await program(held := Held(), via=relay)
    task_id = await running(first, held)
    second = await program(succeed, standby=True, rerun_interrupted=True)
    await second.start()

    relay.silence()
    assert await second.result(task_id, timeout=60) == "quick"
    assert (held.cancelled.is_set(), first.run_state) == (True, RunState.STANDBY)

    relay.heal()
    await second.close()
    await eventually(lambda: first.run_state is RunState.RUNNING)
    assert_task(await first.get_task(task_id), "completed", result="quick")


@quick
async def test_a_blocked_event_loop_keeps_the_lock(program, postgres, schema):
    """S28.4."""
    queue = await program()
    await queue.start()
    before = postgres.execute(f"SELECT {schema}.get_consumer(), locker FROM {schema}.consumer")

    threading.Event().wait(_listener.SERVER_TIMEOUT * 1.2)

    assert postgres.execute(f"SELECT {schema}.get_consumer(), locker FROM {schema}.consumer") == before


async def test_a_take_over_or_a_renewal_that_arrives_late_changes_nothing(open_postgres, postgres, schema):
    async with open_postgres() as storage, open_postgres() as other:
        await storage.acquire_consumer()
        [(tenure, _)] = postgres.execute(
            f"SELECT tenure, pg_terminate_backend(writer, 5000) FROM {schema}.consumer"
        )
        await storage.changes_elsewhere()
        late = partial(other._opened.connection.query, "test", locker=1)

        assert await late(_consumer_lock._BEGIN_TENURE, tenure="earlier", holder="{}") == []
        assert await late(_consumer_lock._RENEW_TENURE, tenure=tenure, renewals=1, last_write=0) == []
        assert await storage.changes_elsewhere() is None


@no_come_back
async def test_a_deposed_consumer_only_enqueues(open_postgres, postgres, schema, stack):
    first, second = [await stack.enter_async_context(open_postgres()) for _ in range(2)]
    await first.save(make_task())
    await first.acquire_consumer()
    await first.changes_elsewhere()
    postgres.execute(f"SELECT pg_terminate_backend(locker, 5000) FROM {schema}.consumer")
    await second.acquire_consumer()
    await second.changes_elsewhere()

    await first.save(make_task("new"))

    for call in first.delete("task"), first.save_steps([]), first.consumer_mailbox.take():
        with pytest.raises(QueueInUseError, match="changed nothing"):
            await call
    assert (len(await second.get_all()), await second.changes_elsewhere()) == (2, [])


@no_come_back
async def test_a_deposed_consumer_is_refused_until_it_releases_the_lock(
    open_postgres, postgres, schema, stack
):
    """Neither a new try for the lock nor its failure lets a write through that was decided under the old one."""
    first, second = [await stack.enter_async_context(open_postgres()) for _ in range(2)]
    await first.save(make_task())
    await first.acquire_consumer()
    postgres.execute(f"SELECT pg_terminate_backend(locker, 5000) FROM {schema}.consumer")
    await second.acquire_consumer()
    update = partial(first.update, make_task(priority=1))
    with pytest.raises(QueueInUseError, match="lock is lost"):
        await update()

    acquiring, updating = await asyncio.gather(first.acquire_consumer(), update(), return_exceptions=True)
    assert "consumes it" in str(acquiring)
    assert "lock is lost" in str(updating)
    with pytest.raises(QueueInUseError, match="lock is lost"):
        await update()

    await asyncio.gather(first.acquire_consumer(), first.release_consumer(), return_exceptions=True)
    await update()
    assert await second.get("task") == make_task(priority=1)


@pytest.mark.parametrize("end", ["stop", "kill"])
async def test_a_restart_of_the_server_disturbs_nobody(own_server, stack, end, caplog):
    consumer, producer = [
        DurableQueue(
            await stack.enter_async_context(PostgresQueueStorage(own_server.dsn)), storage_retry_delay=0.02
        )
        for _ in range(2)
    ]
    stack.push_async_callback(consumer.close, grace=0)
    consumer.register(Work, held := Held())
    producer.register(Work)
    task_id = await running(consumer, held)

    getattr(own_server, end)()
    held.go_on.set()
    await eventually(lambda: "there is no connection to its server" in caplog.text)
    own_server.start()

    assert await producer.result(await producer.enqueue(Work()), timeout=60) == "held"
    assert_task(await producer.get_task(task_id), "completed", interruptions=0)


FORKS = """
import asyncio, os, sys
from durable_queue import StorageError
from durable_queue.postgres import PostgresQueueStorage

async def main():
    async with PostgresQueueStorage(sys.argv[1], schema=sys.argv[2]) as storage:
        await storage.acquire_consumer()
        if os.fork() == 0:
            try:
                storage.take_unreadable().send(None)
            except StorageError as error:
                print(error, flush=True)
            sys.stdin.read()
        else:
            await storage.get_all()
        os._exit(0)

asyncio.run(main())
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
async def test_a_forked_child_does_not_keep_the_lock_of_its_parent(program, postgres, schema, sessions):
    queue, pipes = await program(), {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-Wignore", "-c", FORKS, postgres.dsn, schema], **pipes) as parent:  # noqa: ASYNC220
        assert b"forked" in parent.stdout.readline()
        assert parent.wait() == 0

        await eventually(lambda: sessions() == 1)
        await queue.start()


async def test_a_read_after_a_cut_waits_for_the_write_that_is_under_way(relay, postgres, schema, stack):
    """S28.3, S10.3: the queue asks whether that was stored, and relies on the answer."""
    storage = await stack.enter_async_context(
        PostgresQueueStorage(postgres.dsn_of(port=relay.port), schema=schema)
    )
    await storage.save(make_task())
    await storage.acquire_consumer()
    postgres.execute(f"""
        CREATE FUNCTION {schema}.slow() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN PERFORM pg_sleep(1); RETURN new; END';
        CREATE TRIGGER slow BEFORE UPDATE ON {schema}.tasks FOR EACH ROW EXECUTE FUNCTION {schema}.slow()
    """)
    write = asyncio.ensure_future(storage.update(make_task(priority=1)))
    await eventually(
        lambda: write.done() or postgres.execute("SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
    )

    relay.cut()
    await asyncio.gather(write, return_exceptions=True)

    assert await storage.get("task") == make_task(priority=1)
