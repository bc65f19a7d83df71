"""Reports of outside work that come before the handler has returned (S9.5)."""

import asyncio

import pytest

from durable_queue import (
    HandOffError,
    QueueStateError,
    QueueStorageFailure,
    TaskCompleted,
    TaskHandedOff,
    TaskStatus,
)
from durable_queue.testing import WRITES, collect_events
from tests.core.engine.common import (
    NOW,
    SECOND,
    begin_stop,
    early_report,
    kinds,
    memory_only,
    outcome,
    run_all,
    settle,
    started,
    tries,
)
from tests.core.engine.fault_support import time_goes_on
from tests.core.engine.handlers import Handler, HandsOff, HandsOffAndWaits
from tests.helpers.support import Other, Work

TWICE = tries(2, SECOND)


@pytest.fixture
def handler():
    return HandsOffAndWaits()


async def test_a_report_before_the_return_is_kept(make_queue, handler, script):
    """S9.5, S9.3: it waits and completes the task when the handler returns; any further report returns False."""
    queue = make_queue(other=script)
    task_id = await started(queue, handler)
    child = await queue.enqueue(Other(1), depends_on=[task_id])
    with collect_events(queue, TaskCompleted, TaskHandedOff) as events:
        report = await early_report(queue, task_id)
        assert await queue.fail_hand_off(task_id, "x", reference="ref") is False
        assert not report.done()
        assert (await queue.get_task(task_id)).status is TaskStatus.RUNNING
        handler.released.set()
        assert await report is True
        assert await queue.complete_hand_off(task_id, reference="ref", result=2) is False
        assert await queue.fail_hand_off(task_id, "x", reference="ref") is False
        task = await queue.get_task(task_id)
        assert (task.status, task.result, task.attempts) == (TaskStatus.COMPLETED, 5, 1)
        await queue.wait(child)
        ends = [event for event in events if event.task_id == task_id]
        assert kinds(ends) == [TaskCompleted]
    assert script.started == [1]


async def test_an_early_failure_is_retried(queue, clock, handler):
    """S9.5: an early failure follows the retry rules, and its repetition is told apart until the next attempt."""
    task_id = await started(queue, handler, retry_policy=TWICE)
    report = asyncio.create_task(queue.fail_hand_off(task_id, KeyError("k"), reference="ref"))
    await settle()
    handler.released.set()
    assert await report is True
    task = await queue.get_task(task_id)
    assert (task.status, task.last_failure.error_type) == (TaskStatus.RETRY_SCHEDULED, "KeyError")
    assert await queue.fail_hand_off(task_id, "again", reference="ref") is False
    clock.advance(SECOND)
    await queue.drain()
    task = await queue.get_task(task_id)
    assert (task.status, task.attempts, task.hand_off_reference) == (TaskStatus.RUNNING, 2, "ref")


async def test_a_report_that_waits_is_refused_when_the_handler_raises(queue, handler):
    """S9.1, S9.5: the hand-off is void, so the waiting report gets HandOffError, and the attempt has failed."""
    task_id = await started(queue, handler)
    report = await early_report(queue, task_id)
    handler.error = OSError("broken")
    handler.released.set()
    with pytest.raises(HandOffError, match="void"):
        await report
    task = await queue.get_task(task_id)
    assert (task.status, task.last_failure.error_type, task.result) == (TaskStatus.FAILED, "OSError", None)
    assert task.hand_off_reference is None
    with pytest.raises(HandOffError, match="not handed off"):
        await queue.complete_hand_off(task_id, reference="ref")


async def test_a_report_that_is_given_up_by_its_caller_still_counts(queue, handler):
    """S9.5: cancelling who waits does not take the report back."""
    task_id = await started(queue, handler)
    report = await early_report(queue, task_id)
    report.cancel()
    await settle()
    handler.released.set()
    assert (await queue.wait(task_id)).result == 5


async def test_an_early_report_that_does_not_fit_is_refused(make_queue, handler):
    """S9.3: before the hand-off, and with another reference, a report is refused at once."""
    plain = Handler()
    queue = make_queue(other=plain, max_concurrent_tasks=2)
    task_id = await started(queue, handler)
    other = await queue.enqueue(Other())
    await plain.began.wait()
    with pytest.raises(HandOffError, match="another reference"):
        await queue.complete_hand_off(task_id, reference="wrong")
    with pytest.raises(HandOffError, match=r"not handed off; .* call context\.hand_off before it starts"):
        await queue.complete_hand_off(other, reference="ref")
    plain.released.set()
    handler.released.set()
    await queue.drain()
    assert (await queue.get_task(task_id)).hand_off_reference == "ref"


@pytest.mark.parametrize("raises", [False, True])
async def test_a_report_from_inside_its_handler(make_queue, raises):
    """S9.5: it returns True at once, counts when the handler returns, and is nothing when the handler raises."""
    queue, answers = make_queue(), []

    async def own(task, context):
        context.hand_off("own")
        answers.append(await queue.complete_hand_off(context.task_id, reference="own", result=7))
        answers.append((await queue.get_task(context.task_id)).status)
        answers.append(await queue.complete_hand_off(context.task_id, reference="own", result=8))
        if raises:
            raise OSError

    task = await outcome(queue, own)
    assert answers == [True, TaskStatus.RUNNING, False]
    expected = (TaskStatus.FAILED, None) if raises else (TaskStatus.COMPLETED, 7)
    assert (task.status, task.result) == expected


@memory_only
async def test_a_report_from_a_thread_handler(make_queue):
    """S9.5: a plain function that reports about itself through context.call is not held up by that."""
    queue, answers = make_queue(), []

    def own(task, context):
        context.hand_off("own")
        answers.append(context.call(queue.complete_hand_off(context.task_id, reference="own", result=7)))

    assert (await outcome(queue, own)).result == 7
    assert answers == [True]


@pytest.mark.parametrize("reported_first", [False, True])
async def test_a_cancel_request_before_the_return_wins(queue, handler, reported_first):
    """S9.1: handed off with a cancel request pending is cancelled; the report that waited changed nothing."""
    task_id = await started(queue, handler)
    report = asyncio.create_task(asyncio.sleep(0))
    if reported_first:
        report = await early_report(queue, task_id)
    await queue.cancel(task_id, force=False)
    handler.released.set()
    task = await queue.wait(task_id)
    assert (task.status, task.result) == (TaskStatus.CANCELLED, None)
    assert await report is (False if reported_first else None)
    assert await queue.complete_hand_off(task_id, reference="ref", result=1) is False


@pytest.mark.parametrize("moment", ["unwritten", "writing", "read_fault", "write_fault"])
async def test_a_report_between_the_return_and_the_write(make_queue, flaky, clock, handler, moment):
    """S9.5: after the return, while the hand-off is not stored yet, whatever keeps it, a report is not lost."""
    queue = make_queue(storage=flaky, max_concurrent_tasks=2)
    queue.register(Other, lambda task, context: None)
    await queue.enqueue(Other(), delay=SECOND)
    task_id = await started(queue, handler)
    await queue.get_tasks()
    with queue.subscribe(QueueStorageFailure) as failures:
        if moment == "writing":
            gate = flaky.gate("apply")
            handler.released.set()
            await gate.reached()
        elif moment == "write_fault":
            flaky.fail("apply", times=7)
            handler.released.set()
            await anext(failures)
        elif moment == "read_fault":
            # A task to claim makes the step of the outcome read what is ready.
            flaky.fail("get_ready", times=2)
            clock.advance(SECOND)
            await anext(failures)
            handler.released.set()
            await settle()
        else:
            handler.released.set()
        report = await early_report(queue, task_id)
        flaky.clear()
        clock.advance(SECOND)
        async with time_goes_on(queue, clock):
            assert await report is True
    task = await queue.get_task(task_id)
    assert (task.status, task.result) == (TaskStatus.COMPLETED, 5)
    assert await queue.complete_hand_off(task_id, reference="ref", result=6) is False


async def test_a_stop_that_gives_an_early_report_up_says_so(make_queue, flaky, clock, handler):
    """S9.5, S7.12: a report is never acknowledged that could not be stored; the task is recovered at the next start."""
    queue = make_queue(storage=flaky)
    task_id = await started(queue, handler, retry_policy=TWICE)
    report = await early_report(queue, task_id)
    flaky.fail_until_cleared(WRITES)
    with queue.subscribe(QueueStorageFailure) as failures:
        handler.released.set()
        await anext(failures)
        stopping = await begin_stop(queue, NOW)
        await settle()
        clock.advance(SECOND)
        await settle()
        clock.advance(SECOND)
        assert await stopping == [task_id]
    with pytest.raises(QueueStateError, match="stopped before"):
        await report
    flaky.clear()
    await queue.start(paused=True)
    task = await queue.get_task(task_id)
    assert (task.status, task.interruptions) == (TaskStatus.RETRY_SCHEDULED, 1)


async def test_a_grace_that_puts_the_task_back_refuses_the_report(queue, clock, handler):
    """S9.5, S7.11: a handler that stop has interrupted did not return; its hand-off and the report are void."""
    task_id = await started(queue, handler)
    report = await early_report(queue, task_id)
    stopping = await begin_stop(queue, NOW)
    clock.advance(NOW)
    assert await stopping == [task_id]
    with pytest.raises(HandOffError, match="void"):
        await report
    assert (await queue.get_task(task_id)).status is TaskStatus.PENDING


async def test_two_tasks_under_one_reference_are_told_apart_by_id(make_queue):
    """S9.3: a reference belongs to its task."""
    queue = make_queue(max_concurrent_tasks=2, work=HandsOff("same"))
    first, second = await queue.enqueue_all([Work(1), Work(2)])
    await run_all(queue)
    assert await queue.complete_hand_off(first, reference="same", result=1) is True
    assert (await queue.get_task(second)).status is TaskStatus.RUNNING
    assert await queue.complete_hand_off(second, reference="same", result=2) is True
