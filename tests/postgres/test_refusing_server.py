"""Whole queues on a server that takes no writes, no connections, or not their password (S10.3, S19.1)."""

import pytest

from durable_queue import BlockingQueue, RunState, StorageError, task
from durable_queue._core.engine.lifecycle.server_wait import ServerWait
from durable_queue.postgres import PostgresQueueStorage
from tests.core.engine.common import assert_task
from tests.helpers.support import Work
from tests.helpers.waiting import eventually
from tests.postgres.held import Held, running


@task
def greet() -> str:
    return "hello"


@pytest.fixture
def database(postgres, schema):
    """The name of an empty database."""
    postgres.execute(f"CREATE DATABASE {schema}")
    yield schema
    postgres.execute(f"DROP DATABASE {schema} WITH (FORCE)")


def before_pauses(monkeypatch, function):
    """Have a start show its error to a function before each pause."""
    monkeypatch.setattr("durable_queue._core.engine.lifecycle.server_wait.PATIENCE", 60)
    monkeypatch.setattr("durable_queue._core.engine.lifecycle.server_wait.PAUSE", 0.01)
    pause_after = ServerWait._pause_after

    def watched(wait, error):
        seconds = pause_after(wait, error)
        function(error)
        return seconds

    monkeypatch.setattr(ServerWait, "_pause_after", watched)


async def test_an_outcome_waits_while_the_server_is_read_only(login, program, postgres, schema):
    queue = await program(held := Held(), dsn=login)
    task_id = await running(queue, held)
    postgres.execute(f"ALTER ROLE {schema} SET default_transaction_read_only = on")
    postgres.execute(f"SELECT pg_terminate_backend(writer, 5000) FROM {schema}.consumer")

    held.go_on.set()
    await eventually(queue.health, lambda health: health.storage_fault == "denied")

    assert_task(await queue.get_task(task_id), "running")
    with pytest.raises(StorageError, match="read-only") as caught:
        await queue.enqueue(Work())
    assert (caught.value.kind, caught.value.is_outage) == ("denied", False)

    postgres.execute(f"ALTER ROLE {schema} RESET default_transaction_read_only")
    outcome = await queue.wait(task_id, timeout=60)
    assert_task(outcome, "completed", result="held", attempts=1, interruptions=0)
    assert [one.id for one in await queue.get_tasks()] == [task_id]


def test_a_standby_starts_when_the_server_takes_connections_again(postgres, database, monkeypatch):
    kinds = []

    def allow_after_two_tries(error):
        kinds.append(error.kind)
        if len(kinds) == 2:
            postgres.execute(f"ALTER DATABASE {database} ALLOW_CONNECTIONS true")

    postgres.execute(f"ALTER DATABASE {database} ALLOW_CONNECTIONS false")
    before_pauses(monkeypatch, allow_after_two_tries)
    storage = PostgresQueueStorage(postgres.dsn_of(database=database))

    with BlockingQueue(storage, tasks=[greet], standby=True) as queue:
        assert (kinds, queue.run_state) == (["unreachable"] * 2, RunState.RUNNING)
        assert queue.result(queue.enqueue(greet.bind()), timeout=60) == "hello"


def test_a_standby_with_a_wrong_password_raises_without_a_pause(postgres, monkeypatch):
    before_pauses(monkeypatch, lambda error: pytest.fail(f"it pauses after {error!r}"))
    queue = BlockingQueue(PostgresQueueStorage(postgres.dsn_of(password="wrong")), standby=True)

    with pytest.raises(StorageError) as caught:
        queue.start()

    assert caught.value.kind == "login_refused"
