"""A write that is refused once or twice changes neither order nor results (S10.1, S10.5)."""

import pytest

from durable_queue import ManualGate, StorageError, TaskCancelled, TaskFailed, TaskStatus
from durable_queue.testing import collect_events
from tests.core.engine.common import SECOND, memory_only, settle
from tests.core.engine.fault_support import RefusingMemory, RefusingThirteen, ends_of, starts_of
from tests.core.engine.handlers import Counting
from tests.helpers.support import Other, Work

pytestmark = memory_only


async def pass_seconds(clock, seconds):
    for step in [0] + [1] * seconds:
        clock.advance(step * SECOND)
        for _ in range(20):
            await settle()


async def recover(queue, storage, clock):
    """Let one more try fail, then let the storage work again."""
    await pass_seconds(clock, 1)
    storage.refuses = None
    clock.advance(SECOND)
    await queue.drain()


async def test_a_dependent_waits_for_the_rest_of_a_half_written_outcome(make_queue, clock):
    """S5.8: it is released before its dependency is stored as completed."""
    storage = RefusingThirteen()
    queue = make_queue(storage=storage, max_concurrent_tasks=2, work=Counting())

    async def read(task, context):
        return await context.dependency_results()

    queue.register(Other, read)
    parent, child = await queue.enqueue_chain([Work(42), Other()])
    storage.refuses = ends_of(parent)
    await queue.start()
    await recover(queue, storage, clock)

    assert (await queue.get_task(child)).result == {parent: 42}


async def test_a_half_written_cascade_is_published_in_causal_order(make_queue, clock):
    """S4.8: it is written in the opposite order."""
    storage = RefusingThirteen()
    queue = make_queue(storage=storage, work=Counting({0: 1}))
    ids = await queue.enqueue_chain([Work(n) for n in range(3)])
    storage.refuses = lambda task: task.id == ids[1]
    with collect_events(queue, TaskFailed, TaskCancelled) as events:
        await queue.start()
        await recover(queue, storage, clock)

    assert [event.task_id for event in events] == ids


@pytest.mark.parametrize("kind", [RefusingMemory, RefusingThirteen])
async def test_a_refused_claim_is_not_overtaken(make_queue, clock, kind):
    """S3.1: also with free slots."""
    storage, counting = kind(), Counting()
    queue = make_queue(storage=storage, max_concurrent_tasks=4)
    queue.register(Work, counting, max_concurrent=1)
    ids = await queue.enqueue_all([Work(n) for n in range(3)])
    storage.refuses = starts_of(ids[0])
    await queue.start()
    await recover(queue, storage, clock)

    assert counting.starts == [0, 1, 2]


async def test_a_refused_claim_is_no_interruption(make_queue, flaky, clock):
    """S7.5: its task is pending and has never started."""
    queue = make_queue(storage=flaky, work=Counting())
    await queue.enqueue(Work())
    flaky.fail("apply")
    await queue.start()
    await pass_seconds(clock, 0)

    assert await queue.stop() == []


async def test_a_task_is_not_claimed_again_before_its_outcome_is_stored(make_queue, flaky, clock):
    """S3.2: a deferred attempt leaves the same number of attempts as the next claim."""
    queue, gate, starts = make_queue(storage=flaky), ManualGate(), []

    async def work(task, context):
        starts.append(clock.monotonic())
        if len(starts) == 1:
            flaky.fail("apply", times=2)
            raise ConnectionError

    # Stays open, so that the outcome and the next claim share a write.
    gate.close = lambda: None
    queue.add_gate("network", gate)
    queue.register(Work, work, defer_on={ConnectionError: "network"})
    await queue.enqueue(Work())
    await queue.start()
    await pass_seconds(clock, 3)

    assert starts == [0, 1]


async def test_a_lock_takes_no_more_slots_than_there_are(make_queue, flaky, clock):
    """S15.4: the next claim would have used the slot of the unwritten outcome."""
    queue = make_queue(storage=flaky, work=Counting())
    await queue.enqueue_all([Work(), Work()])
    flaky.fail("apply", nth=2, error=StorageError("locked", kind="locked"))
    await queue.start()
    await pass_seconds(clock, 0)
    used = (await queue.health()).slots_used
    await pass_seconds(clock, 2)

    assert used == 1


async def test_tasks_come_due_while_an_expiry_is_refused(make_queue, clock):
    """S10.5: the worker backs off each time, and has no timer for them."""
    storage, counting = RefusingMemory(), Counting()
    queue = make_queue(storage=storage, work=counting)
    await queue.enqueue(Work(0), delay=60 * SECOND, expires_in=SECOND)
    await queue.enqueue(Work(1), delay=3 * SECOND)
    storage.refuses = lambda task: task.status is TaskStatus.CANCELLED
    await queue.start()
    await pass_seconds(clock, 8)

    assert counting.starts == [1]
