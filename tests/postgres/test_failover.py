"""A streaming replica is promoted, and the address lists both servers (S28.3)."""

import pytest

from durable_queue import DurableQueue, TaskStatus
from durable_queue.postgres import PostgresQueueStorage
from tests.postgres.held import Held, running
from tests.postgres.server import Server
from tests.queue.common import assert_task
from tests.support import Work
from tests.waiting import eventually


@pytest.fixture
def primary():
    with Server() as server:
        yield server


@pytest.fixture
def replica(primary):
    with Server(primary=primary) as server:
        yield server


@pytest.fixture
def program(primary, replica, stack):
    async def make(work=None):
        dsn = primary.dsn_of(port=f"{primary.port},127.0.0.1:{replica.port}")
        storage = PostgresQueueStorage(f"{dsn}?target_session_attrs=read-write")
        await stack.enter_async_context(storage)
        queue = DurableQueue(storage, storage_retry_delay=0.02, rerun_interrupted=True)
        stack.push_async_callback(queue.close, grace=0)
        queue.register(Work, work)
        return queue

    return make


async def catch_up(replica):
    [(written,)] = replica.primary.execute("SELECT pg_current_wal_flush_lsn()")
    await eventually(lambda: replica.execute("SELECT WHERE pg_last_wal_replay_lsn() >= %s", [written]))


async def test_a_handler_goes_on_if_the_replica_has_every_write(primary, replica, program):
    consumer, producer = await program(held := Held()), await program()
    task_id = await running(consumer, held)
    await catch_up(replica)

    primary.kill()
    replica.execute("SELECT pg_promote()")
    held.go_on.set()

    assert await producer.result(await producer.enqueue(Work()), timeout=60) == "held"
    assert_task(await producer.wait(task_id, timeout=60), "completed", attempts=1, interruptions=0)


async def test_a_task_runs_again_if_the_replica_lacks_its_outcome(primary, replica, program):
    queue = await program(held := Held())
    task_id = await running(queue, held)
    await catch_up(replica)
    replica.stop()
    held.go_on.set()
    await queue.result(task_id, timeout=60)
    # The last write leaves nothing that the replica lacks.
    await queue.result(later := await queue.enqueue(Work()), timeout=60)
    await queue.delete(later)

    primary.kill()
    replica.start()
    replica.execute("SELECT pg_promote()")

    task = await eventually(lambda: queue.get_task(task_id), lambda task: task.status is TaskStatus.COMPLETED)
    assert task.interruptions == 1
