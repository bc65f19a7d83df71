"""Time-outs and forced cancellation of running handlers (S5.7, S6.9, S5.11)."""

import asyncio
from datetime import timedelta
from unittest.mock import Mock

import pytest

from durable_queue import TaskCancelledError, TaskRetryScheduled, TaskStarted, TaskStatus, TaskTimeoutError
from durable_queue._core.engine.handlers.context import backend_of
from durable_queue.testing import collect_events
from tests.core.engine.common import DAY, NOW, SECOND, TICK, assert_task, memory_only, settle, started, tries
from tests.core.engine.handlers import Handler, Threaded
from tests.helpers.support import Work
from tests.helpers.waiting import eventually

LIMIT = 10 * SECOND


@pytest.mark.parametrize(("error", "trace"), [(None, "in __call__"), (OSError("late"), "OSError: late")])
async def test_a_coroutine_is_cancelled_when_its_time_is_over(queue, clock, error, trace):
    """S5.7, S5.5: not before; the error names the limit even if the clean-up raises, the traceback the place."""
    handler = Handler(ends=error)
    task_id = await started(queue, handler, timeout=LIMIT)
    clock.set(clock.now() + DAY)  # S12.4: an attempt is measured on the monotonic clock.
    clock.advance(LIMIT - TICK)
    await settle()
    assert not handler.cancelled.is_set()
    clock.advance(TICK)
    record = await queue.wait(task_id)
    assert_task(record, "failed", attempts=1, error_type="TaskTimeoutError")
    assert "0:00:10" in record.last_failure.error
    assert trace in record.last_failure.stack_trace
    assert handler.contexts[0].cancellation_requested
    assert not record.cancel_requested


@memory_only
async def test_a_timeout_is_retried_like_any_error(queue, clock, handler):
    """S5.7: retry_if sees a TaskTimeoutError, and the next attempt has its whole time and no request to stop."""
    retry_if = Mock(return_value=True)
    task_id = await started(queue, handler, timeout=LIMIT, retry_policy=tries(2), retry_if=retry_if)
    handler.began.clear()
    clock.advance(LIMIT)
    await handler.began.wait()
    assert [type(call.args[0]) for call in retry_if.call_args_list] == [TaskTimeoutError]
    clock.advance(LIMIT - SECOND)
    await settle()
    assert not handler.contexts[1].cancellation_requested
    handler.released.set()
    assert_task(await queue.wait(task_id), "completed", attempts=2)


@pytest.mark.parametrize("cause", ["timeout", "force"])
async def test_a_handler_that_swallows_its_cancellation_keeps_its_slot(queue, clock, cause):
    """S5.11, S5.10: nothing else starts in its slot until it ends, and its return does not complete the task."""
    handler = Handler(swallows=1 if cause == "timeout" else 2)
    task_id = await started(queue, handler, timeout=LIMIT)
    second = await queue.enqueue(Work(2))
    for _ in range(2):
        if cause == "timeout":
            clock.advance(LIMIT)
        else:
            await queue.cancel(task_id, force=True)
        await handler.cancelled.wait()
        await settle()
    assert handler.starts == 1
    assert_task(await queue.get_task(second), "pending")

    handler.released.set()
    assert_task(await queue.wait(task_id), "failed" if cause == "timeout" else "cancelled", result=None)
    assert_task(await queue.wait(second), "completed")


async def test_a_handler_that_ends_in_time_leaves_no_timer(queue, clock):
    """S5.7: the time-out of an attempt that has ended does not reach the next one."""
    first, second = Handler(), Handler()
    handlers = [first, second]

    async def work(task, context):
        return await handlers[task.n](task, context)

    queue.register(Work, work, timeout=LIMIT)
    ids = await queue.enqueue_all([Work(0), Work(1)])
    await queue.start()
    await first.began.wait()
    clock.advance(LIMIT - SECOND)
    first.released.set()
    await second.began.wait()
    clock.advance(LIMIT - SECOND)
    await settle()
    assert not second.cancelled.is_set()
    second.released.set()

    assert [(await queue.wait(task_id)).status for task_id in ids] == [TaskStatus.COMPLETED] * 2
    await queue.drain()
    # A storage that is asked about other processes has a timer for that, twice a second.
    assert (clock.next_timer_at() or clock.now()) < clock.now() + SECOND


async def timed_out_thread(queue, clock, handler, **options):
    """Run a plain function past its time, let it go, and return the record."""
    task_id = await started(queue, handler, timeout=LIMIT, **options)
    clock.advance(LIMIT)
    await eventually(lambda: backend_of(handler.contexts[0]).is_cancel_requested)
    await settle()
    assert len(handler.contexts) == 1
    assert_task(await queue.get_task(task_id), "running")
    handler.released.set()
    return await queue.wait(task_id)


@memory_only
async def test_a_thread_past_its_time_completes_when_it_returns(queue, clock):
    """S5.7: a plain function that has not looked at the flag still completes the task."""
    record = await timed_out_thread(queue, clock, Threaded())
    assert_task(record, "completed", result="done", attempts=1)


@memory_only
@pytest.mark.parametrize("error", [OSError("x"), TaskCancelledError("saw the flag")])
async def test_a_thread_that_raises_past_its_time_has_timed_out(queue, clock, error):
    """S5.7: whatever it raises then is the time-out; the retry begins only after the thread has returned."""
    handler = Threaded(error)
    with collect_events(queue, TaskRetryScheduled) as events:
        policy = tries(2)
        record = await timed_out_thread(queue, clock, handler, retry_policy=policy)
    assert [event.failure.error_type for event in events] == ["TaskTimeoutError"]
    assert (record.attempts, len(handler.contexts)) == (2, 2)


@pytest.mark.parametrize("error", [None, OSError("while cleaning up")])
async def test_force_cancels_the_coroutine(queue, error):
    """S6.9: the task is cancelled and not retried, also when its clean-up raises."""
    task_id = await started(queue, Handler(ends=error), retry_policy=tries(3))
    await queue.cancel(task_id, force=True)
    assert_task(await queue.wait(task_id), "cancelled", attempts=1, cancel_requested=True)


@pytest.mark.parametrize("plain", [False, True])
async def test_force_before_the_first_line_of_the_handler(make_queue, flaky, plain):
    """S6.9: a task that is cancelled by force between its claim and its handler never calls it."""
    calls = []
    queue = make_queue(storage=flaky)

    async def work(task, context):
        calls.append(context.cancellation_requested)

    def threaded(task, context):
        calls.append(context.cancellation_requested)

    queue.register(Work, threaded if plain else work)
    task_id = await queue.enqueue(Work())
    claim = flaky.gate("apply", after_commit=True)
    await queue.start()
    await claim.reached()
    with collect_events(queue, TaskStarted) as events:
        cancelling = asyncio.create_task(queue.cancel(task_id, force=True))
        await asyncio.sleep(0)
        claim.release()
        record = await queue.wait(task_id)
        await cancelling
        assert [event.task_id for event in events] == [task_id]

    # A storage with a thread of its own lets the handler begin before the request is written.
    assert record.status in (TaskStatus.CANCELLED, TaskStatus.COMPLETED)
    assert record.cancel_requested or record.status is TaskStatus.COMPLETED
    if not calls:
        assert (record.status, record.attempts) == (TaskStatus.CANCELLED, 1)
    elif not plain:
        assert calls == [False]


@memory_only
async def test_a_timeout_is_a_duration_above_zero(queue):
    """S5.7: anything else is refused when the type is registered."""
    for bad, kind in (("5", TypeError), (NOW, ValueError), (timedelta(seconds=-1), ValueError)):
        with pytest.raises(kind, match="timeout"):
            queue.register(Work, Handler(), timeout=bad)
    queue.register(Work, Handler(), timeout=LIMIT)


async def test_a_free_slot_starts_no_retry_beside_an_overdue_attempt(make_queue, clock):
    """S3.2."""
    queue, handler = make_queue(max_concurrent_tasks=2), Handler(swallows=1)
    task_id = await started(queue, handler, timeout=LIMIT, retry_policy=tries(2))

    clock.advance(LIMIT)
    await handler.cancelled.wait()
    await settle()
    assert handler.starts == 1
    handler.released.set()

    assert_task(await queue.wait(task_id), "completed", attempts=2)
