"""Plain functions as handlers: threads of the queue's own (S5.6, S5.7)."""

import asyncio
import contextvars
import functools
import threading

import pytest

from durable_queue import (
    Capability,
    SystemQueueClock,
    TaskCancelled,
    TaskCompleted,
    TaskStarted,
    TaskStatus,
    UnknownTaskTypeError,
)
from durable_queue.testing import collect_events
from tests.core.engine.common import (
    HOUR,
    SECOND,
    TICK,
    assert_task,
    memory_only,
    registered,
    run,
    run_all,
    settle,
    started,
    submit,
)
from tests.core.engine.handlers import Threaded, succeed
from tests.helpers.support import Other, Work

request_id = contextvars.ContextVar("request_id", default="none")


@memory_only
async def test_a_plain_function_runs_in_a_daemon_thread(queue):
    """S5.6: not in the loop's thread, in one that does not keep the program alive; its value is the result."""
    record = await run(
        queue, lambda task, context: [threading.get_ident(), threading.current_thread().daemon]
    )
    thread, is_daemon = record.result
    assert thread != threading.get_ident()
    assert is_daemon


async def test_the_loop_goes_on_while_a_plain_function_blocks(make_queue):
    """S5.6: other tasks start and end, and what expires is cancelled, while a thread blocks; nothing runs twice."""
    queue, handler = make_queue(max_concurrent_tasks=2), Threaded()
    queue.register(Other, succeed)
    with collect_events(queue, TaskStarted, TaskCompleted) as events:
        blocked = await started(queue, handler)
        others = [await queue.enqueue(Other(n)) for n in range(3)]
        for task_id in others:
            assert_task(await queue.wait(task_id), "completed")
        handler.released.set()
        assert (await queue.wait(blocked)).result == "done"

    expected = [(TaskStarted, blocked)]
    for task_id in others:
        expected += [(TaskStarted, task_id), (TaskCompleted, task_id)]
    assert [(type(event), event.task_id) for event in events] == [*expected, (TaskCompleted, blocked)]
    assert len(handler.contexts) == 1


@memory_only
async def test_the_slot_is_held_until_the_thread_returns(make_queue):
    """S5.6: never more threads at work than slots, whatever is asked of the tasks meanwhile."""
    queue = make_queue(max_concurrent_tasks=2)
    handler, barrier, running, seen = Threaded(), threading.Barrier(2), set(), []

    def work(task, context):
        running.add(task)
        seen.append(len(running))
        barrier.wait(10)
        handler(task, context)
        running.remove(task)

    queue.register(Work, work)
    ids = await queue.enqueue_all([Work(n) for n in range(10)])
    await queue.start()
    await handler.began.wait()
    for task_id in ids[:2]:
        await queue.cancel(task_id, force=True)
    await settle()
    assert max(seen) == 2
    handler.released.set()
    for task_id in ids:
        await queue.wait(task_id)

    assert max(seen) == 2


async def test_the_time_of_a_thread_counts_from_its_first_line(queue, clock):
    """S5.7: time that passes before the function is called is not counted."""
    handler = Threaded()
    queue.register(Work, handler, timeout=SECOND)
    task_id = await queue.enqueue(Work())
    with queue.subscribe(TaskStarted) as events:
        await queue.start()
        await anext(events)
        clock.advance(HOUR)
        await handler.began.wait()
    clock.advance(SECOND - TICK)
    await settle()
    assert not handler.contexts[0].cancellation_requested
    handler.released.set()

    assert (await queue.wait(task_id)).result == "done"


@memory_only
async def test_the_time_of_a_thread_is_measured_in_the_loop(make_queue):
    """S5.7: the timer of a plain function is armed where timers are, on the computer's clock too."""
    queue = make_queue(clock=SystemQueueClock())
    record = await run(queue, lambda task, context: "in time", timeout=HOUR)
    assert_task(record, "completed", result="in time")


@memory_only
async def test_a_thread_can_use_the_queue_through_its_context(queue):
    """S5.6: context.call runs a coroutine in the queue's loop; its result and its error come back."""

    def work(task, context):
        with pytest.raises(UnknownTaskTypeError):
            context.call(queue.enqueue(object()))
        return context.call(queue.enqueue(Other(7)))

    child = (await run(queue, work)).result
    assert_task(await queue.wait(child), "completed")


@memory_only
async def test_context_call_is_refused_in_the_loop(queue):
    """S5.6: a coroutine handler would wait for itself; it is told to await."""

    async def work(task, context):
        context.call(queue.counts())

    record = await run(queue, work)
    assert record.last_failure.error_type == "QueueStateError"
    assert "await" in record.last_failure.error


@memory_only
async def test_the_context_variables_of_start_reach_handlers_and_not_those_of_callers(make_queue):
    """S5.6: handlers, in the loop and in threads, see the variables as they were at start, and keep their own."""
    seen = []

    def plain(task, context):
        seen.append(request_id.get())
        request_id.set("left by a thread")

    async def coroutine(task, context):
        seen.append(request_id.get())
        request_id.set("left by a handler")

    queue = make_queue(work=plain, other=coroutine)
    request_id.set("starter")
    await queue.start()
    request_id.set("caller")
    for task in (Work(1), Other(1), Work(2), Other(2)):
        await queue.wait(await queue.enqueue(task))

    assert seen == ["starter"] * 4


class CallableObject:
    def __call__(self, task, context):
        return threading.current_thread().name


class AsyncCallableObject:
    async def __call__(self, task, context):
        return threading.current_thread().name


@memory_only
@pytest.mark.parametrize(
    ("handler", "in_thread"),
    [
        (CallableObject(), True),
        (AsyncCallableObject(), False),
        (AsyncCallableObject().__call__, False),
        (functools.partial(CallableObject.__call__, None), True),
        (functools.partial(AsyncCallableObject.__call__, None), False),
        (functools.partial(AsyncCallableObject()), False),
    ],
    ids=["object", "async object", "bound method", "partial", "async partial", "partial of async object"],
)
async def test_what_counts_as_a_plain_function(queue, handler, in_thread):
    """S5.6: callable objects, methods and partials are told apart as functions are."""
    record = await run(queue, handler)
    assert (record.result != threading.current_thread().name) is in_thread


def wrapped(handler):
    """Return what most decorators make of a function."""

    @functools.wraps(handler)
    def inner(*arguments):
        return handler(*arguments)

    return inner


@memory_only
async def test_a_coroutine_behind_a_plain_wrapper_is_awaited(queue):
    """S5.6: what a plain function around a coroutine function returns runs in the event loop, within the time-out."""
    record = await run(queue, wrapped(AsyncCallableObject().__call__))
    assert_task(record, "completed", result=threading.current_thread().name)


@memory_only
async def test_a_coroutine_behind_a_plain_wrapper_can_be_cancelled(queue, handler):
    """S6.1: it is cancelled as any coroutine."""
    task_id = await started(queue, wrapped(handler))  # functools.wraps copies `began`
    await queue.cancel(task_id, force=True)
    assert_task(await queue.wait(task_id), "cancelled")


@memory_only
async def test_threads_are_used_again(make_queue):
    """S5.6: no more threads than slots are made for many short tasks one after the other."""
    queue = registered(make_queue(max_concurrent_tasks=2), lambda task, context: threading.get_ident())
    await queue.start()
    assert len({(await queue.wait(await queue.enqueue(Work()))).result for _ in range(50)}) <= 3


async def test_a_coroutine_that_blocks_the_loop_delays_and_loses_nothing(make_queue, storage, clock):
    """S5.6: afterwards what is due starts once and what has expired is cancelled, each with its events."""
    queue, starts = make_queue(max_concurrent_tasks=2), []
    running, release = asyncio.Event(), asyncio.Event()

    async def block(task, context):
        starts.append(task.n)
        if task.n == 0:
            await running.wait()
            clock.advance(3 * SECOND)
        if task.n == 1:
            running.set()
            await release.wait()

    queue.register(Work, block)
    ids = [await queue.enqueue(Work(0)), await queue.enqueue(Work(1))]
    ids.append(await queue.enqueue(Work(2), delay=2 * SECOND))
    expiring = await queue.enqueue(Work(3), delay=HOUR, expires_in=SECOND)
    with collect_events(queue) as events:
        await queue.start()
        assert_task(await queue.wait(ids[2]), "completed")
        release.set()

        assert [(await queue.wait(task_id)).status for task_id in ids] == [TaskStatus.COMPLETED] * 3
        await queue.stop()
        await run_all(queue)
    assert starts == [0, 1, 2]
    for task_id in ids:
        assert [type(event) for event in events if event.task_id == task_id] == [TaskStarted, TaskCompleted]
    assert [event.at for event in events] == sorted(event.at for event in events)
    if Capability.ATOMIC in storage.capabilities:
        # A minimal storage cannot say what expires next; the task is then cancelled when it would start.
        assert_task(await queue.get_task(expiring), "cancelled")
        assert [type(event) for event in events if event.task_id == expiring] == [TaskCancelled]


async def test_a_coroutine_is_not_started_if_its_plain_wrapper_outlasts_the_timeout(queue, clock, handler):
    """S5.6."""
    wrapper = Threaded()
    handler.released.set()

    def wrap(task, context):
        wrapper(task, context)
        return handler(task, context)

    task_id = await submit(queue, wrap, timeout=SECOND)
    await wrapper.began.wait()
    clock.advance(SECOND)
    wrapper.released.set()

    assert_task(await queue.wait(task_id), "failed", error_type="TaskTimeoutError")
    assert handler.starts == 0
