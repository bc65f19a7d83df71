"""Streams of events under load: slow readers, readers that leave, readers that act (S11.1)."""

import asyncio
import weakref

import pytest

from durable_queue import (
    DurableQueue,
    EventsMissed,
    MemoryQueueStorage,
    QueueStorageFailure,
    RunState,
    TaskCompleted,
    TaskEnqueued,
    TaskStarted,
    TaskStatus,
)
from durable_queue.testing import collect_events
from tests.core.engine.common import SECOND, counted_calls, kinds, memory_only, settle
from tests.core.engine.handlers import succeed
from tests.helpers.support import Work


@pytest.fixture
def queue(make_queue):
    return make_queue(work=succeed)


async def read_all(queue, into, **options):
    with queue.subscribe(**options) as events:
        async for event in events:
            into += [event]


async def read_slowly(queue, into, until):
    """Take one event, and the next ones only when the test says so."""
    with queue.subscribe() as events:
        into.append(await anext(events))
        await until.wait()
        into += events.take()


@memory_only
async def test_many_tasks_with_readers_of_every_kind(make_queue):
    """S11.1: a quick reader gets all in order, slow ones the mark and the newest; no reader holds up tasks or stop."""
    queue = make_queue(max_concurrent_tasks=16, work=succeed)
    quick = []
    slow = []
    is_over = asyncio.Event()
    reading = asyncio.create_task(read_all(queue, quick, buffer=10_000))
    dawdling = asyncio.create_task(read_slowly(queue, slow, is_over))
    await asyncio.sleep(0)
    leaves = queue.subscribe()
    left = weakref.ref(leaves)
    with queue.subscribe(buffer=10) as never, collect_events(queue) as events:
        ids = await queue.enqueue_all([Work(n) for n in range(200)])
        leaves.end()
        del leaves
        await queue.start()
        ids += await queue.enqueue_all([Work(n) for n in range(200)])
        await queue.drain()
        assert left() is None
        await queue.stop()
        is_over.set()
        await dawdling
        await settle()
        assert quick == list(events)
        assert len(quick) == 1200
        missed, *newest = never.take()
        assert isinstance(missed, EventsMissed)
        assert missed.count == 1200 - 10
        assert newest == quick[-10:]
    first, missed, *newest = slow
    assert first == quick[0]
    assert isinstance(missed, EventsMissed)
    assert missed.count == 1200 - 1 - 1024
    assert newest == quick[-1024:]
    completed = [event.task_id for event in quick if isinstance(event, TaskCompleted)]
    assert sorted(completed) == sorted(ids)
    reading.cancel()


async def test_subscribers_cost_little_work(clock):
    """S11.1: with four subscribers, of whom three do not read, 200 tasks take less than twice the function calls."""

    async def run(subscribers):
        queue = DurableQueue(MemoryQueueStorage(), clock=clock, max_concurrent_tasks=16)
        queue.register(Work, succeed)
        unread = [queue.subscribe() for _ in range(subscribers - 1)]
        reading = asyncio.create_task(read_all(queue, [])) if subscribers else None
        await asyncio.sleep(0)
        with counted_calls() as calls:
            async with queue:
                for _ in range(2):
                    await queue.enqueue_all([Work(n) for n in range(100)])
                    await queue.drain()
        assert len(unread) == max(0, subscribers - 1)
        if reading is not None:
            await reading
        return calls()

    alone, watched = await run(0), await run(4)
    assert watched < 2 * alone


@memory_only
async def test_a_slow_reader_sees_where_events_are_missing(queue):
    """S11.1: the mark stands where the lost ones stood, and its counts add up."""
    got = []
    with queue.subscribe(TaskEnqueued, buffer=2) as events:
        for n in range(9):
            await queue.enqueue(Work(n))
            if n % 4 == 3:
                got.append(await anext(events))
        got += events.take()
    ids = [task.id for task in await queue.get_tasks()]
    lost = sum(event.count for event in got if isinstance(event, EventsMissed))
    seen = [event.task_id for event in got if not isinstance(event, EventsMissed)]
    assert lost + len(seen) == len(ids)
    assert seen == sorted(seen, key=ids.index)
    assert seen[-1] == ids[-1]


@memory_only
async def test_a_reader_that_is_cancelled_while_it_waits_loses_nothing(queue):
    """S11.1: an event that comes in the same turn as the cancellation is there for the next reader."""
    with queue.subscribe(TaskEnqueued) as events:
        for n in range(5):
            taking = asyncio.create_task(anext(events))
            await asyncio.sleep(0)
            task_id = await queue.enqueue(Work(n))
            taking.cancel()
            await asyncio.gather(taking, return_exceptions=True)
            event = taking.result() if not taking.cancelled() else await anext(events)
            assert event.task_id == task_id


async def test_a_reader_that_stops_the_queue(queue):
    """S11.1: stop from a subscriber works like from anywhere else outside of handlers."""

    async def stop_at_the_third():
        with queue.subscribe(TaskCompleted) as events:
            for _ in range(3):
                await anext(events)
            return await queue.stop()

    stopping = asyncio.create_task(stop_at_the_third())
    await asyncio.sleep(0)
    await queue.enqueue_all([Work(n) for n in range(20)])
    await queue.start()
    assert await stopping == []
    assert queue.run_state is RunState.IDLE
    counts = await queue.counts()
    assert counts[TaskStatus.COMPLETED] >= 3
    assert counts[TaskStatus.RUNNING] == 0


async def test_a_write_is_announced_only_when_it_is_stored(make_queue, flaky):
    """S10.4: whatever an event reports can be read from the storage when it comes."""
    queue = make_queue(storage=flaky, work=succeed)
    with collect_events(queue) as events:
        enqueued = flaky.gate("apply")
        calling = asyncio.create_task(queue.enqueue(Work()))
        await enqueued.reached()
        assert events == []
        enqueued.release()
        task_id = await calling
        assert kinds(events) == [TaskEnqueued]

        claimed = flaky.gate("apply")
        await queue.start()
        await claimed.reached()
        assert len(events) == 1
        ended = flaky.gate("apply")
        claimed.release()
        await ended.reached()
        assert kinds(events) == [TaskEnqueued, TaskStarted]
        ended.release()
        await queue.wait(task_id)
        assert kinds(events) == [TaskEnqueued, TaskStarted, TaskCompleted]


async def test_a_storage_failure_is_an_event_like_any_other(make_queue, flaky, clock):
    """S11.2, S10.2: it comes to whoever wants it or everything, in the one order."""
    queue = make_queue(storage=flaky, work=succeed)
    await queue.start()
    flaky.fail("apply", nth=2)
    with collect_events(queue) as everything, queue.subscribe(QueueStorageFailure) as failures:
        task_id = await queue.enqueue(Work())
        failure = await anext(failures)
        clock.advance(SECOND)
        await queue.wait(task_id)
        assert everything[1] is failure
        assert kinds(everything) == [TaskEnqueued, QueueStorageFailure, TaskStarted, TaskCompleted]
