"""An idle queue asks the storage nothing, whatever lies in it (S3.4)."""

import pytest

from durable_queue import Capability, CorruptRecordError, MemoryQueueStorage, TaskStatus
from durable_queue.testing import FlakyStorage
from tests.core.engine.common import DAY, HOUR, SECOND, assert_task, in_process, memory_only, settle, started
from tests.core.engine.fault_support import RefusingMemory, starts_of
from tests.core.engine.handlers import succeed
from tests.helpers.support import Work


async def calls_during(flaky, clock, steps, step):
    """Return the storage calls, by method, that are made while the clock advances in steps."""
    before = flaky.calls.copy()
    for _ in range(steps):
        await settle()
        clock.advance(step)
    return flaky.calls - before


class Unreadable(MemoryQueueStorage):
    """A storage with one due record that it cannot read: queries leave it out, its time is still there."""

    capabilities = MemoryQueueStorage.capabilities & ~Capability.READ_AHEAD
    bad: str | None = None

    async def get_ready(self, now, limit, **options):
        found = await super().get_ready(now, limit + 1, **options)
        return [task for task in found if task.id != self.bad][:limit]

    async def get_expired(self, now, limit):
        found = await super().get_expired(now, limit + 1)
        return [task for task in found if task.id != self.bad][:limit]

    async def take_unreadable(self):
        return [CorruptRecordError("broken", task_id=self.bad)] if self.bad else []


@memory_only
@pytest.mark.parametrize("options", [{"delay": SECOND}, {"expires_in": SECOND}])
async def test_an_unreadable_record_is_no_hot_loop(make_queue, clock, options):
    """S3.4, S7.3: a due or expired record that cannot be read costs a look a second, and hides no other for longer."""
    broken = Unreadable()
    flaky = FlakyStorage(broken)
    queue = make_queue(storage=flaky, work=succeed)
    await queue.start()
    broken.bad = await queue.enqueue(Work(0), **options)
    await queue.drain()
    clock.advance(SECOND)
    await settle()
    assert (await calls_during(flaky, clock, 20, SECOND / 20)).total() < 20
    other = await queue.enqueue(Work(1), delay=SECOND)
    clock.advance(SECOND)
    await settle()
    clock.advance(SECOND)
    assert_task(await queue.wait(other), "completed")


@in_process
@pytest.mark.parametrize("paused", [False, True])
async def test_an_expired_task_is_no_hot_loop(make_queue, flaky, clock, handler, paused):
    """S3.4, S8.2: on an adapter that cannot answer for expiry, a task past its time asks nothing of the storage."""
    queue = make_queue(storage=flaky)
    running = await started(queue, handler)
    for n in range(3):
        await queue.enqueue(Work(n), expires_in=SECOND)
        await queue.enqueue(Work(n), expires_in=SECOND, depends_on=[running])
    if paused:
        await queue.pause()
    clock.advance(SECOND)
    await settle()
    assert (await calls_during(flaky, clock, 20, SECOND)).total() < 5
    handler.released.set()
    await settle()
    if paused:
        await queue.resume()
    await queue.drain()
    counts = await queue.counts()
    assert (counts[TaskStatus.CANCELLED], counts[TaskStatus.COMPLETED]) == (6, 1)


@memory_only
@pytest.mark.parametrize("delayed", [False, True])
async def test_a_claim_that_is_set_aside_is_no_hot_loop(make_queue, clock, delayed):
    """S10.1: a task whose claim is refused for ever costs one attempt per delay, beside a look a second."""
    stubborn = RefusingMemory()
    flaky = FlakyStorage(stubborn)
    queue = make_queue(storage=flaky, max_concurrent_tasks=2, work=succeed)
    task_id = await queue.enqueue(Work(), delay=SECOND if delayed else None)
    stubborn.refuses = starts_of(task_id)
    await queue.start()
    await calls_during(flaky, clock, 10, SECOND)
    assert (await calls_during(flaky, clock, 40, SECOND / 4)).total() < 10 * 12
    stubborn.refuses = None
    clock.advance(SECOND)
    assert (await queue.wait(task_id)).attempts == 1


async def test_a_held_or_later_task_is_no_hot_loop(make_queue, flaky, clock, handler):
    """S3.4: held tasks, tasks without a free slot and tasks of a paused queue ask nothing of the storage."""
    queue = make_queue(storage=flaky)
    await started(queue, handler)
    await queue.hold(await queue.enqueue(Work()))
    await queue.enqueue(Work(1), delay=SECOND)
    await queue.enqueue(Work(2))
    clock.advance(2 * SECOND)
    await queue.get_tasks()
    await settle()
    calls = await calls_during(flaky, clock, 10, SECOND / 10)
    assert calls.total() - calls["changes_elsewhere"] - calls["take_unreadable"] < 5
    handler.released.set()
    await queue.drain()
    assert (await queue.counts())[TaskStatus.COMPLETED] == 3


@memory_only
async def test_an_idle_queue_asks_its_storage_nothing(make_queue, flaky, clock):
    """S3.4: nothing is read between two due times, however far apart."""
    queue = make_queue(work=succeed, storage=flaky)
    await queue.start()
    await queue.enqueue(Work(1), delay=DAY)
    await queue.drain()
    assert not await calls_during(flaky, clock, 21, HOUR)
