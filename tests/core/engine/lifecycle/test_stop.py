"""The end of a run: stop and its grace (S7.5, S7.11), and a teardown that cancels the loop's tasks (S5.12)."""

import asyncio

import pytest

from durable_queue import QueueInUseError, QueueStateError, RunState, TaskCompleted, TaskStarted, TaskStatus
from durable_queue.testing import collect_events
from tests.core.engine.common import (
    DAY,
    GRACE,
    HOUR,
    NOW,
    SECOND,
    TICK,
    assert_task,
    begin_stop,
    kinds,
    memory_only,
    run_all,
    settle,
    started,
    statuses,
    submit,
    tries,
)
from tests.core.engine.handlers import Handler, Threaded, hand_off, succeed
from tests.helpers.support import Work


async def test_stop_waits_for_running_handlers_and_starts_nothing_more(queue, handler):
    """S7.5: stop returns once the running handlers have ended; what is pending stays pending."""
    first = await started(queue, handler)
    second = await queue.enqueue(Work(2))
    stopping = await begin_stop(queue)
    third = await queue.enqueue(Work(3))
    assert not stopping.done()
    handler.released.set()
    assert await stopping == []
    assert queue.run_state is RunState.IDLE
    assert handler.starts == 1
    assert await statuses(queue, [first, second, third]) == ["completed", "pending", "pending"]


async def test_stop_is_idempotent_and_a_stopped_queue_starts_again(queue):
    """S7.5: stop before start, twice, while paused and after close answers with nothing interrupted."""
    assert await queue.stop() == []
    queue.register(Work, succeed)
    for _ in range(3):
        task_id = await queue.enqueue(Work())
        await queue.start()
        assert_task(await queue.wait(task_id), "completed")
        assert await queue.stop() == []
    assert await queue.stop(grace=SECOND) == []
    await queue.start(paused=True)
    assert await queue.stop() == []
    await queue.close()
    await queue.close()
    assert await queue.stop() == []
    assert queue.run_state is RunState.IDLE


async def test_a_grace_cancels_and_puts_back_without_counting(queue, clock, handler):
    """S7.11: when the grace is over the handler is cancelled and its task is ready again, its attempt uncounted."""
    queue.register(Work, handler)
    task_id = await queue.enqueue(Work(1), expires_in=HOUR)
    await queue.start()
    await handler.began.wait()

    stopping = await begin_stop(queue, GRACE)
    clock.set(clock.now() + DAY)  # S12.4: a grace is measured on the monotonic clock.
    clock.advance(GRACE - TICK)
    await settle()
    assert not handler.contexts[0].cancellation_requested
    clock.advance(TICK)

    assert await stopping == [task_id]
    assert handler.contexts[0].cancellation_requested
    record = await queue.get_task(task_id)
    assert_task(record, "pending", attempts=0, interruptions=0)
    assert (record.last_failure, record.next_attempt_at, record.expires_at) == (None, None, None)
    assert not record.cancel_requested

    handler.released.set()
    await queue.start()
    assert_task(await queue.wait(task_id), "completed", attempts=1)


async def test_a_handler_that_swallows_its_cancellation_and_returns_is_put_back(queue, clock):
    """S7.11, S5.10."""
    handler = Handler(swallows=1)
    task_id = await started(queue, handler)
    stopping = await begin_stop(queue, GRACE)
    clock.advance(GRACE)
    await handler.cancelled.wait()
    handler.released.set()

    assert await stopping == [task_id]
    assert_task(await queue.get_task(task_id), "pending", result=None, attempts=0)


@pytest.mark.parametrize("plain", [False, True])
async def test_whatever_is_raised_after_the_grace_puts_back(queue, clock, plain):
    """S7.11: an error of a coroutine's clean-up, or of a thread that saw the request, is no failed attempt."""
    handler = Threaded(OSError()) if plain else Handler(ends=OSError())
    task_id = await started(queue, handler)
    stopping = await begin_stop(queue, GRACE)
    clock.advance(GRACE)
    if plain:
        await handler.contexts[0].wait_cancelled()
        handler.released.set()
    assert await stopping == [task_id]
    assert_task(await queue.get_task(task_id), "pending", attempts=0, last_failure=None)


async def test_a_stop_within_a_retry_gives_back_that_attempt_only(queue, handler):
    """S7.5: the attempts that have failed before stay counted."""

    async def fail_once(task, context):
        if context.attempt == 1:
            raise OSError("first")
        await handler(task, context)

    task_id = await submit(queue, fail_once, retry_policy=tries(2))
    await handler.began.wait()
    assert await queue.stop(grace=NOW) == [task_id]
    assert_task(await queue.get_task(task_id), "pending", attempts=1, error="first")


async def test_a_stop_puts_back_what_has_ignored_its_timeout(queue, clock):
    """S7.11: the handler is cancelled again at once, and the attempt does not count."""
    handler = Handler(swallows=1)
    task_id = await started(queue, handler, timeout=SECOND)
    clock.advance(SECOND)
    await handler.cancelled.wait()
    handler.cancelled.clear()
    stopping = await begin_stop(queue, NOW)
    await settle()
    is_cancelled_again = handler.cancelled.is_set()
    if not is_cancelled_again:
        clock.advance(SECOND)

    assert (await stopping, is_cancelled_again) == ([task_id], True)
    record = await queue.get_task(task_id)
    assert (record.status, record.attempts) == (TaskStatus.PENDING, 0)


@pytest.mark.parametrize("ends_in_time", [True, False])
async def test_a_stop_leaves_a_clean_up_its_last_second(queue, clock, ends_in_time):
    """S7.11: a handler that still handles an earlier cancellation gets the next one only after that second."""
    began, may_end, cleaned = asyncio.Event(), asyncio.Event(), []

    async def work(task, context):
        try:
            began.set()
            await asyncio.Event().wait()
        finally:
            cleaned.append(await may_end.wait())

    queue.register(Work, work, timeout=SECOND)
    task_id = await queue.enqueue(Work())
    await queue.start()
    await began.wait()
    clock.advance(SECOND)
    await settle()
    stopping = await begin_stop(queue, NOW)
    await settle()
    may_end.set() if ends_in_time else clock.advance(SECOND)

    assert (await stopping, bool(cleaned)) == ([task_id], ends_in_time)
    assert (await queue.get_task(task_id)).status is TaskStatus.PENDING


async def test_a_requested_cancellation_wins_over_putting_back(queue, handler):
    """S7.11: a task whose cancellation was requested is cancelled instead of put back, with its dependents."""
    task_id = await started(queue, handler)
    dependent = await queue.enqueue(Work(2), depends_on=[task_id])
    await queue.cancel(task_id, force=False)
    assert await queue.stop(grace=NOW) == [task_id]
    assert await statuses(queue, [task_id, dependent]) == ["cancelled", "cancelled"]


async def start_when_free(queue, refusal, **options):
    """Start a queue as soon as an abandoned handler has ended, which no event announces."""
    while queue.run_state is RunState.IDLE:
        try:
            await queue.start(**options)
        except refusal:
            await asyncio.sleep(0)


async def abandon(queue, clock, handler, grace=NOW):
    """Stop a queue whose handler ignores cancellation; return the interrupted ids."""
    stopping = await begin_stop(queue, grace)
    clock.advance(grace)
    await handler.cancelled.wait()
    assert not stopping.done()
    clock.advance(SECOND)
    return await stopping


async def test_a_handler_that_ignores_cancellation_cannot_hold_stop(queue, make_queue, clock):
    """S7.12: it is named and left running; its late outcome is dropped, start raises until it has ended."""
    handler = Handler(swallows=9)
    task_id = await started(queue, handler, retry_policy=tries(2, SECOND))
    other = make_queue()
    assert await abandon(queue, clock, handler, GRACE) == [task_id]
    assert_task(await queue.get_task(task_id), "running")
    with pytest.raises(QueueStateError, match=task_id):
        await queue.start()
    with pytest.raises(QueueInUseError):
        await other.start()

    with collect_events(queue) as events:
        handler.released.set()
        await start_when_free(queue, QueueStateError, paused=True)
        assert TaskCompleted not in kinds(events)
    record = await queue.get_task(task_id)
    assert_task(record, "retryScheduled", attempts=1, interruptions=0, error_type="TaskInterruptedError")
    assert record.last_failure.error == "attempt 1 was interrupted: it did not end when its queue was stopped"
    assert record.result is None

    clock.advance(SECOND)
    await queue.resume()
    assert (await queue.wait(task_id)).attempts == 2


async def test_the_claim_ends_with_the_handler_that_ignored_stop(queue, make_queue, clock):
    """S7.12: another queue takes the storage over as soon as the stubborn handler has ended, also after close."""
    handler, other = Handler(swallows=9), make_queue()
    task_id = await started(queue, handler)
    assert await abandon(queue, clock, handler) == [task_id]
    await queue.close()
    handler.released.set()
    await start_when_free(other, QueueInUseError)
    assert_task(await other.get_task(task_id), "failed", error_type="TaskInterruptedError")


async def test_a_start_at_the_moment_the_stubborn_handler_ends_keeps_the_claim(make_queue, clock):
    """S7.9: giving the claim up late does not take it from a start that has followed at once."""
    for turns in range(8):
        queue, handler, other = make_queue(), Handler(swallows=9), make_queue()
        await started(queue, handler)
        await abandon(queue, clock, handler)

        handler.released.set()
        for _ in range(turns):
            await asyncio.sleep(0)
        await start_when_free(queue, QueueStateError, paused=True)
        for _ in range(8):
            await queue.counts()
            with pytest.raises(QueueInUseError):
                await other.start()
        await queue.stop()


async def test_a_thread_that_ignores_the_flag_cannot_hold_stop(queue, clock):
    """S7.12: a plain function that goes on is named and left running; what it returns late is dropped."""
    handler = Threaded()
    task_id = await started(queue, handler)
    stopping = await begin_stop(queue, GRACE)
    clock.advance(GRACE)
    await handler.contexts[0].wait_cancelled()
    clock.advance(SECOND)
    assert await stopping == [task_id]
    with pytest.raises(QueueStateError, match=task_id):
        await queue.start()
    handler.released.set()
    await start_when_free(queue, QueueStateError)
    assert_task(await queue.get_task(task_id), "failed", result=None, error_type="TaskInterruptedError")


@memory_only
async def test_a_second_stop_joins_and_may_shorten_the_grace(queue, clock, handler):
    """S7.5: the earliest end of all graces holds; everyone gets the same answer."""
    task_id = await started(queue, handler)
    endless = await begin_stop(queue)
    long = await begin_stop(queue, HOUR)
    short = await begin_stop(queue, GRACE)
    longer = await begin_stop(queue, 2 * HOUR)
    clock.advance(GRACE)
    assert [await stop for stop in (endless, long, short, longer)] == [[task_id]] * 4


async def test_a_cancelled_caller_leaves_the_stop_going_on(queue, clock):
    """S7.5: a time-out around stop ends the wait, whatever the handler does; a second stop joins the first."""
    handler = Handler(swallows=9)
    task_id = await started(queue, handler)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(queue.stop(grace=30 * SECOND), 0.01)
    assert queue.run_state is RunState.STOPPING
    assert await abandon(queue, clock, handler, SECOND) == [task_id]
    assert queue.run_state is RunState.IDLE
    handler.released.set()


async def test_stop_does_not_wait_for_outside_work(queue):
    """S7.5: a task that is handed off does not hold stop and is no interruption."""
    queue.register(Work, hand_off)
    task_id = await queue.enqueue(Work())
    await run_all(queue)
    assert await queue.stop() == []
    assert [task.id for task in await queue.hand_offs()] == [task_id]


async def cancel_everything():
    """Cancel every other task of the loop and wait for them, as programs do at their end."""
    others = [task for task in asyncio.all_tasks() if task is not asyncio.current_task()]
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)


async def test_a_teardown_writes_nothing_and_begins_nothing(make_queue, storage, handler):
    """S5.12: what ran stays running in the storage, what was next is not claimed; the next start recovers."""
    queue = make_queue(max_concurrent_tasks=2)
    task_id = await started(queue, handler, retry_policy=tries(2))
    others = await queue.enqueue_all([Work(n) for n in range(3)])
    while handler.starts < 2:
        await settle()
    before = await storage.get_all()
    with collect_events(queue) as events:
        await cancel_everything()
        await settle()
        assert list(events) == []
    assert await storage.get_all() == before
    assert handler.starts == 2

    assert await queue.stop() == []
    handler.released.set()
    await queue.start()
    for one, attempts in zip((task_id, *others), (2, 2, 1, 1), strict=True):
        assert_task(await queue.wait(one), "completed", attempts=attempts)


async def test_a_loop_that_lives_on_goes_on_after_a_second(queue, clock, handler):
    """S5.12: the queue of a program that was not at its end claims again; what was cut off waits for a start."""
    task_id = await started(queue, handler, retry_policy=tries(2))
    second = await queue.enqueue(Work(2))
    await cancel_everything()
    handler.released.set()
    assert queue.run_state is RunState.RUNNING
    clock.advance(SECOND)
    assert_task(await queue.wait(second), "completed")
    assert_task(await queue.get_task(task_id), "running")


async def test_a_handler_that_returns_although_it_is_torn_down_completes(queue, clock):
    """S5.11: a normal return completes the task whoever has cancelled it."""
    handler = Handler(swallows=1)
    task_id = await started(queue, handler)
    handler.released.set()
    await cancel_everything()
    clock.advance(SECOND)
    assert_task(await queue.wait(task_id), "completed")


async def test_a_plain_function_is_torn_down_too(queue, storage):
    """S5.12: the thread goes on until it ends, and nothing is written of it."""
    handler = Threaded()
    task_id = await started(queue, handler)
    before = await storage.get(task_id)
    await cancel_everything()
    handler.released.set()
    await settle()
    assert await storage.get(task_id) == before
    assert await queue.stop() == []


@pytest.mark.parametrize("after_commit", [False, True])
async def test_a_write_that_is_torn_down_cannot_hold_stop(make_queue, flaky, handler, after_commit):
    """S5.12: the outcome that was being written is written by the stop that follows; callers are answered."""
    queue = make_queue(storage=flaky)
    task_id = await started(queue, handler)
    gate = flaky.gate("apply", after_commit=after_commit)
    handler.released.set()
    await gate.reached()
    await cancel_everything()
    with collect_events(queue, TaskStarted) as events:
        second = await queue.enqueue(Work(2))
        assert await queue.stop() == []
        assert len(events) <= 1
    assert_task(await queue.get_task(task_id), "completed")
    assert (await queue.get_task(second)).status in (TaskStatus.PENDING, TaskStatus.COMPLETED)


async def test_a_stop_that_is_torn_down_leaves_an_idle_queue(queue, handler):
    """S5.12: the stop itself may be among the tasks that are cancelled; close afterwards does not hang."""
    task_id = await started(queue, handler)
    stopping = asyncio.create_task(queue.stop())
    await settle()
    await cancel_everything()
    assert stopping.cancelled()
    assert queue.run_state is RunState.IDLE
    await queue.close()
    assert_task(await queue.get_task(task_id), "running")
