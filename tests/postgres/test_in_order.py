"""Tasks with `in_order` from transactions of the application that are open at the same time (S32.1, S28.6)."""

import asyncio

import psycopg
import pytest

from durable_queue import FakeQueueClock, TaskStatus
from durable_queue._core.util.times import EPOCH
from durable_queue.encryption import Keys, new_key
from durable_queue.errors import RecordLockedError
from durable_queue.postgres import PostgresEnqueuer
from tests.helpers.support import Work
from tests.helpers.waiting import eventually
from tests.postgres.test_open_transactions import SNAPSHOTS, impatient

ORDER = {"group": "item", "in_order": "skip_failed"}
LEVELS = ["READ COMMITTED", *SNAPSHOTS]


@pytest.fixture
def calls():
    return []


@pytest.fixture
async def queue(program, calls):
    return await program(lambda work, context: calls.append(work.n))


async def append(db, queue, number):
    """Enqueue, and raise if that has to wait for a lock."""
    await db.execute("SET LOCAL lock_timeout = '1s'")
    return await PostgresEnqueuer(db, queue).enqueue(Work(number), **ORDER)


@pytest.mark.parametrize("isolation", LEVELS)
async def test_two_open_transactions_block_neither_each_other_nor_the_consumer(
    queue, calls, connect, isolation
):
    """S32.1."""
    await queue.enqueue_all([Work(1), Work(2)], **ORDER)
    one, other = await connect(isolation), await connect(isolation)
    first, second = await append(one, queue, 4), await append(other, queue, 5)

    await queue.start()
    await queue.result(await queue.enqueue(Work(3), **ORDER), timeout=60)
    await one.commit()
    await queue.result(first, timeout=60)
    if isolation == "SERIALIZABLE":
        # Each has read the end of the group, to which the other has added.
        with pytest.raises(psycopg.errors.SerializationFailure):
            await other.commit()
        second = await append(other, queue, 5)
    await other.commit()
    await queue.result(second, timeout=60)

    assert calls == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize("isolation", SNAPSHOTS)
async def test_the_newest_member_of_a_snapshot_may_have_ended(queue, calls, connect, isolation, is_deleted):
    newest = await queue.enqueue(Work(1), **ORDER)
    db = await connect(isolation)
    await queue.start()
    await queue.result(newest, timeout=60)
    if is_deleted:
        assert await queue.purge() == 1
        with pytest.raises(psycopg.errors.SerializationFailure):
            await append(db, queue, 2)
        await db.rollback()

    task_id = await append(db, queue, 2)
    await db.commit()

    await queue.result(task_id, timeout=60)
    assert calls == [1, 2]


@pytest.mark.parametrize("isolation", LEVELS)
@impatient
async def test_the_newest_member_may_be_cancelled_but_not_deleted_before_the_commit(
    queue, calls, connect, isolation
):
    front, newest = await queue.enqueue_all([Work(1), Work(2)], **ORDER)
    await queue.hold(front)
    await queue.start()
    db = await connect(isolation)
    task_id = await append(db, queue, 3)

    await queue.cancel(newest)
    with pytest.raises(RecordLockedError):
        await queue.purge(statuses=[TaskStatus.CANCELLED])
    await db.commit()
    await eventually(lambda: queue.get_task(task_id), lambda task: newest not in task.depends_on)
    await queue.release(front)

    await queue.result(task_id, timeout=60)
    assert calls == [1, 3]


async def test_a_strict_task_of_an_open_transaction_stops_at_a_failure_that_it_has_not_seen(program, connect):
    """S32.10."""
    queue = await program(lambda work, context: 1 / work.n)
    strict = ORDER | {"in_order": "strict"}
    failed, db = await queue.enqueue(Work(0), **strict), await connect("REPEATABLE READ")
    task_id = await PostgresEnqueuer(db, queue).enqueue(Work(1), **strict)
    await queue.start()
    await queue.wait(failed, timeout=60)

    await db.commit()
    await queue.result(await queue.enqueue(Work(2)), timeout=60)
    await queue.drain()

    assert (await queue.explain(task_id)).short == "Stopped: an earlier task failed"
    await queue.cancel(failed)
    assert await queue.result(task_id, timeout=60) == 1


async def test_a_late_commit_with_the_earlier_place_runs_alone(program, calls, connect):
    may_end = asyncio.Event()

    async def work(task, context):
        calls.append(task.n)
        await may_end.wait()
        await asyncio.sleep(0)
        calls.append(task.n)

    queue, db = await program(work, max_concurrent_tasks=4), await connect()
    await queue.start()
    late = await append(db, queue, 2)
    await queue.enqueue(Work(1), **ORDER)
    await eventually(lambda: calls)

    await db.commit()
    last = await queue.enqueue(Work(3), **ORDER)
    await eventually(lambda: queue.get_task(late), lambda task: task.behind or task.reached_front)
    may_end.set()

    await queue.result(last, timeout=60)
    assert calls == [1, 1, 2, 2, 3, 3]


async def test_an_unreadable_member_does_not_hide_the_others_from_a_slow_clock(
    queue, program, connect, postgres, schema
):
    """S32.2."""
    first, damaged = await queue.enqueue_all([Work(1), Work(2)], **ORDER)
    postgres.execute(f"UPDATE {schema}.tasks SET fields = '' WHERE id = %s", [damaged])
    db = await connect()

    task_id = await append(db, await program(clock=FakeQueueClock(EPOCH)), 3)
    await db.commit()

    assert (await queue.get_task(task_id)).behind == {first}


async def test_the_documented_rights_are_enough_also_with_encryption(
    program, calls, connect, postgres, schema
):
    queue = await program(lambda work, context: calls.append(work.n), encryption=Keys([new_key()]))
    await queue.enqueue(Work(1), **ORDER)
    db = await connect()
    await db.execute(f"""
        CREATE ROLE {schema};
        REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA {schema} FROM PUBLIC;
        GRANT USAGE ON SCHEMA {schema} TO {schema};
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA {schema} TO {schema};
        GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA {schema} TO {schema};
        SET ROLE {schema}
    """)
    task_id = await append(db, queue, 2)
    await db.execute(f"RESET ROLE; DROP OWNED BY {schema}; DROP ROLE {schema}")
    await db.commit()

    await queue.start()
    await queue.result(task_id, timeout=60)
    assert calls == [1, 2]
