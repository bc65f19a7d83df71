"""The rule for a failed joint write (S10.5).

The queue checks what is stored, then writes the parts one by one. A part that fails alone is retried after the delay,
or raises to its caller.
"""

import asyncio

import pytest

from durable_queue import (
    Capability,
    DependencyFailurePolicy,
    HandOffError,
    ManualGate,
    QueueStorageFailure,
    RetryPolicy,
    StorageError,
    TaskCancelled,
    TaskCompleted,
    TaskEnqueued,
    TaskStarted,
    TaskStatus,
)
from durable_queue.testing import collect_events, run_until_idle
from tests.core.engine.common import HOUR, SECOND, status_of
from tests.core.engine.fault_support import (
    REFUSING,
    DefaultHead,
    OneHead,
    RefusingMemory,
    ends_of,
    starts_of,
    time_goes_on,
)
from tests.core.engine.handlers import Counting, hand_off
from tests.helpers.support import Other, Work

kinds = pytest.mark.parametrize("storage", REFUSING, indirect=True)


@pytest.fixture(params=[RefusingMemory])
def storage(request):
    return request.param()


@pytest.fixture
def counting():
    return Counting()


async def skip(events, count):
    for _ in range(count):
        await anext(events)


@kinds
@pytest.mark.parametrize("slots", [1, 2, 3])
async def test_an_outcome_that_is_refused_holds_only_its_own_slot(
    make_queue, clock, slots, storage, handler, counting
):
    """S10.5: the others are written, claimed and enqueued; the refused one is kept, and its handler not run again."""
    queue = make_queue(max_concurrent_tasks=slots, other=handler, work=counting)
    refused = await queue.enqueue(Other(), priority=1)
    dependent = await queue.enqueue(Work(50), depends_on=[refused])
    storage.refuses = ends_of(refused)
    others = [await queue.enqueue(Work(n)) for n in range(5)]
    async with time_goes_on(queue, clock) as failures:
        await queue.start()
        await handler.began.wait()
        handler.released.set()
        with queue.subscribe(QueueStorageFailure) as coming:
            await skip(coming, 12)
        later = await queue.enqueue(Work(6))
        cancelled = await queue.enqueue(Work(7), delay=HOUR)
        await queue.cancel(cancelled)
        if slots > 1:
            for task_id in (*others, later):
                assert (await queue.wait(task_id)).status is TaskStatus.COMPLETED
        assert await status_of(queue, refused) is TaskStatus.RUNNING
        assert 50 not in counting.starts or Capability.ATOMIC not in storage.capabilities
        if slots == 1:
            assert [n for n in counting.starts if n != 50] == []
        storage.refuses = None
        assert (await queue.wait(refused)).result == "done"
        assert (await queue.wait(dependent)).status is TaskStatus.COMPLETED
        for task_id in (*others, later):
            assert (await queue.wait(task_id)).status is TaskStatus.COMPLETED
        await run_until_idle(queue)
    assert handler.starts == 1
    assert sorted(counting.starts) == [0, 1, 2, 3, 4, 6, 50]
    counts = [failure.consecutive for failure in failures]
    assert counts == list(range(1, len(counts) + 1))


@kinds
async def test_several_that_end_together_are_written_task_by_task(make_queue, clock, storage, handler):
    """S10.5: after a failed joint write the outcomes are written one by one, and only the refused one waits."""
    queue = make_queue(max_concurrent_tasks=4, work=handler)
    ids = [await queue.enqueue(Work(n)) for n in range(4)]
    more = [await queue.enqueue(Work(n)) for n in range(4, 8)]
    storage.refuses = ends_of(ids[1])
    async with time_goes_on(queue, clock):
        with queue.subscribe(TaskStarted) as starts:
            await queue.start()
            await skip(starts, 4)
        handler.released.set()
        for task_id in (ids[0], ids[2], ids[3], *more):
            assert (await queue.wait(task_id)).status is TaskStatus.COMPLETED
        assert await status_of(queue, ids[1]) is TaskStatus.RUNNING
        storage.refuses = None
        assert (await queue.wait(ids[1])).attempts == 1
    assert handler.starts == 8


@kinds
async def test_a_claim_that_is_refused_holds_only_its_own_slot(make_queue, clock, storage, counting):
    """S10.5: tasks behind the one whose claim is refused start, in order, and it starts once it can be written."""
    queue = make_queue(max_concurrent_tasks=2, work=counting)
    refused = await queue.enqueue(Work(9), priority=9)
    others = [await queue.enqueue(Work(n), priority=-n) for n in range(5)]
    storage.refuses = starts_of(refused)
    async with time_goes_on(queue, clock):
        await queue.start()
        for task_id in others:
            assert (await queue.wait(task_id)).status is TaskStatus.COMPLETED
        assert counting.starts == [0, 1, 2, 3, 4]
        assert await status_of(queue, refused) is TaskStatus.PENDING
        storage.refuses = None
        assert (await queue.wait(refused)).attempts == 1
    assert counting.starts == [0, 1, 2, 3, 4, 9]


@kinds
@pytest.mark.parametrize("end", ["cancel", "expire", "pause", "gate"])
async def test_a_refused_claim_is_decided_again(make_queue, clock, end, storage, counting):
    """S10.5: a task that was cancelled, has expired or is blocked while its claim awaits a retry does not start."""
    gate = ManualGate()
    queue = make_queue(max_concurrent_tasks=2)
    queue.add_gate("gate", gate)
    queue.register(Work, counting, requires=["gate"])
    refused = await queue.enqueue(Work(9), expires_in=HOUR)
    storage.refuses = starts_of(refused)
    async with time_goes_on(queue, clock):
        await queue.start()
        assert (await queue.wait(await queue.enqueue(Work(1)))).status is TaskStatus.COMPLETED
    for _ in range(2):
        # A list comes between two steps: the try that may have been under way is over, and no time passes.
        await queue.get_tasks()
    if end == "cancel":
        await queue.cancel(refused)
    elif end == "pause":
        await queue.pause()
    elif end == "gate":
        gate.close()
    else:
        clock.advance(HOUR)
    storage.refuses = None
    clock.advance(SECOND)
    if end in ("pause", "gate"):
        for _ in range(2):
            await queue.get_tasks()
        assert await status_of(queue, refused) is TaskStatus.PENDING
        await queue.resume()
        gate.open()
        assert (await queue.wait(refused)).status is TaskStatus.COMPLETED
    else:
        assert (await queue.wait(refused)).status is TaskStatus.CANCELLED
    await run_until_idle(queue)
    assert counting.starts == ([1, 9] if end in ("pause", "gate") else [1])


async def test_a_dependent_does_not_start_before_the_outcome_is_stored(
    make_queue, clock, storage, handler, counting
):
    """S3.6, S4.2: a claim that rests on an outcome is not written when the outcome is refused."""
    queue = make_queue(max_concurrent_tasks=2, other=handler, work=counting)
    parent = await queue.enqueue(Other())
    child = await queue.enqueue(Work(1), depends_on=[parent])
    storage.refuses = ends_of(parent)
    await queue.start()
    await handler.began.wait()
    with queue.subscribe(QueueStorageFailure) as failures:
        handler.released.set()
        for _ in range(8):
            await anext(failures)
            clock.advance(SECOND)
    assert await status_of(queue, child) is TaskStatus.WAITING
    assert counting.starts == []
    async with time_goes_on(queue, clock):
        storage.refuses = None
        clock.advance(SECOND)
        assert (await queue.wait(child)).status is TaskStatus.COMPLETED


async def test_a_permanent_refusal_does_not_flood_the_log(make_queue, clock, caplog, storage, handler):
    """S10.2: one record that is refused, with others succeeding in between, leaves a few lines, and one at the end."""
    caplog.set_level("DEBUG", "durable_queue")
    queue = make_queue(max_concurrent_tasks=2, other=handler, work=Counting())
    refused = await queue.enqueue(Other())
    storage.refuses = ends_of(refused)
    await queue.start()
    await handler.began.wait()
    with queue.subscribe(QueueStorageFailure) as failures:
        handler.released.set()
        for n in range(200):
            await anext(failures)
            clock.advance(SECOND)
            if n > 5:
                await queue.wait(await queue.enqueue(Work(n)))
    assert len(caplog.records) < 12
    assert "works again" not in caplog.text
    storage.refuses = None
    clock.advance(SECOND)
    assert (await queue.wait(refused)).status is TaskStatus.COMPLETED
    assert "works again" in caplog.records[-1].getMessage()


@kinds
async def test_a_hand_off_that_is_refused_takes_a_report_that_comes_meanwhile(make_queue, clock, storage):
    """S9.5, S10.5: a report about a hand-off that could not be written yet is early, and kept."""
    queue = make_queue(max_concurrent_tasks=2)

    queue.register(Other, hand_off)
    task_id = await queue.enqueue(Other())
    storage.refuses = lambda task: task.id == task_id and task.hand_off_reference is not None
    async with time_goes_on(queue, clock):
        with queue.subscribe(QueueStorageFailure) as failures:
            await queue.start()
            await skip(failures, 2)
            during = asyncio.create_task(queue.complete_hand_off(task_id, reference="r1", result=5))
            await skip(failures, 6)
            with pytest.raises(HandOffError, match="another reference"):
                await queue.complete_hand_off(task_id, reference="other")
        assert not during.done()
        storage.refuses = None
        assert await during is True
        assert (await queue.get_task(task_id)).result == 5
        assert await queue.complete_hand_off(task_id, reference="r1") is False


@pytest.mark.parametrize("kind", [OneHead, DefaultHead])
@pytest.mark.parametrize("expires", [False, True])
async def test_an_atomic_storage_of_one_head_at_a_time_keeps_the_order(
    make_queue, clock, kind, expires, handler, counting
):
    """S3.6: what a step makes ready does not overtake better tasks that the storage has not returned yet."""
    queue = make_queue(storage=kind(), max_concurrent_tasks=3, work=counting, other=handler)
    parents = [await queue.enqueue(Other(n), priority=20) for n in range(3)]
    with queue.subscribe(TaskStarted) as starts:
        await queue.start()
        await skip(starts, len(parents))
    await queue.enqueue(Work(5), depends_on=parents[:1], priority=5)
    await queue.enqueue(Work(1), depends_on=parents[1:2], priority=1)
    for n in (2, 8, 3, 7, 4, 6):
        await queue.enqueue(Work(n), priority=n)
    for n in (10, 11):
        await queue.enqueue(Work(n), priority=n, expires_in=SECOND)
    if expires:
        clock.advance(SECOND)
    handler.released.set()
    await run_until_idle(queue)
    assert counting.starts == [*([] if expires else [11, 10]), 8, 7, 6, 5, 4, 3, 2, 1]


@pytest.mark.parametrize("after_commit", [False, True])
async def test_calls_of_one_write_have_each_their_own_answer(make_queue, after_commit, flaky):
    """S10.5: a failed joint write counts as done if it is stored; otherwise each call is written alone."""
    queue = make_queue(storage=flaky, work=Counting())
    first = await queue.enqueue(Work(0), delay=HOUR)
    flaky.fail("apply", after_commit=after_commit)
    with collect_events(queue) as events:
        answers = await asyncio.gather(
            queue.enqueue(Work(1), deduplication_key="k"),
            queue.cancel(first),
            queue.enqueue(Work(2), deduplication_key="k"),
            queue.enqueue(Work(3), depends_on=[first], on_dependency_failure=DependencyFailurePolicy.RUN),
        )
        assert answers[0] == answers[2]
        assert [(type(event), event.task_id) for event in events] == [
            (TaskEnqueued, answers[0]),
            (TaskCancelled, first),
            (TaskEnqueued, answers[3]),
        ]
    assert flaky.calls["apply"] == (2 if after_commit else 5)
    assert [task.status for task in await queue.get_tasks()] == [
        TaskStatus.CANCELLED,
        TaskStatus.PENDING,
        TaskStatus.PENDING,
    ]


async def test_one_call_that_is_refused_does_not_fail_the_others(make_queue, storage):
    """S10.5: only the call that is refused alone raises; one that it had deduplicated stores its own task."""
    queue = make_queue(work=Counting())
    storage.refuses = lambda task: task.payload["n"] == 1
    answers = await asyncio.gather(
        queue.enqueue(Work(0)),
        queue.enqueue(Work(1), deduplication_key="k"),
        queue.enqueue(Work(2), deduplication_key="k"),
        queue.enqueue(Work(3)),
        return_exceptions=True,
    )
    assert isinstance(answers[1], StorageError)
    assert [task.id for task in await queue.get_tasks()] == [answers[0], answers[2], answers[3]]


@pytest.mark.parametrize("after_commit", [False, True])
async def test_a_call_may_delete_what_the_worker_ends_in_the_same_step(
    make_queue, clock, after_commit, flaky, handler
):
    """S10.5: an outcome and the deletion of its task both take effect when their joint write raises."""
    queue = make_queue(storage=flaky, work=handler)
    task_id = await queue.enqueue(Work(1))
    await queue.start()
    await handler.began.wait()
    await queue.get_tasks()
    flaky.fail("apply", after_commit=after_commit)
    async with time_goes_on(queue, clock):
        with collect_events(queue, TaskCompleted) as events:
            handler.released.set()
            await asyncio.sleep(0)
            await queue.delete(task_id)
            assert len(events) == 1
        assert await queue.get_task(task_id) is None
        await queue.wait(await queue.enqueue(Work(2)))


async def test_a_failed_outcome_that_is_refused_keeps_its_retry(make_queue, clock, storage):
    """S10.1: the retry is due from when the attempt ended, and the attempts count the handler's starts."""
    counting = Counting({1: 1})
    queue = make_queue()
    queue.register(Work, counting, retry_policy=RetryPolicy.fixed(max_attempts=2, delay=HOUR))
    task_id = await queue.enqueue(Work(1))
    storage.refuses = lambda task: task.status is TaskStatus.RETRY_SCHEDULED
    began = clock.now()
    async with time_goes_on(queue, clock):
        with queue.subscribe(QueueStorageFailure) as failures:
            await queue.start()
            await skip(failures, 10)
        storage.refuses = None
        await run_until_idle(queue)
    task = await queue.get_task(task_id)
    assert (task.status, task.attempts, task.next_attempt_at) == (TaskStatus.RETRY_SCHEDULED, 1, began + HOUR)
