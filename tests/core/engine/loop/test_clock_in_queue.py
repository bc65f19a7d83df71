"""The clock seen from the queue: steps in both directions, order of creation, idleness (S1.9, S3.4, S12)."""

import time
from datetime import UTC, datetime, timedelta

import pytest
from freezegun import freeze_time

from durable_queue import (
    FakeQueueClock,
    RetryPolicy,
    SystemQueueClock,
    TaskCompleted,
    TaskRetryScheduled,
    TaskStatus,
)
from durable_queue.testing import collect_events
from tests.core.engine.common import (
    HOUR,
    NOW,
    SECOND,
    TICK,
    counted_calls,
    memory_only,
    outcome,
    run_all,
    settle,
    started,
    submit,
    tries,
)
from tests.core.engine.handlers import Failing, fail, succeed
from tests.helpers.platforms import needs_posix
from tests.helpers.support import Other, Work, assert_untouched


async def test_created_at_never_goes_backwards(make_queue, clock, script):
    """S1.9: tasks that are enqueued after the clock was set back run after those before, whatever verb brought them."""
    queue, begin = make_queue(work=script), clock.now()
    clock.set(begin + HOUR)
    with pytest.raises(ValueError, match="priority"):
        await queue.enqueue(Work(), priority=2**40)  # a refused call must not move created_at
    clock.set(begin)
    await queue.enqueue(Work(1))
    clock.set(begin - HOUR)
    await queue.enqueue(Work(2))
    await queue.enqueue_all([Work(3)])
    clock.set(begin - 2 * HOUR)
    await queue.enqueue(Work(4))
    clock.set(begin + HOUR)
    await queue.enqueue(Work(5))

    assert [task.created_at for task in await queue.get_tasks()] == [begin] * 4 + [begin + HOUR]
    await run_all(queue)
    assert script.started == [1, 2, 3, 4, 5]


async def test_the_clamp_touches_nothing_else(make_queue, clock):
    """S1.9: updated_at, due times and expiry follow the clock; across restarts the clock decides."""
    queue, begin = make_queue(work=succeed), clock.now()
    await queue.enqueue(Work())
    clock.set(begin - HOUR)
    task = await queue.get_task(await queue.enqueue(Work(), delay=SECOND, expires_in=2 * SECOND))
    assert (task.created_at, task.updated_at) == (begin, begin - HOUR)
    assert task.next_attempt_at == begin - HOUR + SECOND
    assert task.expires_at == begin - HOUR + 2 * SECOND
    await queue.close()
    again = make_queue(work=succeed)
    assert (await again.get_task(await again.enqueue(Work()))).created_at == begin - HOUR


async def test_a_clock_that_is_set_back_and_forth_loses_and_doubles_no_start(make_queue, clock):
    """S12.2: each task starts once, never before its time, however the clock moves between the steps."""
    queue, begin = make_queue(max_concurrent_tasks=3), clock.now()
    starts = []

    async def note(task, context):
        starts.append((task.n, clock.now()))

    queue.register(Work, note)
    await queue.start()
    for n in range(1, 11):
        await queue.enqueue(Work(n), run_at=begin + n * HOUR)
        clock.set(begin + (n * 7 % 5 - 2) * HOUR)
        await queue.drain()
        clock.set(begin - n * HOUR)
        await queue.drain()
    for n, at in starts:
        assert at >= begin + n * HOUR
    clock.set(begin + 20 * HOUR)
    await queue.drain()
    assert sorted(n for n, _ in starts) == list(range(1, 11))


async def test_a_task_due_behind_an_earlier_look_is_on_time(make_queue, clock):
    """S12.2: after the clock was set back, what has become due meanwhile starts at once when it leaps forward."""
    queue, begin = make_queue(work=succeed), clock.now()
    await queue.start()
    clock.advance(10 * SECOND)
    await queue.wait(await queue.enqueue(Work(0)))
    await queue.drain()
    clock.set(begin)
    task_id = await queue.enqueue(Work(1), run_at=begin + 5 * SECOND)
    await settle()
    clock.set(begin + 20 * SECOND)
    await queue.drain()
    assert (await queue.wait(task_id)).status is TaskStatus.COMPLETED
    assert clock.now() == begin + 20 * SECOND


async def test_the_wall_clock_leaps(make_queue, clock, handler, script):
    """S12.2: a leap starts what is due, expires what is late, leaves what runs, and a return holds nothing up."""
    queue, begin = make_queue(other=handler, max_concurrent_tasks=2), clock.now()
    script.fails = {5: 1}
    queue.register(Work, script, retry_policy=tries(2, SECOND))
    running = await queue.enqueue(Other())
    due = await queue.enqueue(Work(1), delay=HOUR)
    late = await queue.enqueue(Work(2), delay=HOUR, expires_in=HOUR / 2)
    await queue.start()
    await handler.began.wait()
    clock.set(begin + 8 * HOUR)
    assert (await queue.wait(due)).attempts == 1
    assert (await queue.wait(late)).last_failure.error_type == "TaskExpiredError"
    assert (await queue.get_task(running)).status is TaskStatus.RUNNING

    clock.set(begin + timedelta(days=400))
    with queue.subscribe(TaskRetryScheduled) as retries:
        retried = await queue.enqueue(Work(5))
        await anext(retries)
    clock.set(begin)
    assert (await queue.wait(await queue.enqueue(Work(6)))).status is TaskStatus.COMPLETED
    assert [task.id for task in await queue.get_tasks(status=TaskStatus.RETRY_SCHEDULED)] == [retried]
    await queue.cancel(retried)
    assert (await queue.get_task(retried)).status is TaskStatus.CANCELLED
    await queue.retry(retried)
    assert (await queue.wait(retried)).status is TaskStatus.COMPLETED
    handler.released.set()
    task = await queue.wait(running)
    assert (task.status, task.attempts, task.interruptions) == (TaskStatus.COMPLETED, 1, 0)
    assert (script.started, handler.starts) == ([1, 5, 6, 5], 1)


async def test_a_retry_at_the_end_of_time_is_not_lost(make_queue):
    """S5.3: a wait that leads beyond the last instant there is ends there, and the task stays scheduled."""
    end = datetime.max.replace(tzinfo=UTC)
    queue = make_queue(clock=FakeQueueClock(end - HOUR))
    policy = RetryPolicy.exponential(max_attempts=9, initial_delay=timedelta.max)
    task_id = await submit(queue, fail, retry_policy=policy)
    assert (await queue.drain()).scheduled == 1
    task = await queue.get_task(task_id)
    assert (task.status, task.next_attempt_at, task.attempts) == (TaskStatus.RETRY_SCHEDULED, end, 1)


@memory_only
async def test_durations_never_become_negative(queue, clock, handler):
    """S12.4: an attempt during which the clock is set back took as long as it took."""
    task_id = await started(queue, handler)
    clock.advance(3 * SECOND)
    clock.set(clock.now() - HOUR)
    with collect_events(queue, TaskCompleted) as events:
        handler.released.set()
        await queue.wait(task_id)
    assert [event.duration for event in events] == [3 * SECOND]


async def test_a_retry_delay_counts_on_the_wall_clock(queue, clock):
    """S5.3, S12.2: the due time of a retry is an instant, so that it holds across a restart."""
    failing = Failing(2)
    task_id = await submit(queue, failing, retry_policy=tries(3, HOUR))
    for step, starts in (NOW, 1), (HOUR - TICK, 1), (TICK, 2):
        clock.set(clock.now() + step)
        await queue.drain()
        assert failing.starts == starts
    clock.advance(HOUR)
    assert (await queue.wait(task_id)).attempts == 3


@memory_only
@pytest.mark.parametrize("zone", ["America/Chicago", "Asia/Tokyo"])
@needs_posix
async def test_naive_datetimes_are_refused(make_queue, monkeypatch, zone):
    """S1.7: whatever the zone of the computer, a naive datetime is an error that says so, and nothing is stored."""
    monkeypatch.setenv("TZ", zone)
    time.tzset()
    try:
        queue = make_queue(work=succeed)
        naive = datetime(2030, 1, 1, 12, 0)  # noqa: DTZ001  # what is refused
        for options in ({"run_at": naive}, {"expires_at": naive}):
            with pytest.raises(ValueError, match=r"naive datetime.*time zone"):
                await queue.enqueue(Work(), **options)
        with pytest.raises(ValueError, match="naive datetime"):
            await queue.purge(older_than=naive)
        await assert_untouched(queue)
    finally:
        monkeypatch.undo()
        time.tzset()


async def test_delays_below_a_millisecond(make_queue):
    """S5.3: fifty retries with a back-off of 0.1 ms on the real clock are fifty-one starts, none early."""
    queue, starts = make_queue(clock=SystemQueueClock()), []

    async def work(task, context):
        starts.append(datetime.now(UTC))
        if context.attempt <= 50:
            raise OSError

    with collect_events(queue, TaskRetryScheduled) as retries:
        task = await outcome(queue, work, retry_policy=tries(60, 100 * TICK))
    assert (task.status, task.attempts) == (TaskStatus.COMPLETED, 51)
    assert all(start >= retry.next_attempt_at for start, retry in zip(starts[1:], retries, strict=True))


async def test_short_delays_are_never_early(make_queue):
    """S3.1: tasks with delays of 1 to 20 ms on the real clock start at their time or later."""

    async def note(task, context):
        return datetime.now(UTC).isoformat()

    queue = make_queue(work=note, clock=SystemQueueClock(), max_concurrent_tasks=10)
    await queue.start()
    delays = [timedelta(milliseconds=1 + n % 20) for n in range(40)]
    ids = [await queue.enqueue(Work(), delay=delay) for delay in delays]
    for task_id, delay in zip(ids, delays, strict=True):
        task = await queue.wait(task_id)
        assert datetime.fromisoformat(task.result) >= task.created_at + delay


async def test_an_idle_queue_with_a_task_due_later_asks_little(make_queue, flaky):
    """S3.4: one task due later, nothing else: a handful of calls to the storage and no busy loop.

    It is due in a quarter of a second instead of two: a loop that looks again and again makes hundreds of calls in it.
    """
    queue = make_queue(storage=flaky, clock=SystemQueueClock(), work=succeed)
    await queue.start()
    task_id = await queue.enqueue(Work(), delay=SECOND / 4)
    await queue.drain()
    calls = sum(flaky.calls.values())
    with counted_calls() as function_calls:
        await queue.wait(task_id)
    assert sum(flaky.calls.values()) - calls < 15
    assert function_calls() < 5000


async def test_freezegun(make_queue):
    """S12.2: under freezegun a task an hour away starts when the frozen time has moved on."""
    with freeze_time("2031-05-01", real_asyncio=True) as frozen:
        queue = make_queue(clock=SystemQueueClock(recheck=timedelta(milliseconds=5)))
        queue.register(Work, succeed)
        await queue.start()
        task_id = await queue.enqueue(Work(), delay=HOUR)
        await queue.drain()
        assert (await queue.get_task(task_id)).status is TaskStatus.PENDING
        frozen.tick(HOUR)
        task = await queue.wait(task_id)
        assert task.updated_at == datetime(2031, 5, 1, 1, tzinfo=UTC)
        await queue.close()
