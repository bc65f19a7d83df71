"""A consumer beside other queues and busy callers in the same program (S3.4, S7.14)."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from durable_queue import QueueInUseError, TaskGraph, TaskStatus
from tests.core.engine.common import (
    HOUR,
    SECOND,
    assert_task,
    in_process,
    memory_only,
    registered,
    run_all,
    settle,
    started,
    statuses,
)
from tests.core.engine.handlers import succeed
from tests.helpers.support import Other, Work


async def test_an_idle_consumer_starts_what_another_queue_enqueues(make_queue, clock):
    """S7.14: a task that another queue object over the same storage enqueues starts at once, scheduled ones on time."""
    consumer = make_queue(work=succeed)
    await run_all(consumer)
    producer = registered(make_queue(), None)
    assert_task(await consumer.wait(await producer.enqueue(Work(1))), "completed")
    later = await producer.enqueue(Work(2), delay=HOUR)
    await consumer.drain()
    clock.advance(HOUR)
    assert_task(await consumer.wait(later), "completed")


async def test_a_dependent_enqueued_while_its_dependency_ends(make_queue, flaky, handler):
    """S7.14: a dependent whose insert crosses the end of its dependency is judged when the consumer hears of it."""
    consumer, producer = make_queue(storage=flaky), registered(make_queue(storage=flaky), None)
    parent = await started(consumer, handler)
    graph = TaskGraph()
    graph.add(Work(1), name="a", depends_on=[parent])
    graph.add(Work(2), name="b", depends_on=["a"])
    gate = flaky.gate("apply")
    call = asyncio.ensure_future(producer.enqueue_graph(graph))
    await gate.reached()
    handler.released.set()
    assert_task(await consumer.wait(parent), "completed")
    gate.release()
    ids = await call
    assert_task(await consumer.wait(ids["b"]), "completed")


async def test_a_paused_and_a_stopped_consumer_start_nothing(make_queue):
    """S7.4: word of new tasks wakes no queue that is paused or stopped; they start when it goes on."""
    consumer = make_queue(work=succeed)
    producer = registered(make_queue(), None)
    await consumer.start(paused=True)
    first = await producer.enqueue(Work(1))
    await consumer.stop()
    second = await producer.enqueue(Work(2))
    await settle()
    assert await statuses(producer, [first, second]) == ["pending", "pending"]
    await consumer.start()
    for task_id in (first, second):
        assert_task(await consumer.wait(task_id), "completed")


@in_process
async def test_only_the_consumer_changes_tasks(make_queue):
    """S7.13: without a mailbox another queue may read and enqueue; every other verb is refused."""
    consumer = make_queue(work=succeed)
    await consumer.start()
    producer = registered(make_queue(), None)
    task_id = await producer.enqueue(Work(), delay=HOUR, group="g")
    for call in (
        producer.cancel(task_id),
        producer.cancel_group("g"),
        producer.retry(task_id),
        producer.delete(task_id),
        producer.purge(),
        producer.start(),
    ):
        with pytest.raises(QueueInUseError):
            await call
    assert (await producer.counts())[TaskStatus.PENDING] == 1
    assert [task.id for task in await producer.get_tasks(group="g")] == [task_id]


@asynccontextmanager
async def all_the_time(call):
    """Make a call again and again by several callers, so that there is always one under way."""

    async def repeat():
        while True:
            await call()

    callers = []
    for _ in range(4):
        callers.append(asyncio.create_task(repeat()))
        # Not in step with each other: one calls while the call of another is being carried out.
        for _ in range(3):
            await asyncio.sleep(0)
    try:
        yield
    finally:
        for caller in callers:
            caller.cancel()
        ends = await asyncio.gather(*callers, return_exceptions=True)
        # Behind what their last calls have set going.
        await call()
        await settle()
    # Whatever ended a caller early has given the queue a rest.
    assert [type(end) for end in ends] == [asyncio.CancelledError] * len(callers)


async def test_a_due_task_starts_although_callers_enqueue_all_the_time(queue, clock):
    """S3.4: its time is noticed between two steps when no moment of rest ever comes."""
    await registered(queue).start()
    async with all_the_time(lambda: queue.enqueue(Other(), delay=HOUR)):
        task_id = await queue.enqueue(Work(1), delay=SECOND)
        ended = asyncio.create_task(queue.wait(task_id))
        clock.advance(SECOND)
        assert_task(await ended, "completed")


async def test_readers_do_not_starve_the_queue(queue):
    """S3.4: tasks are stored and run although others list tasks all the time."""
    queue.register(Work, succeed)
    await queue.start()
    async with all_the_time(lambda: queue.get_tasks(limit=1)):
        task = await queue.wait(await queue.enqueue(Work(1)))
    assert task.status is TaskStatus.COMPLETED


@memory_only
async def test_a_task_that_a_neighbour_stores_during_a_read_starts(make_queue, flaky):
    """S7.14: the consumer reads the ready tasks again."""
    consumer, neighbour = make_queue(work=succeed, storage=flaky), registered(make_queue(storage=flaky), None)
    answering = flaky.gate("get_ready", after_commit=True)
    await consumer.start()
    await answering.reached()
    task_id = await neighbour.enqueue(Work(1))
    answering.release()
    assert_task(await consumer.wait(task_id), "completed")


@memory_only
@pytest.mark.parametrize("question", ["get_next_wake_at", "get_next_expiry_at"])
async def test_a_time_of_a_neighbour_that_crosses_the_question_for_it_is_kept(
    make_queue, flaky, clock, question
):
    """S7.14: a due time, or an expiry, that is stored while the queue asks for the next one is not missed."""
    consumer, neighbour = make_queue(work=succeed, storage=flaky), registered(make_queue(storage=flaky), None)
    answering = flaky.gate(question, after_commit=True)
    expires = question == "get_next_expiry_at"
    await consumer.start(paused=expires)
    await answering.reached()
    task_id = await neighbour.enqueue(Work(1), **{"expires_in" if expires else "delay": SECOND})
    answering.release()
    await settle()
    clock.advance(SECOND)
    assert_task(await consumer.wait(task_id), "cancelled" if expires else "completed")
