"""A queue answers the same before and after it has made its consumer's half."""

from datetime import timedelta

import pytest

from durable_queue import (
    AdaptiveConcurrency,
    DependencyFailurePolicy,
    DurableQueue,
    FakeQueueClock,
    ManualGate,
    MemoryQueueStorage,
    RateLimit,
    task,
)
from durable_queue._core.engine.queue_base import engine_of


@task(retries=0)
def fails() -> None:
    raise ValueError


@task(requires=["online"])
def gated() -> None: ...


@task(max_concurrent=1, rate_limit=RateLimit(1, per=timedelta(hours=1)), limit_by=lambda host: host)
def keyed(host: str) -> None: ...


def make(storage=None, **options):
    gate = ManualGate()
    gate.close()
    storage = storage or MemoryQueueStorage()
    return DurableQueue(
        storage, tasks=[fails, gated, keyed], gates={"online": gate}, clock=FakeQueueClock(), **options
    )


@pytest.mark.parametrize("slots", [3, AdaptiveConcurrency(min=2, max=5)])
async def test_a_client_reads_and_explains_as_a_consumer_that_has_not_started(slots):
    """S13.26."""
    queue = make(max_concurrent_tasks=slots)
    ids = [await queue.enqueue(gated.bind()), await queue.enqueue(keyed.bind("a"), deduplication_key="a")]

    async def answers():
        explanations = [await queue.explain(one) for one in ids]
        in_memory = queue.progress_of(ids[0]), queue.background_timers, queue.concurrency_decisions
        return explanations, await queue.health(), await queue.progress(), in_memory, repr(queue)

    of_client = await answers()
    assert engine_of(queue).consumer_if_made is None
    assert engine_of(queue).consumer
    assert await answers() == of_client
    assert "online" in [reason.name for reason in of_client[0][0].reasons]
    await queue.close()


async def test_the_first_use_of_the_lock_makes_the_consumers_half():
    """S13.26."""
    queue = make()
    task_id = await queue.enqueue(gated.bind())
    assert (await queue.stop(), engine_of(queue).consumer_if_made) == ([], None)

    assert await queue.cancel(task_id)

    assert engine_of(queue).consumer_if_made is not None
    await queue.close()


async def test_a_client_logs_a_task_that_fails_at_its_enqueue(caplog):
    async with make(storage := MemoryQueueStorage()) as consumer:
        failed = await consumer.wait(await consumer.enqueue(fails.bind()))
    client = make(storage)
    caplog.clear()

    task_id = await client.enqueue(
        gated.bind(), depends_on=[failed.id], on_dependency_failure=DependencyFailurePolicy.FAIL
    )

    assert [(record.task_id, "failed" in record.message) for record in caplog.records] == [(task_id, True)]
    assert engine_of(client).consumer_if_made is None
    await client.close()


async def test_a_client_that_cancels_the_run_of_a_schedule_plans_the_next_one():
    """The consumer's half does that, so it has to be there before the transaction is decided."""
    declaring = make(storage := MemoryQueueStorage())
    schedule = await declaring.schedule("hourly", gated.bind(), every=3600)
    await declaring.close()
    client = make(storage)

    assert await client.cancel(schedule.task_id)

    assert [one.task_id != schedule.task_id for one in await client.schedules()] == [True]
    await client.close()
