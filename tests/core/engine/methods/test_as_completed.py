"""`as_completed` yields records as their tasks end (S7.17)."""

import asyncio

import pytest

from durable_queue import QueueClosedError, QueueStateError, TaskNotFoundError, TaskStatus
from durable_queue._core.engine.queue_base import engine_of
from durable_queue.testing import advance
from tests.core.engine.common import HOUR, memory_only, pass_turns
from tests.core.engine.handlers import fail, succeed
from tests.helpers.support import Other, Work
from tests.helpers.waiting import eventually


@pytest.fixture
async def queue(make_queue):
    queue = make_queue(work=succeed, other=fail)
    await queue.start()
    return queue


async def in_hours(queue, *hours):
    return [await queue.enqueue(Work(), delay=count * HOUR) for count in hours]


async def test_records_come_as_they_end_and_once(queue, clock):
    """S7.17: those that have ended come first, however they ended."""
    fourth, third, second = await in_hours(queue, 3, 2, 1)
    first = await queue.enqueue(Other())
    await queue.drain()
    await advance(queue, clock, HOUR)
    records = queue.as_completed(iter([fourth, third, second, first, third]))

    assert [(await anext(records)).id for _ in range(2)] == [first, second]
    waiting = asyncio.ensure_future(anext(records))
    await advance(queue, clock, HOUR)
    assert (await waiting).id == third
    await queue.cancel(fourth)
    assert [(task.id, task.status) async for task in records] == [(fourth, TaskStatus.CANCELLED)]
    assert [task async for task in queue.as_completed([])] == []


async def test_the_timeout_counts_from_the_call(queue, clock):
    """S7.17: a record that is there is yielded even after it."""
    soon, late = await in_hours(queue, 1, 3)
    records = queue.as_completed([late, soon], timeout=2 * HOUR)
    await advance(queue, clock, 2 * HOUR)

    assert (await anext(records)).id == soon
    waiting = asyncio.ensure_future(anext(records))
    await pass_turns(5)
    clock.advance(0 * HOUR)
    with pytest.raises(TimeoutError, match=late):
        await waiting
    assert not engine_of(queue).notifier.waits


@pytest.mark.parametrize("how", ["break", "aclose", "cancel"])
async def test_leaving_early_leaves_no_wait(queue, how):
    """S7.17."""
    ids = [await queue.enqueue(Work()), *await in_hours(queue, 1)]
    if how == "break":
        async for _ in queue.as_completed(ids):
            break
    else:
        await anext(records := queue.as_completed(ids))
        assert engine_of(queue).notifier.waits
        if how == "aclose":
            await records.aclose()
        else:
            waiting = asyncio.ensure_future(anext(records))
            await pass_turns(5)
            waiting.cancel()

    await eventually(lambda: not engine_of(queue).notifier.waits)


async def test_it_has_the_guards_of_wait_all(make_queue, queue):
    """S7.17, S7.7."""
    ended, [pending] = await queue.enqueue(Work()), await in_hours(queue, 1)
    await queue.drain()
    for wrong in pending, {"name": pending}, [1], None:
        with pytest.raises(TypeError):
            queue.as_completed(wrong)
    with pytest.raises(ValueError, match="timeout"):
        queue.as_completed([pending], timeout=-1)
    with pytest.raises(TaskNotFoundError):
        await anext(queue.as_completed([ended, "unknown", pending]))

    async def inside(task, context):
        await anext(queue.as_completed([pending]))

    queue.register(Other, inside, replace=True)
    assert (
        "as_completed was called from inside"
        in (await queue.wait(await queue.enqueue(Other()))).last_failure.error
    )
    assert not engine_of(queue).notifier.waits


@memory_only
async def test_an_idle_queue_refuses_a_wait_that_cannot_end(make_queue):
    """S7.17."""
    queue = make_queue(work=succeed)
    with pytest.raises(QueueStateError, match="start it first"):
        await anext(queue.as_completed([await queue.enqueue(Work())]))


async def test_what_has_ended_comes_before_the_error_of_a_close(queue):
    """S7.17."""
    ids = [await queue.enqueue(Work()), *await in_hours(queue, 1, 1)]
    await anext(records := queue.as_completed(ids))
    await queue.cancel(ids[1])
    await queue.close()

    assert (await anext(records)).id == ids[1]
    with pytest.raises(QueueClosedError):
        await anext(records)
    with pytest.raises(QueueClosedError):
        await anext(queue.as_completed(ids))


async def test_another_program_sees_them_end(programs):
    """S7.17, S19.8: and it stops reading after the last one, although the iterator is kept."""
    consumer, other = await programs.open(), await programs.open()
    consumer.register(Work, succeed)
    await consumer.start()
    ids = await in_hours(consumer, 1, 1)
    records = other.as_completed(ids)

    for task_id in reversed(ids):
        await consumer.cancel(task_id)
        assert (await anext(records)).id == task_id
    await eventually(lambda: engine_of(other).waits._poller is None)
