"""Claims and outcomes update only their own columns, and leave the same rows as a write of whole rows."""

import asyncio
from datetime import timedelta

import attrs
import pytest

from contract_tests import make_task
from durable_queue import QueueInUseError, Save, TaskNotFoundError, TaskStatus, Update
from durable_queue.errors import RecordLockedError
from durable_queue.postgres import PostgresQueueStorage, _known_rows, _link
from durable_queue.postgres._link import Link
from durable_queue.storage import Preconditions, WriteConflictError
from tests.helpers.support import Work

NOW = make_task().created_at
LATER = NOW + timedelta(days=1)
LARGE = {"text": "x" * 2_000}

RUNNING = {"status": TaskStatus.RUNNING, "attempts": 1}
ENDS = [
    {"status": TaskStatus.COMPLETED, "result": {"text": 'é😀 "\\'}},
    {"status": TaskStatus.FAILED},
    {"status": TaskStatus.CANCELLED},
]
KINDS = {
    "plain": {},
    "named": {"name": "n", "group": "g", "idempotency_key": "i", "priority": -3, "sequence": 2**40},
    "keyed": {"deduplication_key": "k", "limit_key": "l"},
    "long " + "é" * 300: {"deduplication_key": "k" * 300},
    "timed": {"next_attempt_at": LATER, "expires_at": LATER},
    "large": {"payload": LARGE, "metadata": {"trace": "1"}},
    "held": {"held": True},
    "handed off": {**RUNNING, "hand_off_reference": "job"},
}
OTHER_COLUMNS = [
    {"type": "other"},
    {"priority": 1},
    {"created_at": NOW - timedelta(days=1)},
    {"sequence": 7},
    {"name": "n"},
    {"group": "g"},
    {"deduplication_key": "k"},
    {"idempotency_key": "i"},
    {"limit_key": "l"},
    {"depends_on": ["first"]},
    {"payload": {"new": 1}},
    {"payload": LARGE},
    {"metadata": {"trace": "1"}},
    {"held": True},
    {"hand_off_reference": "job"},
    {"status": TaskStatus.RETRY_SCHEDULED, "next_attempt_at": LATER},
]


@pytest.fixture
async def consumer(open_postgres):
    async with open_postgres() as storage:
        await storage.acquire_consumer()
        yield storage


@pytest.fixture
async def assert_stored(postgres, schema):
    """A function that applies changes to another schema with whole rows, and compares the tables of the two."""

    def tables(name):
        rows = "SELECT to_jsonb(one) - 'written_by' FROM {}.{} AS one ORDER BY 1"
        return [postgres.execute(rows.format(name, table)) for table in ("tasks", "edges")]

    async def assert_stored(changes):
        await model.apply(changes)
        assert tables(schema) == tables(model.schema)

    async with PostgresQueueStorage(postgres.dsn, schema=f"{schema}_model") as model:
        yield assert_stored
    postgres.execute(f"DROP SCHEMA {model.schema} CASCADE")


@pytest.fixture
def short_writes(monkeypatch):
    """For each write without whole rows, whether the server has taken it."""
    taken, fetch_prepared = [], Link.fetch_prepared

    async def watched(*arguments):
        taken.append(False)
        rows = await fetch_prepared(*arguments)
        taken[-1] = True
        return rows

    monkeypatch.setattr(Link, "fetch_prepared", watched)
    return taken


@pytest.mark.parametrize("end", ENDS, ids=lambda end: end["status"].value)
async def test_a_claim_and_an_outcome_leave_the_same_rows(consumer, assert_stored, short_writes, end):
    tasks = [make_task(name, **fields) for name, fields in KINDS.items()]
    dependent = make_task("dependent", status=TaskStatus.WAITING, depends_on=list(KINDS))
    claimed = [attrs.evolve(task, **RUNNING, held=False, hand_off_reference=None) for task in tasks]
    ended = [attrs.evolve(task, **end) for task in claimed]

    for kind, records in (Save, [*tasks, dependent]), (Update, claimed), (Update, ended):
        changes = [kind(record) for record in records]
        await consumer.apply(changes)
        await assert_stored(changes)

    assert short_writes == [True, True]


async def test_a_change_of_another_column_is_sent_whole(consumer, assert_stored, short_writes):
    for number, fields in enumerate(OTHER_COLUMNS):
        task = make_task(str(number))
        changes = [Save(task), Update(attrs.evolve(task, **RUNNING | fields))]
        for change in changes:
            await consumer.apply([change])
        await assert_stored(changes)

    assert short_writes == []


async def test_a_task_that_has_ended_blocks_its_dependents_again(consumer, assert_stored):
    dependent = make_task("dependent", status=TaskStatus.WAITING, depends_on=["task"])
    for change in (
        Save(make_task()),
        Save(dependent),
        Update(make_task(status=TaskStatus.FAILED)),
        Update(make_task(**RUNNING)),
    ):
        await consumer.apply([change])
        await assert_stored([change])


@pytest.mark.parametrize(
    ("before", "elsewhere"),
    [
        ({}, {"priority": 1}),
        ({}, {"payload": {"new": 1}}),
        ({"payload": LARGE}, {"payload": {"text": "y" * 2_000}}),
        ({}, {"metadata": {"trace": "1"}}),
    ],
    ids=["fields", "payload", "large payload", "metadata"],
)
async def test_a_row_that_has_changed_elsewhere_is_replaced(
    consumer, open_postgres, assert_stored, short_writes, before, elsewhere
):
    tasks = [make_task("same"), make_task(**before)]
    await consumer.apply([Save(task) for task in tasks])
    await consumer.release_consumer()
    async with open_postgres() as other:
        await other.update(attrs.evolve(tasks[1], **elsewhere))
    await consumer.acquire_consumer()

    claimed = [attrs.evolve(task, **RUNNING) for task in tasks]
    await consumer.apply([Update(task) for task in claimed])

    await assert_stored([Save(task) for task in claimed])
    assert short_writes == [False]


async def test_a_missing_task_takes_back_the_whole_write(consumer, short_writes):
    await consumer.apply([Save(make_task()), Save(make_task("gone"))])
    await consumer.delete("gone")

    with pytest.raises(TaskNotFoundError):
        await consumer.apply([Update(make_task(name, **RUNNING)) for name in ("task", "gone")])

    assert await consumer.get_all() == [make_task()]
    assert short_writes == [False]


async def test_a_precondition_is_checked_against_the_earlier_row(consumer):
    await consumer.save(make_task())
    untrue = Preconditions(statuses={"task": {TaskStatus.RUNNING}})

    with pytest.raises(WriteConflictError):
        await consumer.apply([Update(make_task(**RUNNING), preconditions=untrue)])

    assert await consumer.get_all() == [make_task()]


async def test_a_consumer_that_was_replaced_waits_for_no_row(
    consumer, postgres, schema, connect, short_writes
):
    await consumer.save(make_task())
    postgres.execute(f"UPDATE {schema}.consumer SET tenure = 'another'")
    db = await connect()
    await db.execute(f"SELECT FROM {schema}.tasks FOR SHARE")

    with pytest.raises(QueueInUseError):
        await consumer.update(make_task(**RUNNING))

    assert await consumer.get_all() == [make_task()]
    assert short_writes == [False]


async def test_only_a_claim_waits_for_the_lock_of_its_key(consumer, schema, connect, short_writes):
    waiting, running = (
        make_task(deduplication_key="k" * 300),
        make_task("r", deduplication_key="r", **RUNNING),
    )
    await consumer.apply([Save(waiting), Save(running)])
    db = await connect()
    await db.execute(f"SET search_path = {schema}")
    await db.execute("SELECT lock_keys(ARRAY[shortened(repeat('k', 300)), 'r'])")

    await consumer.update(attrs.evolve(running, cancel_requested=True))
    with pytest.raises(RecordLockedError):
        await consumer.update(attrs.evolve(waiting, **RUNNING))
    await db.commit()
    await consumer.update(attrs.evolve(waiting, **RUNNING))

    assert short_writes == [True, False, True]


async def test_a_new_session_prepares_the_statement_again(consumer, postgres, schema, short_writes):
    await consumer.save(make_task())
    await consumer.update(make_task(**RUNNING))
    postgres.execute(f"SELECT pg_terminate_backend(writer, 5000) FROM {schema}.consumer")

    await consumer.update(make_task(status=TaskStatus.FAILED))

    assert short_writes == [True, True]


async def test_another_session_sees_that_the_server_works_on_the_write(
    consumer, schema, connect, monkeypatch
):
    """Otherwise the connection would be given up during a slow write."""
    await consumer.save(make_task())
    await consumer.update(make_task(**RUNNING))
    seen, sees_running = asyncio.Queue(), Link.sees_running

    async def watched(*arguments):
        seen.put_nowait(answer := await sees_running(*arguments))
        return answer

    db = await connect()
    await db.execute(f"SELECT FROM {schema}.tasks FOR SHARE")
    monkeypatch.setattr("durable_queue.postgres._client.LOCK_TIMEOUT", 60)
    monkeypatch.setattr(_link, "PATIENCE", 0.8)
    monkeypatch.setattr(Link, "sees_running", watched)

    write = asyncio.ensure_future(consumer.update(make_task(status=TaskStatus.FAILED)))
    is_seen = await seen.get()
    await db.commit()
    await write

    assert is_seen


async def test_a_queue_sends_no_whole_row_for_the_tasks_of_another(program, postgres, schema, monkeypatch):
    await (await program()).enqueue_all([Work()] * 100)
    queue = await program(lambda work, context: work.n, max_concurrent_tasks=16)
    monkeypatch.delattr("durable_queue.postgres._writing.task_row")

    async with queue:
        await queue.drain(timeout=20)

    assert postgres.execute(f"SELECT DISTINCT status FROM {schema}.tasks") == [("completed",)]


async def test_nothing_is_prepared_through_a_pooler(pooler, schema, short_writes):
    async with PostgresQueueStorage(pooler.dsn("session"), schema=schema) as storage:
        await storage.acquire_consumer()
        await storage.save(make_task())
        await storage.update(make_task(**RUNNING))

    assert short_writes == []


async def test_few_rows_are_remembered_and_large_results_are_sent_whole(consumer, short_writes, monkeypatch):
    monkeypatch.setattr(_known_rows, "MAX_KNOWN", 2)
    monkeypatch.setattr(_known_rows, "MAX_TEXT", 1_000)
    for name in "abc":
        await consumer.save(make_task(name))

    await consumer.update(make_task("a", **RUNNING))
    await consumer.update(make_task("a", status=TaskStatus.COMPLETED, result=LARGE))

    assert short_writes == []
