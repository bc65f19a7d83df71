"""What ends a pause before its time: a caller (S14.19), or the wall clock (S14.16)."""

import asyncio
import logging

import pytest

from durable_queue import RetryAfter
from durable_queue.testing import advance
from tests.core.engine.common import DAY, HOUR, MINUTE, TICK, memory_only, run_all, statuses
from tests.core.engine.limits.test_pauses import Server
from tests.helpers.settling import settle
from tests.helpers.support import Work

with_and_without_keys = pytest.mark.parametrize(
    "options", [{}, {"limit_by": lambda work: "host"}], ids=["type", "key"]
)


async def paused(queue, length=DAY, **options):
    """Return the server, the throttled task, and a task that waits for its pause."""
    server = Server({0: RetryAfter(length)})
    queue.register(Work, server, **{"retries": 1} | options)
    throttled, waiting = await queue.enqueue_all([Work(0), Work(1)], group="rows")
    await run_all(queue)
    assert server.calls == [0]
    return server, throttled, waiting


@with_and_without_keys
@pytest.mark.parametrize("way", ["retry", "delay", "run_at", "cancel and retry"])
async def test_starting_the_throttled_task_now_ends_its_pause(queue, clock, options, way):
    """S14.19."""
    server, throttled, _ = await paused(queue, **options)
    if way == "cancel and retry":
        await queue.cancel(throttled)
    if way.endswith("retry"):
        await queue.retry(throttled)
    else:
        await queue.reschedule(throttled, **{way: 0 if way == "delay" else clock.now()})
    await queue.drain()

    assert server.calls == [0, 0, 1]


@memory_only
async def test_the_retry_of_a_task_that_has_failed_for_good_ends_its_pause(queue):
    """S14.19."""
    server, throttled, _ = await paused(queue, retries=0)
    await queue.retry(throttled)
    await queue.drain()

    assert server.calls == [0, 0, 1]


@pytest.mark.parametrize("verb", ["retry", "reschedule"])
async def test_the_other_tasks_that_were_throttled_start_too(make_queue, verb):
    """S14.19: except for one that a caller has moved."""
    queue, have_begun = make_queue(max_concurrent_tasks=3), asyncio.Barrier(3)

    async def refuse_once(work, context):
        if context.attempt == 1:
            await have_begun.wait()
            raise RetryAfter(DAY)

    queue.register(Work, refuse_once, retries=1)
    ids = await queue.enqueue_all([Work(number) for number in range(3)])
    await run_all(queue)
    await queue.reschedule(ids[2], delay=2 * DAY)
    await (queue.retry(ids[0]) if verb == "retry" else queue.reschedule(ids[0], delay=0))
    await queue.drain()

    assert await statuses(queue, ids) == ["completed", "completed", "retryScheduled"]


@memory_only
async def test_the_others_start_although_the_throttled_task_is_held(queue):
    """S14.19."""
    server, throttled, _ = await paused(queue)
    await queue.hold(throttled)
    await queue.drain()
    await queue.retry(throttled)
    await settle()

    assert server.calls == [0, 1]


@memory_only
@pytest.mark.parametrize("way", ["later", "priority", "another task", "many"])
async def test_no_other_change_ends_a_pause(queue, way):
    """S14.19."""
    server, throttled, waiting = await paused(queue, retries=int(way != "many"))
    await {
        "later": lambda: queue.reschedule(throttled, delay=MINUTE),
        "priority": lambda: queue.reschedule(throttled, priority=1),
        "another task": lambda: queue.reschedule(waiting, delay=0),
        "many": lambda: queue.retry_group("rows"),
    }[way]()
    await queue.drain()

    assert server.calls == [0]


@memory_only
async def test_a_task_ends_only_the_pause_in_which_it_was_throttled(queue, clock):
    """S14.19."""
    server, earlier, _ = await paused(queue, MINUTE, retries=0)
    server.errors[1] = RetryAfter(HOUR)
    await advance(queue, clock, MINUTE)
    await queue.retry(earlier)
    await queue.drain()

    assert server.calls == [0, 1]


async def test_a_retry_from_another_process_ends_the_pause(programs):
    """S14.19."""
    consumer, other = await programs.open(), await programs.open()
    server, throttled, _ = await paused(consumer)
    await programs.answer(other.retry(throttled))
    await consumer.drain()

    assert server.calls == [0, 0, 1]


@with_and_without_keys
@pytest.mark.parametrize("retries", [0, 1])
@pytest.mark.parametrize("asleep", [4 * HOUR, 10 * HOUR])
async def test_the_time_of_a_suspend_counts(queue, clock, options, retries, asleep):
    """S14.16: the wall clock moves, and the monotonic clock does not. Without retries, no task has a timer."""
    server, _, waiting = await paused(queue, 6 * HOUR, retries=retries, **options)
    ends_at = clock.now() + 6 * HOUR
    clock.set(clock.now() + asleep)
    if clock.now() < ends_at:
        assert [one.until for one in (await queue.explain(waiting)).reasons] == [ends_at]
        await advance(queue, clock, ends_at - clock.now() - TICK)
        assert server.calls == [0]
    await advance(queue, clock, TICK)

    assert server.calls[-1] == 1


@memory_only
async def test_a_clock_that_is_set_back_does_not_lengthen_a_pause(queue, clock):
    """S14.16."""
    server, *_ = await paused(queue, MINUTE, retries=0)
    clock.set(clock.now() - DAY)
    await advance(queue, clock, MINUTE)

    assert server.calls == [0, 1]


@memory_only
@pytest.mark.parametrize(("length", "lines"), [(HOUR, 0), (HOUR + TICK, 2)])
async def test_each_long_pause_gets_one_line_in_the_log(make_queue, clock, caplog, length, lines):
    """S14.16: however many calls were under way."""
    queue, have_begun = make_queue(max_concurrent_tasks=3), asyncio.Barrier(3)

    async def refuse(work, context):
        await have_begun.wait()
        raise RetryAfter(length)

    queue.register(Work, refuse, retries=1)
    ids = await queue.enqueue_all([Work(number) for number in range(3)])
    await queue.start()
    await advance(queue, clock, HOUR + MINUTE)
    said = [one for one in caplog.records if "to end that pause, retry that task" in one.message]

    assert [(one.levelno, one.task_id in ids) for one in said] == [(logging.WARNING, True)] * lines
