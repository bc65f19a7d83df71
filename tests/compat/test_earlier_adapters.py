"""A queue works with the adapters, wrappers and subclasses of earlier releases, also inside a wrapper of today."""

import asyncio
from datetime import timedelta

import attrs
import pytest

from durable_queue import (
    DurableQueue,
    MemoryQueueStorage,
    QueueInUseError,
    RetryPolicy,
    TaskEnqueued,
    TaskStatus,
)
from durable_queue_sqlite import SqliteQueueStorage
from tests.compat import adapters, stores
from tests.helpers.waiting import eventually

pytestmark = pytest.mark.medium


@attrs.frozen
class Job:
    task_type = "job"


def queue_over(storage, handler=None):
    async def do_nothing(task, context):
        pass

    queue = DurableQueue(storage)
    queue.register(Job, handler or do_nothing)
    return queue


async def fail_after_a_step(queue):
    """Start a queue, and return the id of a task that has failed with the result 1 stored for its step."""
    await queue.start()
    task_id = await queue.enqueue(Job(), retry_policy=RetryPolicy.none())
    await queue.drain()
    assert (await queue.get_task(task_id)).status is TaskStatus.FAILED
    return task_id


def counting_handler():
    """Return a handler that fails the first time. Its result is the number of the run in which its step ran."""
    runs = []

    async def number():
        return len(runs)

    async def handle(task, context):
        runs.append(context.task_id)
        result = await context.step("number", number)
        if len(runs) == 1:
            raise ValueError("the first run")
        return result

    return handle


@pytest.mark.parametrize("name", stores.ALL)
async def test_a_chain_runs_in_order(tmp_path, wrap, name):
    ran = []

    async def handle(task, context):
        ran.append(context.task_id)

    async with wrap(stores.ALL[name](tmp_path)()) as storage, queue_over(storage, handle) as queue:
        ids = await queue.enqueue_chain([Job()] * 3)
        await queue.drain()

        assert ran == ids
        assert [task.status for task in await storage.get_all()] == [TaskStatus.COMPLETED] * 3


@pytest.mark.slow
@pytest.mark.parametrize("name", stores.WITH_STEPS)
@pytest.mark.parametrize(("fresh", "result"), [(False, 1), (True, 2)])
async def test_only_a_fresh_retry_runs_a_step_again(tmp_path, wrap, name, fresh, result):
    async with wrap(stores.ALL[name](tmp_path)()) as storage:
        queue = queue_over(storage, counting_handler())
        task_id = await fail_after_a_step(queue)
        await queue.retry(task_id, fresh=fresh)

        assert (await queue.wait(task_id)).result == result
        await queue.stop()


@pytest.mark.slow
@pytest.mark.parametrize("name", stores.WITH_REQUESTS)
async def test_a_second_queue_reaches_the_consumer(tmp_path, wrap, name):
    """The answer to a fresh retry is stored with the deletion of steps; that to a cancel, with a plain write."""
    open_storage = stores.ALL[name](tmp_path)
    async with wrap(open_storage()) as first, wrap(open_storage()) as second:
        consumer, caller = queue_over(first, counting_handler()), queue_over(second)
        task_id = await fail_after_a_step(consumer)
        with pytest.raises(QueueInUseError):
            await queue_over(second).start()

        await caller.retry(task_id, fresh=True)
        assert (await consumer.wait(task_id)).result == 2

        with consumer.subscribe() as events:
            later = await caller.enqueue(Job(), delay=timedelta(hours=1))
            await caller.cancel(later)
            arrival = await anext(events)
        assert (type(arrival), arrival.task_id) == (TaskEnqueued, later)
        assert (await consumer.get_task(later)).status is TaskStatus.CANCELLED
        assert await first.consumer_mailbox.take() == []
        await consumer.stop()


@pytest.mark.slow
@pytest.mark.parametrize("name", stores.WITH_REQUESTS)
async def test_closing_the_storage_cancels_the_handlers_of_its_queue(tmp_path, wrap, name):
    started, ended = asyncio.Event(), asyncio.Event()

    async def handle(task, context):
        started.set()
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    async with wrap(stores.ALL[name](tmp_path)()) as storage:
        queue = queue_over(storage, handle)
        await queue.start()
        await queue.enqueue(Job())
        await started.wait()

    await eventually(ended.is_set)
    await queue.stop()


@pytest.fixture(params=["memory", "sqlite"])
def subclass_with(request, tmp_path):
    if request.param == "memory":
        return lambda mixin: adapters.subclass(mixin, MemoryQueueStorage)()
    return lambda mixin: adapters.subclass(mixin, SqliteQueueStorage)(tmp_path / "queue.db")


@pytest.mark.parametrize(
    "mixin", [adapters.OverridesApply, adapters.OverridesForgetSteps, adapters.OverridesGetReady]
)
async def test_an_override_is_not_bypassed(subclass_with, wrap, mixin):
    inner = subclass_with(mixin)
    async with wrap(inner) as storage:
        queue = queue_over(storage, counting_handler())
        task_id = await fail_after_a_step(queue)
        await queue.retry(task_id, fresh=True)
        await queue.stop()

    assert set(inner.seen) == {task_id}


async def test_an_override_of_acquire_consumer_sees_temporary_locks(subclass_with, wrap):
    inner = subclass_with(adapters.OverridesAcquireConsumer)
    async with wrap(inner) as storage:
        queue = queue_over(storage)
        await queue.cancel(await queue.enqueue(Job()))
        assert set(inner.seen) == {True}

        async with queue:
            assert inner.seen[-1] is False


@pytest.mark.parametrize("mixin", adapters.OWN_NAMES)
async def test_attributes_of_its_own_are_left_alone(subclass_with, wrap, mixin):
    inner = subclass_with(mixin)
    async with wrap(inner) as storage, queue_over(storage):
        assert "json" in inner.capabilities
        assert inner.identity == "login"


@pytest.mark.slow
@pytest.mark.parametrize("name", stores.ALL)
async def test_rescheduled_tasks_start_in_their_new_order(tmp_path, wrap, name):
    ran, hour = [], timedelta(hours=1)

    async def handle(task, context):
        ran.append(context.task_id)

    async with wrap(stores.ALL[name](tmp_path)()) as storage, queue_over(storage, handle) as queue:
        await queue.pause()
        never, second = await queue.enqueue_all([Job()] * 2)
        first = await queue.enqueue(Job(), delay=hour)

        await queue.reschedule(never, delay=hour)
        await queue.reschedule(first, delay=0, priority=1)
        await queue.resume()
        await queue.drain()

        assert ran == [first, second]
