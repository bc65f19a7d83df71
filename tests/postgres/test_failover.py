"""A streaming replica is promoted, and the address lists both servers (S28.3)."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial

import attrs
import pytest

from contract_tests import make_task
from durable_queue import (
    DurableQueue,
    QueueInUseError,
    QueueStorageFailure,
    StorageError,
    TaskNotFoundError,
    TaskStatus,
)
from durable_queue.postgres import PostgresQueueStorage
from durable_queue.serialization import JsonText
from durable_queue.storage import KeysInUse, StoredStep
from durable_queue.testing import collect_events
from tests.core.engine.common import assert_task
from tests.helpers.support import Work
from tests.helpers.waiting import eventually
from tests.postgres.held import Held, running
from tests.postgres.relay import Relay
from tests.postgres.server import Server


@pytest.fixture
def primary():
    with Server() as server:
        yield server


@pytest.fixture
def replica(primary):
    with Server(primary=primary) as server:
        yield server


@pytest.fixture
def connect(primary, replica, stack):
    """A function that returns an open storage, by default for whichever server takes writes."""

    def make(target="read-write", via=primary, **options):
        dsn = primary.dsn_of(port=f"{via.port},127.0.0.1:{replica.port}")
        storage = PostgresQueueStorage(f"{dsn}?target_session_attrs={target}", **options)
        return stack.enter_async_context(storage)

    return make


@pytest.fixture
def program(connect, stack):
    async def make(work=None, **options):
        queue = DurableQueue(await connect(**options), storage_retry_delay=0.02, rerun_interrupted=True)
        stack.push_async_callback(queue.close, grace=0)
        queue.register(Work, work)
        return queue

    return make


async def catch_up(replica):
    [(written,)] = replica.primary.execute("SELECT pg_current_wal_flush_lsn()")
    await eventually(lambda: replica.execute("SELECT WHERE pg_last_wal_replay_lsn() >= %s", [written]))


@asynccontextmanager
async def lost_in_failover(replica):
    """What is written in this block never reaches the replica, which then takes over."""
    await catch_up(replica)
    replica.stop()
    yield
    replica.primary.kill()
    replica.start()
    replica.execute("SELECT pg_promote()")


@pytest.mark.parametrize("target", ["read-write", "any"])
@pytest.mark.long
async def test_a_handler_goes_on_if_the_replica_has_every_write(primary, replica, program, target):
    consumer, producer = await program(held := Held(), target=target), await program(target=target)
    task_id = await running(consumer, held)
    await catch_up(replica)

    with collect_events(consumer) as events:
        primary.kill()
        held.go_on.set()
        await eventually(lambda: any(isinstance(event, QueueStorageFailure) for event in events))
    with pytest.raises(StorageError, match=r"read-only|connect to the primary"):
        await producer.enqueue(Work())
    replica.execute("SELECT pg_promote()")

    assert await producer.result(await producer.enqueue(Work()), timeout=60) == "held"
    assert_task(await producer.wait(task_id, timeout=60), "completed", attempts=1, interruptions=0)


@pytest.mark.long
async def test_a_task_runs_again_if_the_replica_lacks_its_outcome(replica, program):
    queue = await program(held := Held())
    task_id = await running(queue, held)

    async with lost_in_failover(replica):
        held.go_on.set()
        await queue.result(task_id, timeout=60)
        # The last write leaves nothing that the replica lacks.
        await queue.result(later := await queue.enqueue(Work()), timeout=60)
        await queue.delete(later)

    task = await eventually(lambda: queue.get_task(task_id), lambda task: task.status is TaskStatus.COMPLETED)
    assert task.interruptions == 1


async def test_a_key_is_found_although_its_transaction_has_the_number_of_a_lost_one(replica, connect):
    """C5.16."""
    storage, task = await connect(), make_task(limit_key="key")
    now = task.created_at
    async with lost_in_failover(replica):
        for number in range(10):
            await storage.save(make_task(str(number)))
        before = await storage.get_key_heads(now, task.type)

    await (await connect()).save(task)

    after = await storage.get_key_heads(now, task.type, since=(before.mark, now))
    assert [key for key, _ in after.heads] == ["key"]


async def test_an_arrival_is_noticed_although_it_has_the_number_of_a_lost_one(replica, connect):
    consumer, producer = await connect(), await connect()
    waiting = partial(make_task, status=TaskStatus.WAITING, depends_on=["gone"])
    await consumer.acquire_consumer()
    await consumer.changes_elsewhere()
    async with lost_in_failover(replica):
        await producer.save(waiting("lost"))
        assert await consumer.changes_elsewhere() == ["lost"]

    await producer.save(waiting("new"))

    assert await consumer.changes_elsewhere() == ["new"]


async def test_a_wait_of_the_consumer_for_a_lost_task_ends(replica, program):
    consumer, producer = await program(), await program()
    await consumer.start()
    kept = await producer.enqueue(Work(), delay=3600)
    async with lost_in_failover(replica):
        lost = await producer.enqueue(Work(), delay=3600)
        waits = [asyncio.create_task(consumer.wait(task_id)) for task_id in (kept, lost)]
        await asyncio.sleep(0)
        # Behind their reads.
        await consumer.get_task(lost)

    with pytest.raises(TaskNotFoundError):
        await asyncio.wait_for(waits[1], 60)

    await consumer.cancel(kept)
    assert_task(await waits[0], "cancelled")


async def test_each_kind_of_lost_write_ends_the_tenure(primary, replica, connect, stack):
    task, relay = make_task(), stack.enter_context(Relay(primary.port))
    step = StoredStep(task.id, task.created_at, "first", JsonText("1"))

    async def without_answer(storage):
        relay.lose_answers()
        with pytest.raises(StorageError):
            await storage.delete(task.id)
        assert await storage.get(task.id) is None

    writes = {
        "step": lambda storage: storage.save_steps([attrs.evolve(step, name="second")]),
        "keys": lambda storage: storage.set_keys_in_use(KeysInUse(frozenset({"new"})), KeysInUse()),
        "rewritten": lambda storage: storage.rewrite_results(lambda _: "2"),
        "unanswered": without_answer,
        "nothing": lambda storage: storage.get(task.id),
    }
    storages = {
        name: await connect(via=relay if name == "unanswered" else primary, schema=name) for name in writes
    }
    for storage in storages.values():
        await storage.acquire_consumer()
        await storage.save(task)
        await storage.save_steps([step])
    async with lost_in_failover(replica):
        for name, write in writes.items():
            await write(storages[name])

    answers = await asyncio.gather(*(one.update(task) for one in storages.values()), return_exceptions=True)

    assert dict(zip(writes, map(type, answers), strict=True)) == {
        **dict.fromkeys(writes, QueueInUseError),
        "nothing": type(None),
    }
