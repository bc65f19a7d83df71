"""What a transaction of the application that is still open does to everybody else (S28.6 to S28.8)."""

import asyncio
from contextlib import suppress
from unittest.mock import patch

import attrs
import psycopg
import pytest

from durable_queue import (
    EffectDoneError,
    FakeQueueClock,
    QueueStorageFailure,
    TaskNotFoundError,
    TaskStateError,
    TaskStatus,
)
from durable_queue._core.engine.client import writer
from durable_queue.encryption import Keys, new_key
from durable_queue.errors import EncryptionError, RecordLockedError
from durable_queue.postgres import PostgresEffects, PostgresEnqueuer, _client
from durable_queue.postgres._writing import Write
from durable_queue.testing import collect_events, crash
from tests.core.engine.common import assert_task
from tests.helpers.support import Work
from tests.helpers.waiting import eventually

SNAPSHOTS = ["REPEATABLE READ", "SERIALIZABLE"]


async def succeed(work, context):
    return work.n


@pytest.fixture
def waits(postgres):
    """A function that starts a coroutine, and returns its task once the server makes it wait for a lock."""

    async def start(coroutine):
        task = asyncio.ensure_future(coroutine)
        await eventually(lambda: task.done() or postgres.execute("SELECT FROM pg_locks WHERE NOT granted"))
        assert not task.done()
        return task

    return start


def impatient(test):
    """Have the queue give up its wait for a lock almost at once."""
    test = patch.object(_client, "LOCK_TIMEOUT", 0.01)(test)
    return patch.object(writer, "LOCKED_PATIENCE", 0.1)(test)


patient = patch.object(_client, "LOCK_TIMEOUT", 60)


@patient
async def test_a_task_that_commits_late_is_not_missed(program, connect):
    """Its numbers are below those of the tasks that the consumer has seen."""
    queue, db = await program(succeed), await connect()
    queue.register(Work, succeed, max_concurrent=1, limit_by=lambda work: work.n, replace=True)
    await queue.start()
    late = await PostgresEnqueuer(db, queue).enqueue(Work(1))
    await queue.result(await (await program()).enqueue(Work(2)))

    await db.commit()

    assert await queue.result(late, timeout=60) == 1


@pytest.mark.parametrize("has_other_dependency", [False, True])
@patient
async def test_a_dependency_runs_and_ends_meanwhile(program, connect, has_other_dependency):
    queue, db = await program(succeed), await connect()
    first, second = await queue.enqueue_all([Work(), Work()])
    await queue.hold(second)
    join = await PostgresEnqueuer(db, queue).enqueue(
        Work(7), depends_on=[first, second][: 1 + has_other_dependency]
    )
    await queue.start()
    await queue.result(first, timeout=30)

    with collect_events(queue) as events:
        await db.commit()
        await eventually(lambda: [event for event in events if event.task_id == join])
    await queue.drain()
    await queue.release(second)

    assert await queue.result(join, timeout=60) == 7


@pytest.mark.parametrize("option", ["deduplication_key", "key"])
@pytest.mark.parametrize("commits", [True, False])
@pytest.mark.parametrize("second", ["enqueuer", "queue"])
@patient
async def test_the_second_with_a_key_waits_for_the_first(program, connect, waits, option, commits, second):
    """S28.6."""
    queue, db, other = await program(), await connect(), await connect()
    first = await PostgresEnqueuer(db, queue).enqueue(Work(1), **{option: "k"})
    caller = queue if second == "queue" else PostgresEnqueuer(other, queue)
    waiting = await waits(caller.enqueue(Work(2), **{option: "k"}))

    await (db.commit() if commits else db.rollback())
    found = await waiting
    await other.commit()

    [stored] = await queue.get_tasks()
    assert (stored.id, stored.payload) == (found, {"n": 1 if commits else 2})
    assert found == first or not commits


@pytest.mark.parametrize("option", ["deduplication_key", "key"])
@pytest.mark.parametrize("isolation", SNAPSHOTS)
@patient
async def test_a_snapshot_does_not_hide_the_holder_of_a_key(program, connect, isolation, option):
    queue = await program()
    db = await connect(isolation)
    await queue.enqueue(Work(), **{option: "k"})

    with pytest.raises(psycopg.errors.SerializationFailure):
        await PostgresEnqueuer(db, queue).enqueue(Work(), **{option: "k"})


@pytest.mark.parametrize("isolation", SNAPSHOTS)
@patient
async def test_a_snapshot_does_not_show_a_holder_that_has_ended(program, connect, isolation):
    queue = await program()
    holder = await queue.enqueue(Work(), deduplication_key="k")
    db = await connect(isolation)
    assert await PostgresEnqueuer(db, queue).enqueue(Work(), deduplication_key="k") == holder
    await queue.cancel(holder)

    with pytest.raises(psycopg.errors.SerializationFailure):
        await PostgresEnqueuer(db, queue).enqueue(Work(), deduplication_key="k")


@patient
async def test_serializable_enqueues_do_not_conflict_and_keep_their_order(program, connect):
    queue = await program(clock=FakeQueueClock())
    ids = [await queue.enqueue(Work())]
    both = [await connect("SERIALIZABLE") for _ in range(2)]

    ids += [await PostgresEnqueuer(db, queue).enqueue(Work()) for db in both * 3]
    for db in both:
        await db.commit()

    assert [task.id for task in await queue.get_tasks()] == ids


@patient
async def test_a_retry_does_not_take_a_key_that_is_being_taken(program, connect, waits):
    queue, db = await program(), await connect()
    await queue.cancel(old := await queue.enqueue(Work(), deduplication_key="k"))
    await PostgresEnqueuer(db, queue).enqueue(Work(), deduplication_key="k")
    retry = await waits(queue.retry(old))

    await db.commit()

    with pytest.raises(TaskStateError):
        await retry


@patient
async def test_a_dependency_is_not_purged(program, connect, waits):
    queue, db = await program(succeed), await connect()
    await queue.start()
    await queue.result(done := await queue.enqueue(Work()))
    dependent = await PostgresEnqueuer(db, queue).enqueue(Work(), depends_on=[done], delay=3600)
    purge = await waits(queue.purge(older_than=0))

    await db.commit()

    assert await purge == 0
    assert {task.id for task in await queue.get_tasks()} == {done, dependent}


@patient
async def test_a_dependency_that_is_being_deleted_is_not_found(program, connect, waits, schema):
    queue, db, deleting = await program(), await connect(), await connect()
    doomed = await queue.enqueue(Work())
    await deleting.execute(f"DELETE FROM {schema}.tasks")
    enqueue = await waits(PostgresEnqueuer(db, queue).enqueue(Work(), depends_on=[doomed]))

    await deleting.commit()

    with pytest.raises(TaskNotFoundError):
        await enqueue


@patient
async def test_the_locks_of_keys_go_with_their_tasks(program, postgres, schema):
    queue = await program()
    for key in "aab":
        await queue.cancel(await queue.enqueue(Work(), deduplication_key=key))
    await queue.enqueue(Work(), deduplication_key="a")

    await queue.purge(statuses=[TaskStatus.CANCELLED], older_than=0)

    assert postgres.execute(f"TABLE {schema}.key_locks") == [("a",)]


@impatient
async def test_a_run_that_was_asked_for_begins_after_the_commit(program, connect):
    """S2.10: its dependency and the tasks behind it go on meanwhile."""
    queue, db = await program(succeed, max_concurrent_tasks=2), await connect()
    options = {"deduplication_key": "k", "deduplicate_running": False}
    first = await queue.enqueue(Work())
    holder = await queue.enqueue(Work(), depends_on=[first], **options)
    behind = await queue.enqueue(Work(), depends_on=[first])
    assert await PostgresEnqueuer(db, queue).enqueue(Work(), **options) == holder

    with collect_events(queue) as events:
        await queue.start()
        await queue.result(behind, timeout=60)
    assert_task(await queue.get_task(holder), "pending", attempts=0)
    assert isinstance(next(e for e in events if isinstance(e, QueueStorageFailure)).error, RecordLockedError)

    await db.commit()
    assert_task(await queue.wait(holder, timeout=60), "completed", attempts=1)


@patient
async def test_a_holder_that_starts_first_is_followed_and_not_held_up(program, connect, waits, schema):
    queue, db, claiming = await program(), await connect(), await connect()
    options = {"deduplication_key": "k", "deduplicate_running": False}
    holder = await queue.get_task(await queue.enqueue(Work(), **options))
    fields = attrs.evolve(holder, status=TaskStatus.RUNNING, attempts=1).to_texts()[0]
    await claiming.execute(f"UPDATE {schema}.key_locks SET key = key")
    await claiming.execute(f"UPDATE {schema}.tasks SET status = 'running', fields = %s", [fields])
    enqueue = await waits(PostgresEnqueuer(db, queue).enqueue(Work(), **options))

    await claiming.commit()

    assert await enqueue != holder.id
    await claiming.execute(f"SELECT FROM {schema}.tasks FOR NO KEY UPDATE NOWAIT")


@impatient
async def test_a_call_that_waits_too_long_fails_alone(program, connect):
    """S28.7."""
    queue, db = await program(), await connect()
    await PostgresEnqueuer(db, queue).enqueue(Work(), deduplication_key="k")

    blocked, other = await asyncio.gather(
        queue.enqueue(Work(), deduplication_key="k"), queue.enqueue(Work()), return_exceptions=True
    )

    assert (type(blocked), blocked.kind) == (RecordLockedError, "locked")
    assert [task.id for task in await queue.get_tasks()] == [other]


async def test_calls_that_wait_for_a_key_do_not_each_hold_up_the_queue(program, connect, monkeypatch):
    """S28.7: what the server is told to wait, in all, is far less than a full wait for each."""
    monkeypatch.setattr(_client, "LOCK_TIMEOUT", 0.5)
    monkeypatch.setattr(writer, "LOCKED_PATIENCE", 90)
    queue, db, waits, run = await program(succeed), await connect(), [], Write.run

    async def timed(write, **more):
        try:
            return await run(write, **more)
        except psycopg.errors.LockNotAvailable:
            waits.append(int(more["lock_timeout"].removesuffix("ms")))
            raise

    monkeypatch.setattr(Write, "run", timed)
    await queue.start()
    holder = await PostgresEnqueuer(db, queue).enqueue(Work(), deduplication_key="k", delay=3600)
    blocked = asyncio.gather(*(queue.enqueue(Work(), deduplication_key="k") for _ in range(20)))

    await queue.result(await queue.enqueue(Work()), timeout=60)
    await db.commit()

    assert set(await blocked) == {holder}
    assert len(waits) > 20
    assert sum(waits) < 3 * 500


@patient
async def test_a_blocking_enqueue_in_the_event_loop_of_the_queue(program, postgres):
    """The queue holds no lock while it waits for its loop."""
    queue = await program()
    with psycopg.connect(postgres.dsn) as db:
        db.execute("SET lock_timeout = '30s'")
        for turns in range(12):
            own = asyncio.ensure_future(queue.enqueue(Work(), deduplication_key=str(turns)))
            for _ in range(3 * turns):
                await asyncio.sleep(0)
            theirs = PostgresEnqueuer(db, queue).enqueue(Work(), deduplication_key=str(turns))
            db.commit()
            assert await own == theirs


@patient
async def test_a_rotation_waits_for_a_task_with_the_older_key(program, connect, waits):
    """S27.7, S28.6."""
    old, new = new_key(), new_key()
    before, db = await program(encryption=Keys([old])), await connect()
    await before.enqueue(Work())
    task_id = await PostgresEnqueuer(db, before).enqueue(Work(5))
    rotation = await waits((await program(encryption=Keys([new, old]))).reencrypt())

    await db.commit()

    assert await rotation == 2
    assert (await (await program(encryption=Keys([new]))).get_task(task_id)).payload == {"n": 5}
    with pytest.raises(EncryptionError):
        await PostgresEnqueuer(db, before).enqueue(Work())


@pytest.mark.parametrize("isolation", SNAPSHOTS)
@patient
async def test_a_snapshot_does_not_hide_a_new_key(program, connect, isolation):
    plain = await program()
    db = await connect(isolation)
    await (await program(encryption=Keys([new_key()]))).enqueue(Work())

    with pytest.raises(psycopg.errors.SerializationFailure):
        await PostgresEnqueuer(db, plain).enqueue(Work())


@pytest.mark.parametrize("isolation", ["READ COMMITTED", *SNAPSHOTS])
@pytest.mark.parametrize("in_step", [False, True])
@patient
async def test_a_handler_that_outlives_its_consumer_does_not_repeat_the_effect(
    program, connect, schema, isolation, in_step
):
    """S17.4, S20.3, S28.8: not even after the task has completed, which deletes its steps."""
    began, go_on, outcomes = asyncio.Event(), asyncio.Event(), asyncio.Queue()

    async def pay(context):
        db = await connect(isolation)
        if not began.is_set():
            began.set()
            while not go_on.is_set():
                with suppress(asyncio.CancelledError):
                    await go_on.wait()
        try:
            await PostgresEffects(db, schema=schema).done(context)
        except EffectDoneError, psycopg.errors.SerializationFailure:
            outcomes.put_nowait("refused")
        else:
            await db.commit()
            outcomes.put_nowait("paid")

    async def work(task, context):
        await (context.step("pay", lambda: pay(context)) if in_step else pay(context))

    first, second = await program(work), await program(work, rerun_interrupted=True)
    await first.start()
    task_id = await first.enqueue(Work())
    await began.wait()
    await crash(first)
    await second.start()
    await second.result(task_id, timeout=60)
    go_on.set()

    assert [await outcomes.get(), await outcomes.get()] == ["paid", "refused"]


async def test_explain_says_that_an_outcome_waits_for_an_open_transaction(program, connect):
    """S15.7."""

    async def spawn(work, context):
        if work.n:
            context.spawn(Work(), key="home")

    queue = await program(spawn, max_concurrent_tasks=2)
    await queue.start()
    await PostgresEnqueuer(db := await connect(), queue).enqueue(Work(), key="home")
    waiting = await queue.enqueue(Work(1))

    said = await eventually(
        lambda: queue.explain(waiting), lambda one: "transaction is still open" in str(one)
    )

    assert "nothing starts" not in str(said)
    assert_task(await queue.wait(await queue.enqueue(Work()), timeout=60), "completed")
    await db.rollback()
    assert_task(await queue.wait(waiting, timeout=60), "completed", attempts=1)
