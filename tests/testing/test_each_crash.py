"""A crash at every write of a workflow."""

import asyncio
import threading
import time
from concurrent.futures import CancelledError

import pytest

from durable_queue import (
    BlockingQueue,
    DurableQueue,
    ManualGate,
    MemoryQueueStorage,
    PollingGate,
    QueueStateError,
    RateLimit,
    TaskContext,
    TaskStatus,
    task,
)
from durable_queue.testing import MemoryEffects, _trial, each_crash
from tests.helpers.support import Work
from tests.helpers.waiting import until
from tests.testing.conftest import HOUR

pytestmark = pytest.mark.medium


def maker(*tasks, kind=DurableQueue, **options):
    return lambda storage, clock: kind(storage, tasks=tasks, clock=clock, **options)


@task
def nothing() -> None:
    pass


@pytest.mark.parametrize("kind", [DurableQueue, BlockingQueue])
def test_it_finds_a_handler_that_is_not_safe_to_repeat(kind, caplog):
    """S24.4: a crash before the outcome is stored charges twice. Every run is yielded, and none logs a fault."""
    charges, found = [], {}
    charge = task(lambda: charges.append(1), type="charge")
    crashes = each_crash(maker(charge, kind=kind), charge.bind())
    for record in crashes:
        assert record.status is TaskStatus.COMPLETED
        found[crashes.point] = len(charges)
        charges.clear()

    assert found == {"before write 1": 1, "after write 1": 1, "before write 2": 2, "after write 2": 1}
    assert (charges, caplog.messages) == ([], [])


async def test_a_marked_effect_is_safe_to_repeat():
    """S24.4: the storage serves `MemoryEffects`, and the task may be of a class."""
    charges = []

    def make_queue(storage, clock):
        async def charge(_, context):
            charges.append(MemoryEffects(storage).done(context))

        queue = DurableQueue(storage, clock=clock, retention=0, standby=True)
        queue.register(Work, charge, rerun_interrupted=True)
        return queue

    async for record in each_crash(make_queue, Work()):
        assert (record.status, len(charges)) == (TaskStatus.COMPLETED, 1)
        charges.clear()


@pytest.mark.slow
async def test_a_workflow_runs_in_the_same_order_every_time_and_leaves_nothing():
    """S24.4, S24.5: with threads, slots, steps, retries with jitter, a rate limit and a postponement."""
    calls, threads, tasks = [], set(threading.enumerate()), asyncio.all_tasks()

    @task(retries=1, rate_limit=RateLimit(3, per=HOUR))
    def part(n: int) -> int:
        context = TaskContext.current()
        context.call(context.step("note", calls.append, (n, context.now())))
        if context.attempt == 1:
            raise OSError
        calls.append(n)
        return n

    @task
    async def whole() -> list[int]:
        context = TaskContext.current()
        if context.now().hour == 0:
            context.postpone(delay=HOUR)
            return []
        return [part.bind(n).output for n in range(2)]

    async def trace(kind):
        runs = []
        async for record in each_crash(maker(part, whole, kind=kind, max_concurrent_tasks=4), whole.bind()):
            assert record.result == [0, 1]
            assert set(threading.enumerate()) <= threads
            assert asyncio.all_tasks() == tasks
            runs.append((record.updated_at, calls.copy()))
            calls.clear()
        return runs

    first = await trace(DurableQueue)
    assert len(first) > 20
    assert await trace(BlockingQueue) == first


def test_an_interrupted_thread_ends_before_the_next_queue_is_made():
    """S24.5: it is asked to stop and waited for, so that its effects belong to its own run."""
    running, overlaps = [], []

    @task
    def linger() -> None:
        context = TaskContext.current()
        running.append(threading.current_thread())
        try:
            context.call(context.step("one", int))
        except CancelledError:
            until(lambda: context.cancellation_requested)
            # Time for a successor that does not wait.
            time.sleep(0.02)

    def make_queue(storage, clock):
        overlaps.extend(thread for thread in running if thread.is_alive())
        return DurableQueue(storage, tasks=[linger], clock=clock)

    assert len(list(each_crash(make_queue, linger.bind()))) == 6
    assert overlaps == []


def test_a_handler_can_use_its_blocking_queue():
    """S24.4: its own writes are points too."""
    queues = []

    @task
    def add() -> None:
        queues[-1].enqueue(nothing.bind(), key="once")

    def make_queue(storage, clock):
        queues.append(BlockingQueue(storage, tasks=[add, nothing], clock=clock))
        return queues[-1]

    assert [record.status for record in each_crash(make_queue, add.bind())] == [TaskStatus.COMPLETED] * 8
    assert all(queue.is_closed for queue in queues)


@pytest.mark.parametrize(
    ("handler", "options", "message"),
    [
        (lambda: TaskContext.current().hand_off(), {}, "cannot end.*handed off"),
        (lambda: TaskContext.current().postpone(delay=HOUR), {}, "not ended after 20 writes"),
        (lambda: None, {"requires": ["manual"]}, "cannot end.*manual"),
        (lambda: None, {"requires": ["polling"]}, "cannot end.*polling"),
        (lambda: None, {"version": 2}, "cannot end.*parked"),
    ],
    ids=["handed off", "postponed", "closed gate", "polled gate", "parked"],
)
async def test_a_task_that_cannot_end_is_an_error(handler, options, message, monkeypatch):
    """S24.6: it says why, and ends the iteration."""
    monkeypatch.setattr(_trial, "MAX_WRITES", 20)
    function, tasks = task(handler, type="stuck"), asyncio.all_tasks()
    made = []

    def make_queue(storage, clock):
        queue = DurableQueue(storage, clock=clock)
        queue.add_gate("manual", ManualGate(is_open=False))
        queue.add_gate("polling", PollingGate(bool))
        # The second program is older than the first.
        queue.register(function, **({} if made and "version" in options else options))
        made.append(queue)
        return queue

    crashes = each_crash(make_queue, function.bind())
    with pytest.raises(QueueStateError, match=message):
        await anext(crashes)
    assert [record async for record in crashes] == []
    assert asyncio.all_tasks() == tasks


def started(storage, clock):
    queue = BlockingQueue(storage, clock=clock)
    queue.start()
    return queue


@pytest.mark.parametrize(
    ("make_queue", "error", "message"),
    [
        (lambda *_: None, TypeError, "must return a DurableQueue or a BlockingQueue"),
        (asyncio.sleep, TypeError, "must be a plain function"),
        (lambda storage, _: DurableQueue(storage), ValueError, "pass on the storage and the clock"),
        (
            lambda _, clock: BlockingQueue(MemoryQueueStorage(), clock=clock),
            ValueError,
            "pass on the storage",
        ),
        (started, ValueError, "must not start the queue"),
    ],
)
def test_a_wrong_queue_is_refused(make_queue, error, message):
    """S24.6: before anything is enqueued."""
    with pytest.raises(error, match=message):
        list(each_crash(make_queue, nothing.bind()))


async def test_a_coroutine_must_iterate_with_async_for():
    """S24.4: a plain loop would block the event loop."""
    with pytest.raises(QueueStateError, match="async for"):
        list(each_crash(maker(nothing), nothing.bind()))
