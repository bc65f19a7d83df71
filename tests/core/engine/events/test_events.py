"""Events: what subscribers see, in which order, and what a slow one misses (S11)."""

import asyncio
import gc
import weakref

import attrs
import pytest

from durable_queue import (
    EventsMissed,
    QueueEvent,
    TaskCompleted,
    TaskEnqueued,
    TaskFailed,
    TaskRetryScheduled,
    TaskStarted,
)
from durable_queue.testing import collect_events
from tests.core.engine.common import SECOND, kinds, memory_only, run_all, tries
from tests.core.engine.handlers import fail, succeed
from tests.helpers.support import Other, Work


@pytest.fixture
def queue(make_queue):
    return make_queue(work=succeed)


async def test_the_events_of_a_task_from_enqueue_to_its_end(make_queue, clock):
    """S11.1, S11.2: each write is announced once, in one order, as a frozen value with its details."""
    queue = make_queue()
    queue.register(Work, fail, retry_policy=tries(2, SECOND))
    with collect_events(queue) as events:
        task_id = await queue.enqueue(Work())
        assert kinds(events) == [TaskEnqueued]
        await run_all(queue)
        clock.advance(SECOND)
        await queue.drain()

        assert kinds(events) == [TaskEnqueued, TaskStarted, TaskRetryScheduled, TaskStarted, TaskFailed]
        enqueued, first, retry, second, failed = events
        assert {event.task_id for event in events} == {task_id}
        assert {event.task_type for event in events} == {"work"}
        assert (first.attempt, retry.attempt, second.attempt, failed.attempt) == (1, 1, 2, 2)
        assert retry.failure.error == failed.failure.error == "no"
        assert retry.next_attempt_at == enqueued.at + SECOND
        assert [event.at - enqueued.at for event in events] == [0 * SECOND] * 3 + [SECOND] * 2
    assert attrs.evolve(enqueued) == enqueued
    with pytest.raises(attrs.exceptions.FrozenInstanceError):
        enqueued.at = None


@memory_only
async def test_a_subscriber_gets_what_it_asked_for(queue):
    """S11.1: by class, base classes included; everybody gets the same order, and nothing from before."""
    await queue.enqueue(Work(0))
    with (
        collect_events(queue) as everything,
        collect_events(queue, QueueEvent) as base,
        collect_events(queue, TaskCompleted, TaskEnqueued) as some,
    ):
        await queue.enqueue(Work(1))
        await run_all(queue)

        assert list(base) == list(everything)
        assert list(some) == [
            event for event in everything if isinstance(event, (TaskCompleted, TaskEnqueued))
        ]
        assert kinds(some) == [TaskEnqueued, TaskCompleted, TaskCompleted]


@memory_only
async def test_a_full_buffer_drops_the_oldest(queue):
    """S11.1: EventsMissed takes the place of the dropped, counts only wanted events, passes every filter."""
    with queue.subscribe(TaskEnqueued, buffer=3) as events:
        ids = [await queue.enqueue(Work(n)) for n in range(10)]
        await run_all(queue)
        missed, *kept = events.take()

    assert isinstance(missed, EventsMissed)
    assert missed.count == 7
    assert [event.task_id for event in kept] == ids[7:]


@memory_only
async def test_a_subscriber_that_left_can_be_collected(queue):
    """S11.1: neither the subscription nor its buffer outlives its block, also when the block was never left."""
    left = queue.subscribe()
    forgotten = queue.subscribe()
    references = [weakref.ref(left), weakref.ref(forgotten)]
    with left:
        pass
    await queue.enqueue(Work())
    del left, forgotten
    gc.collect()

    assert [reference() for reference in references] == [None, None]


@memory_only
@pytest.mark.parametrize("error", [ValueError("mine"), asyncio.CancelledError(), None])
async def test_a_subscriber_that_raises_or_leaves_hurts_itself(queue, error):
    """S11.1: tasks and other subscribers go on, and its error is its own."""

    async def leave():
        with queue.subscribe() as events:
            async for _ in events:
                if error is not None:
                    raise error
                break
        return "left"

    leaving = asyncio.create_task(leave())
    await asyncio.sleep(0)
    with collect_events(queue) as events:
        await queue.start()
        ids = await queue.enqueue_all([Work(n) for n in range(20)])
        [answer] = await asyncio.gather(leaving, return_exceptions=True)
        assert type(answer) is type(error or "left")
        await queue.drain()

        for kind in (TaskEnqueued, TaskStarted, TaskCompleted):
            assert [event.task_id for event in events if isinstance(event, kind)] == ids


async def test_a_subscriber_can_enqueue(make_queue):
    """S11.1: what a subscriber enqueues runs."""
    queue = make_queue(work=succeed, other=succeed)
    with queue.subscribe(TaskCompleted) as events:
        await queue.start()
        first = await queue.enqueue(Work())
        event = await anext(events)
        assert event.task_id == first
        second = await queue.enqueue(Other())
        assert (await anext(events)).task_id == second


async def test_close_ends_the_streams(queue):
    """S7.6, S11.1: iteration ends after what was delivered."""

    async def read(events):
        return [type(event) async for event in events]

    reader = asyncio.create_task(read(queue.subscribe()))
    await queue.enqueue(Work())
    await run_all(queue)
    await queue.close()
    assert await reader == [TaskEnqueued, TaskStarted, TaskCompleted]


@memory_only
async def test_a_subscription_checks_what_it_is_asked_for(queue):
    """S11.1: only event classes, and room for at least one event."""
    with pytest.raises(TypeError, match="event classes"):
        queue.subscribe("TaskCompleted")
    with pytest.raises(ValueError, match="buffer"):
        queue.subscribe(buffer=0)
