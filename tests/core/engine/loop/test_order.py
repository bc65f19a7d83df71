"""Who starts next, and what takes a slot (S3.1-S3.4)."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from durable_queue import StoredTask, SystemQueueClock, TaskCompleted, TaskStarted, TaskStatus
from durable_queue.testing import FAKE_START, collect_events
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.common import (
    HOUR,
    SECOND,
    TICK,
    assert_task,
    recorded,
    registered,
    run_all,
    settle,
    started,
    tries,
)
from tests.helpers.support import Other, Work
from tests.helpers.waiting import DEADLINE


@pytest.fixture
def order(queue):
    return recorded(queue)


@pytest.fixture(params=["same queue", "reopened"])
def consumer(request, queue, order, make_queue, storage):
    """Gives the queue and its order of starts: as it is, or after closing and reopening it and its file."""

    async def consumer():
        if request.param == "same queue":
            return queue, order
        await queue.close()
        if isinstance(storage, SqliteQueueStorage):
            await storage.close()
            await storage.__aenter__()
        reopened = make_queue()
        return reopened, recorded(reopened)

    return consumer


async def test_the_urgent_go_first_and_ties_keep_the_order_of_enqueue(queue, consumer):
    """S3.1: in every form of enqueue, with more callers than share one write, and after a restart."""
    await asyncio.gather(*(queue.enqueue(Work(n), priority=5) for n in range(260)))
    await queue.enqueue_all([Work(n) for n in range(260, 270)], priority=5)
    for n, priority in ((270, 5), (271, 5), (-1, -1), (999, 9)):
        await queue.enqueue(Work(n), priority=priority)
    queue, order = await consumer()
    await queue.enqueue(Work(272), priority=5)
    await run_all(queue)
    assert order == [999, *range(273), -1]


async def test_microseconds_count(queue, clock, consumer):
    """S3.1: instants are compared and stored to the microsecond, whatever zeros they end in."""
    times = [FAKE_START + n * TICK for n in (0, 1, 500_000, 500_001, 1_000_000)]
    for n, at in enumerate(times):
        clock.set(at)
        await queue.enqueue(Work(n))
    queue, order = await consumer()
    assert [task.created_at for task in await queue.get_tasks()] == times
    await run_all(queue)
    assert order == [0, 1, 2, 3, 4]


def record(name, n, second=0, **fields):
    return StoredTask(
        id=name, type="work", payload={"n": n}, created_at=FAKE_START + second * SECOND, **fields
    )


async def test_the_order_is_a_total_one(queue, storage, order):
    """S3.1: priority, then created_at, then sequence, then id decide, in this order."""
    keys = [(1, 5, 9), (1, 6, 1), (0, 0, 2), (0, 0, 3), (0, 0, 3), (0, 1, 0), (-1, 0, 0)]
    ids = ["z", "a", "x", "b", "c", "d", "e"]
    for n in (5, 6, 4, 0, 3, 1, 2):
        priority, second, sequence = keys[n]
        await storage.save(record(ids[n], n, second, priority=priority, sequence=sequence))
    await run_all(queue)
    assert order == list(range(7))


async def test_a_due_retry_competes_by_the_same_key(queue, clock):
    """S3.1: a retry that is due comes before younger tasks of its priority and after more urgent ones."""
    order = recorded(queue, fails_once=0, retry_policy=tries(2, HOUR))
    await queue.enqueue(Work(0))
    await run_all(queue)
    await queue.pause()
    await queue.enqueue(Work(1))
    await queue.enqueue(Work(2), priority=1)
    clock.advance(HOUR)
    await queue.resume()
    await queue.drain()
    assert order == [0, 2, 0, 1]


async def test_a_task_that_becomes_due_keeps_its_place(queue, clock, order):
    """S3.1: of tasks that are due the older one goes first, however late its time came."""
    await queue.enqueue(Work(0), delay=HOUR)
    await queue.enqueue(Work(1), delay=HOUR / 2)
    await queue.enqueue(Work(2), delay=HOUR / 4, priority=1)
    await queue.start(paused=True)
    clock.advance(HOUR)
    await queue.resume()
    await queue.drain()
    assert order == [2, 0, 1]


async def test_a_clock_set_back_holds_scheduled_tasks_again(queue, clock, order):
    """S3.1: what was due is not, after the clock was set back, and what has no time starts as ever."""
    await queue.start(paused=True)
    await queue.enqueue(Work(0), delay=HOUR)
    clock.advance(2 * HOUR)
    await queue.enqueue(Work(1))
    clock.set(FAKE_START)
    await queue.resume()
    await queue.drain()
    assert order == [1]
    clock.set(FAKE_START + HOUR)
    await queue.drain()
    assert order == [1, 0]


async def test_a_held_task_is_not_ready(queue, storage, clock, order):
    """S3.1: a held task is not claimed, whatever its priority and time, and does not wake the queue."""
    for name, due in (("now", None), ("later", FAKE_START + HOUR)):
        await storage.save(record(name, 7, held=True, priority=9, next_attempt_at=due))
    await queue.enqueue(Work(1))
    await queue.start()
    left = await queue.drain(within=2 * HOUR)
    assert order == [1]
    assert (left.held, left.scheduled) == (2, 0)
    clock.advance(2 * HOUR)
    await queue.drain()
    assert order == [1]


@pytest.mark.parametrize("slots", [1, 3])
async def test_no_more_handlers_than_slots(make_queue, slots):
    """S3.2: `max_concurrent_tasks` handlers run when there is work, and never more."""
    running = most = 0
    full, go = asyncio.Event(), asyncio.Event()

    async def run(task, context):
        nonlocal running, most
        running += 1
        most = max(most, running)
        if running == slots:
            full.set()
        await go.wait()
        running -= 1

    queue = make_queue(max_concurrent_tasks=slots, work=run)
    await queue.start()
    ids = await queue.enqueue_all([Work(n) for n in range(20)])
    await full.wait()
    # Nothing that goes on meanwhile makes room.
    await queue.enqueue(Work(), priority=9)
    await queue.cancel(ids[-1])
    assert (await queue.counts())[TaskStatus.RUNNING] == slots
    go.set()
    await queue.drain()
    assert most == slots
    assert (await queue.counts())[TaskStatus.COMPLETED] == 20


async def test_the_attempt_is_counted_before_the_handler_is_called(make_queue, storage, flaky):
    """S3.2: when the first line of a handler runs, its attempt is stored, and no claim lets a handler run."""
    queue = make_queue(storage=flaky)
    seen = []

    async def run(task, context):
        seen.append(await storage.get(context.task_id))

    queue.register(Work, run)
    task_id = await queue.enqueue(Work())
    gate = flaky.gate("apply")
    with collect_events(queue, TaskStarted) as events:
        await queue.start()
        await gate.reached()
        await settle()
        assert seen == list(events) == []
        gate.release()
        await queue.drain()
    (record,) = seen
    assert (record.id, record.status, record.attempts) == (task_id, TaskStatus.RUNNING, 1)


async def test_what_waits_holds_no_slot(queue, order):
    """S3.3: tasks in back-off, behind dependencies, scheduled or handed off leave the only slot to others."""

    async def run(task, context):
        if task.n == 0:
            raise RuntimeError
        context.hand_off("outside")

    queue.register(Other, run, retry_policy=tries(2, HOUR))
    await queue.start()
    await queue.enqueue(Other(0), priority=9)
    handed_off = await queue.enqueue(Other(1), priority=9)
    await queue.enqueue(Work(8), priority=9, depends_on=[handed_off])
    await queue.enqueue(Work(9), priority=9, delay=HOUR)
    await queue.enqueue(Work(1))
    left = await queue.drain()
    assert order == [1]
    assert (left.scheduled, left.waiting, left.handed_off) == (2, 1, 1)


async def test_everything_that_makes_work_wakes_an_idle_queue(queue, clock, handler, order):
    """S3.4: an enqueue, a freed slot, a due time and resume each start what is ready, without a poll."""
    queue.register(Other, handler)
    await run_all(queue)
    await queue.wait(await queue.enqueue(Work(0)))
    later = await queue.enqueue(Work(1), delay=HOUR)
    await queue.drain()
    clock.advance(HOUR)
    await queue.wait(later)
    await queue.enqueue(Other())
    behind = await queue.enqueue(Work(2))
    handler.released.set()
    await queue.wait(behind)
    await queue.pause()
    paused = await queue.enqueue(Work(3))
    await queue.resume()
    await queue.wait(paused)
    assert order == [0, 1, 2, 3]


async def test_a_due_time_that_passes_while_every_slot_is_taken(queue, clock, handler):
    """S3.4: a task whose time came while no slot was free starts when one is."""
    await started(queue, handler)
    task_id = await queue.enqueue(Work(), delay=HOUR)
    clock.advance(2 * HOUR)
    assert handler.starts == 1
    handler.released.set()
    assert_task(await queue.wait(task_id), "completed")


async def test_a_call_from_another_thread_wakes_the_queue(make_queue):
    """S2.8: `run_coroutine_threadsafe` with the queue's loop enqueues from a thread and wakes an idle queue at once."""
    queue, loop = registered(make_queue(clock=SystemQueueClock())), asyncio.get_running_loop()
    await run_all(queue)

    def produce():
        return asyncio.run_coroutine_threadsafe(queue.enqueue(Work(1)), loop).result(DEADLINE)

    with queue.subscribe(TaskCompleted) as events, ThreadPoolExecutor() as pool:
        enqueued = pool.submit(produce)
        assert (await anext(events)).task_id == await asyncio.wrap_future(enqueued)
