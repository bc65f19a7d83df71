"""Deduplication: one active task per key, across types, calls and the moments in between (S2.3)."""

import asyncio

import pytest

from durable_queue import DurableQueue, FakeQueueClock, StorageError, TaskEnqueued, TaskStateError, TaskStatus
from durable_queue.testing import collect_events
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.common import ACTIVE, HOUR, NOW, memory_only, pass_turns, run_all, task_in, tries
from tests.core.engine.handlers import Failing, fail, succeed
from tests.helpers.support import Anything, Other, Work


@pytest.fixture
def queue(make_queue):
    return make_queue(work=succeed, other=fail)


@pytest.mark.parametrize("state", ACTIVE)
async def test_an_active_task_holds_its_key(queue, clock, state):
    """S2.3: while a task with the key is pending, waiting, running or retryScheduled its id is returned, unchanged."""
    await queue.start()
    holder = await task_in(state, queue, clock, deduplication_key="k")
    call = {"running": Anything(99), "retryScheduled": Other(99)}.get(state, Work(99))
    before = await queue.get_tasks()
    with collect_events(queue) as events:
        assert await queue.enqueue(call, deduplication_key="k", priority=9, group="g", delay=NOW) == holder
    assert await queue.get_tasks() == before
    assert events == []
    await queue.cancel(holder, force=True)


@pytest.mark.parametrize("ending", ["completed", "failed", "cancelled", "expired", "deleted", "purged"])
async def test_a_key_is_free_when_its_task_has_ended(queue, clock, ending):
    """S2.3: a task that has ended, however, or is gone does not hold its key."""
    await queue.start()
    holder = await task_in(ending, queue, clock, deduplication_key="k")
    again = await queue.enqueue(Work(), deduplication_key="k", delay=HOUR)
    assert again != holder
    assert (await queue.get_task(again)).status is TaskStatus.PENDING


async def test_a_task_in_back_off_keeps_its_key_and_runs_again(make_queue, clock):
    """S2.3: a task does not collide with its own key when its retry is due."""
    queue = make_queue(work=Failing(1))
    holder = await queue.enqueue(Work(), deduplication_key="k", retry_policy=tries(2, HOUR))
    await run_all(queue)
    assert await queue.enqueue(Work(), deduplication_key="k") == holder
    clock.advance(HOUR)
    task = await queue.wait(holder)
    assert (task.status, task.attempts) == (TaskStatus.COMPLETED, 2)


async def test_retry_against_a_new_holder(queue):
    """S6.3: a retry is refused while another active task holds the key, and what else is due goes on."""
    await queue.start()
    failed = await queue.enqueue(Other(), deduplication_key="secret-key")
    await queue.drain()
    await queue.pause()
    holder = await queue.enqueue(Work(), deduplication_key="secret-key")
    others = await queue.enqueue_all([Work(n) for n in range(20)])
    before = await queue.get_task(failed)
    with pytest.raises(TaskStateError, match=holder) as caught:
        await queue.retry(failed)
    assert "secret-key" not in str(caught.value)
    assert await queue.get_task(failed) == before
    assert (await queue.get_task(holder)).status is TaskStatus.PENDING
    await queue.resume()
    await queue.drain()
    for task_id in others:
        assert (await queue.get_task(task_id)).status is TaskStatus.COMPLETED
    assert await queue.retry(failed) == failed


async def test_many_calls_with_one_key(queue):
    """S2.3: of 200 calls at once with one key one stores a task and all return its id."""
    ids = await asyncio.gather(*(queue.enqueue(Work(n), deduplication_key="k1") for n in range(200)))
    assert len(set(ids)) == 1
    tasks = await queue.get_tasks()
    assert [task.id for task in tasks] == ids[:1]
    assert tasks[0].payload == {"n": 0}
    assert await queue.enqueue(Work(), deduplication_key="K1") != ids[0]


async def test_calls_while_the_holder_ends(make_queue):
    """S2.3: calls that come while the holder ends get its id or that of one new task; never are two active."""
    active = set()

    async def run(task, context):
        assert not active
        active.add(context.task_id)
        await asyncio.sleep(0)
        active.discard(context.task_id)

    queue = make_queue(max_concurrent_tasks=4, work=run)
    await queue.start()
    seen = set()
    for turns in range(10):
        holder = await queue.enqueue(Work(), deduplication_key="k")
        await pass_turns(turns)
        ids = set(await asyncio.gather(*(queue.enqueue(Work(), deduplication_key="k") for _ in range(20))))
        assert len(ids - {holder}) <= 1
        seen |= ids | {holder}
        await queue.drain()
    assert {task.id for task in await queue.get_tasks(status=TaskStatus.COMPLETED)} == seen


async def test_no_key_never_folds(queue):
    """S2.3: without a key every call makes a task, and an idempotency key never deduplicates."""
    for _ in range(10):
        await queue.enqueue(Work(), deduplication_key=None)
        await queue.enqueue(Work(), idempotency_key="same")
    assert len(await queue.get_tasks()) == 20


async def test_who_does_not_consume_leaves_an_overdue_holder_to_the_consumer(clock, tmp_path):
    """S7.13, S8.3: beside a live consumer the new task is stored and the holder is not touched."""
    file = tmp_path / "queue.db"
    async with SqliteQueueStorage(file) as storage, SqliteQueueStorage(file) as other:
        consumer = DurableQueue(storage, clock=clock)
        elsewhere = DurableQueue(other, clock=FakeQueueClock(clock.now() + HOUR))
        consumer.register(Work, succeed)
        elsewhere.register(Work)
        await consumer.start(paused=True)
        holder = await consumer.enqueue(Work(1), deduplication_key="k", expires_in=HOUR)
        before = await consumer.get_task(holder)
        again = await elsewhere.enqueue(Work(2), deduplication_key="k")
        assert again != holder
        assert await consumer.get_task(holder) == before
        await consumer.close()


@pytest.mark.parametrize("failures", [1, 2, 3])
async def test_a_call_folded_onto_one_that_failed_is_decided_anew(make_queue, flaky, failures):
    """S10.5: when calls that travel together fail to be written, none returns the id of a task that is not stored."""
    queue = make_queue(storage=flaky, work=succeed)
    flaky.fail("apply", times=failures)
    answers = await asyncio.gather(
        *(queue.enqueue(Work(n), deduplication_key="k") for n in range(3)), return_exceptions=True
    )
    stored = {task.id for task in await queue.get_tasks()}
    assert all(isinstance(answer, StorageError) or answer in stored for answer in answers)
    assert len(stored) <= 1
    assert {answer for answer in answers if isinstance(answer, str)} == stored


@memory_only
async def test_a_lost_answer_stores_a_joint_task_once(make_queue, flaky):
    """S10.5: calls whose joint write was done although it failed return the ids that are stored, once each."""
    queue = make_queue(storage=flaky, work=succeed)
    flaky.fail("apply", after_commit=True)
    with collect_events(queue, TaskEnqueued) as events:
        ids = await asyncio.gather(*(queue.enqueue(Work(n)) for n in range(3)))
    tasks = await queue.get_tasks()
    assert [task.id for task in tasks] == ids
    assert [event.task_id for event in events] == ids
