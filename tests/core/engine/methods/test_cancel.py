"""Cancellation of one task, wherever it is in its life (S6.1)."""

import asyncio

import pytest

from durable_queue import (
    Capability,
    TaskCancelled,
    TaskCompleted,
    TaskFailed,
    TaskNotFoundError,
    TaskRetryScheduled,
    TaskStarted,
    TaskStatus,
)
from durable_queue.testing import collect_events
from tests.core.engine.common import (
    HOUR,
    RUN,
    kinds,
    memory_only,
    pass_turns,
    record_of,
    settle,
    started,
    statuses,
    submit,
    task_in,
    told,
    tries,
)
from tests.core.engine.handlers import Handler, fail, succeed
from tests.helpers.support import Other, Work


@pytest.mark.parametrize("state", ["idle", "running", "paused"])
@pytest.mark.parametrize("where", ["ready", "pending", "waiting", "retryScheduled", "handed off"])
async def test_a_task_without_a_handler_is_cancelled_at_once(make_queue, clock, script, where, state):
    """S6.1, S10.4, S11.2: before the call returns it ends, is announced, frees its key, and settles its dependents."""
    queue = make_queue(work=script, other=fail)
    await queue.start()
    if where != "ready":
        target = await task_in(where, queue, clock, deduplication_key="k")
    if state != "running":
        await (queue.pause() if state == "paused" else queue.stop())
    if where == "ready":
        target = await queue.enqueue(
            Work(), deduplication_key="k", delay=HOUR if state == "running" else None
        )
    attempts = (await queue.get_task(target)).attempts
    cancelled = await queue.enqueue(Work(2), depends_on=[target])
    runs = await queue.enqueue(Work(3), depends_on=[target], on_dependency_failure=RUN)
    with collect_events(queue, TaskCancelled) as events:
        await queue.cancel(target)
        task = await queue.get_task(target)
        await queue.cancel(target)
        assert [event.task_id for event in events] == [target, cancelled]
    assert (task.status, task.attempts) == (TaskStatus.CANCELLED, attempts)
    assert task.last_failure.error_type == "TaskCancelledError"
    assert (await queue.get_task(cancelled)).status is TaskStatus.CANCELLED
    assert await queue.get_task(target) == task
    assert await queue.enqueue(Work(4), deduplication_key="k", delay=HOUR) != target
    if state == "idle":
        await queue.start()
    elif state == "paused":
        await queue.resume()
    await queue.wait(runs)
    clock.advance(HOUR)
    await queue.drain()
    assert script.started == ([3, 0, 4] if where == "waiting" else [3, 4])  # 0 is its dependency
    assert await queue.get_task(target) == task


async def test_an_unknown_id_is_an_error_and_is_not_remembered(make_queue):
    """S6.1: cancelling an id that is not stored raises, and a later task of that id runs."""
    queue = make_queue(id_generator=lambda: "later", work=succeed)
    await queue.start()
    for force in (False, True):
        with pytest.raises(TaskNotFoundError, match="later"):
            await queue.cancel("later", force=force)
    assert await queue.get_tasks() == []
    assert (await queue.wait(await queue.enqueue(Work()))).status is TaskStatus.COMPLETED


@pytest.mark.parametrize("force", [True, False])
async def test_a_terminal_task_is_left_alone(make_queue, clock, force):
    """S6.1: cancelling a task that has ended changes and announces nothing."""
    queue = make_queue(work=succeed, other=fail)
    await queue.start()
    ids = [await task_in(state, queue, clock) for state in ("completed", "failed", "cancelled")]
    before = await queue.get_tasks()
    with collect_events(queue) as events:
        for task_id in ids:
            await queue.cancel(task_id, force=force)
    assert events == []
    assert await queue.get_tasks() == before


async def test_a_running_task_that_is_only_asked_sees_the_request(make_queue, storage):
    """S6.1: a running handler sees the request, also one that waits for it; its return then cancels the task."""
    began, seen = asyncio.Event(), []

    async def run(task, context):
        before = context.cancellation_requested
        began.set()
        await context.wait_cancelled()
        seen.extend([before, context.cancellation_requested])
        return seen

    queue = make_queue(other=succeed)
    task_id = await submit(queue, run)
    dependent = await queue.enqueue(Other(), depends_on=[task_id])
    await began.wait()
    with collect_events(queue, TaskCancelled) as events:
        await queue.cancel(task_id, force=False)
        assert (await storage.get(task_id)).cancel_requested
        assert (await queue.wait(task_id)).result is None
        assert (await queue.wait(dependent)).status is TaskStatus.CANCELLED
    assert (seen, len(events)) == ([False, True], 2)


async def test_a_running_task_that_raises_after_the_request_is_cancelled(queue):
    """S6.1: an exception after the request cancels the task with that error, and it is not retried."""
    began = asyncio.Event()

    async def run(task, context):
        began.set()
        await context.wait_cancelled()
        raise LookupError("half done")

    task_id = await submit(queue, run, retry_policy=tries(3))
    dependent = await queue.enqueue(Work(), depends_on=[task_id])
    await began.wait()
    with collect_events(queue, TaskCancelled, TaskFailed, TaskRetryScheduled) as events:
        await queue.cancel(task_id, force=False)
        task = await queue.wait(task_id)
        assert told(events) == [("TaskCancelled", task_id), ("TaskCancelled", dependent)]
    assert (task.status, task.attempts) == (TaskStatus.CANCELLED, 1)
    assert task.last_failure.error_type == "LookupError"


@memory_only
@pytest.mark.parametrize("force", [False, True])
async def test_a_plain_function_sees_the_request(queue, force):
    """S6.1, S6.9: a handler in a thread sees the request, also a forced one, and its value is dropped."""
    began = asyncio.Barrier(2)

    def run(task, context):
        context.call(began.wait())
        context.call(context.wait_cancelled())
        return f"asked: {context.cancellation_requested}"

    task_id = await submit(queue, run)
    await began.wait()
    await queue.cancel(task_id, force=force)
    task = await queue.wait(task_id)
    assert (task.status, task.result, task.cancel_requested) == (TaskStatus.CANCELLED, None, True)


async def test_a_second_request_changes_nothing_unless_forced(queue, clock, handler):
    """S6.9: the record stays as it is; `force` cancels the coroutine, and the task is cancelled, not retried."""
    task_id = await started(queue, handler, retry_policy=tries(3))
    await queue.cancel(task_id, force=False)
    before = await queue.get_task(task_id)
    clock.advance(HOUR)
    await queue.cancel(task_id, force=False)
    await settle()
    assert await queue.get_task(task_id) == before
    assert not handler.cancelled.is_set()

    await queue.cancel(task_id, force=True)
    task = await queue.wait(task_id)
    assert handler.cancelled.is_set()
    assert (task.status, task.attempts) == (TaskStatus.CANCELLED, 1)


@pytest.mark.parametrize("end", ["returns", "raises"])
async def test_a_forced_handler_is_cancelled_once(make_queue, handler, end):
    """S6.9: a second request leaves its clean-up alone."""
    clean_up = Handler()

    async def work(task, context):
        try:
            await handler(task, context)
        except asyncio.CancelledError:
            await clean_up(task, context)
            if end == "raises":
                raise

    queue = make_queue(work=work, other=succeed)
    ids = await queue.enqueue_chain([Work(), Other()])
    await queue.start()
    for part in (handler, clean_up):
        await part.began.wait()
        await queue.cancel(ids[0], force=True)
    await settle()
    assert await statuses(queue, ids) == ["running", "waiting"]
    clean_up.released.set()
    await queue.drain()
    assert await statuses(queue, ids) == ["cancelled", "cancelled"]
    assert not clean_up.cancelled.is_set()


async def test_force_before_the_first_line(queue, storage, handler):
    """S6.9: a task that is forced between its claim and the first line of its handler ends without a start."""
    queue.register(Work, handler)
    await queue.start(paused=True)
    task_id = await queue.enqueue(Work())
    with collect_events(queue) as events:
        await asyncio.gather(queue.resume(), queue.cancel(task_id, force=True))
        task = await queue.wait(task_id)
        assert kinds(events) == [TaskStarted, TaskCancelled]
    assert (task.status, task.attempts) == (TaskStatus.CANCELLED, 1)
    # A storage that takes one piece at a time reads for the call after the claim, and the handler begins meanwhile.
    assert handler.starts == (0 if Capability.ATOMIC in storage.capabilities else 1)


async def test_cancel_against_completion(make_queue):
    """S6.1, S6.17: whenever the cancel comes, a task has one end and one terminal event, and its dependent obeys.

    It comes after each number of turns of the event loop up to 20, which 500 random moments would not all meet.
    """
    go = asyncio.Event()

    async def run(task, context):
        await go.wait()
        return task.n

    queue = make_queue(max_concurrent_tasks=2, work=run, other=succeed)
    await queue.start()
    endings = set()
    for turns in range(80):
        go.clear()
        with collect_events(queue, TaskStarted, TaskCompleted, TaskCancelled, TaskFailed) as events:
            task_id = await queue.enqueue(Work(turns))
            dependent = await queue.enqueue(Other(), depends_on=[task_id])
            if turns % 4 < 2:
                go.set()
            await pass_turns(turns // 4)
            call = asyncio.ensure_future(queue.cancel(task_id, force=turns % 2 == 0))
            if turns == 2:
                await call
            await pass_turns(turns // 4)
            go.set()
            await call
            task = await queue.wait(task_id)
            after = await queue.wait(dependent)
            ends = [event for event in events if not isinstance(event, TaskStarted)]
        endings.add(task.status)
        assert after.status is (TaskStatus.CANCELLED if task.cancel_requested else task.status)
        assert [event.task_id for event in ends] == [task_id, dependent]
        assert kinds(ends) == [
            TaskCompleted if one.status == "completed" else TaskCancelled for one in (task, after)
        ]
        assert task.result == (turns if task.status is TaskStatus.COMPLETED else None)
    assert endings == {TaskStatus.COMPLETED, TaskStatus.CANCELLED}


async def test_the_request_survives_a_restart(make_queue, storage):
    """S6.1, S7.2: a task that was asked to stop and then interrupted is cancelled at the next start, not retried."""
    await storage.save(record_of("left", TaskStatus.RUNNING, 1, attempts=1, retry_policy=tries(9)))
    queue = make_queue(work=succeed)
    child = await queue.enqueue(Work(), depends_on=["left"])
    await queue.cancel("left")
    assert (await queue.get_task("left")).status is TaskStatus.RUNNING

    await make_queue(work=succeed).start(paused=True)
    task = await queue.get_task("left")
    assert (task.status, task.attempts) == (TaskStatus.CANCELLED, 1)
    assert await statuses(queue, [child]) == ["cancelled"]


async def test_slots_are_all_there_afterwards(make_queue, handler):
    """S6.1: cancelled tasks of every kind leave no slot behind."""
    queue = make_queue(max_concurrent_tasks=3, work=handler)
    both = asyncio.Barrier(3)

    async def meet(task, context):
        await both.wait()

    queue.register(Other, meet)
    await queue.start()
    ids = await queue.enqueue_all([Work(n) for n in range(9)])
    await handler.began.wait()
    for task_id in ids:
        await queue.cancel(task_id, force=True)
    for task_id in ids:
        assert (await queue.wait(task_id)).status is TaskStatus.CANCELLED
    for task_id in await queue.enqueue_all([Other(), Other(), Other()]):
        assert (await queue.wait(task_id)).status is TaskStatus.COMPLETED


async def test_a_caller_that_leaves_still_tells_the_handler(make_queue, flaky, handler):
    """S2.7, S6.1: a cancel whose caller is cancelled during its write reaches the handler all the same."""
    queue = make_queue(storage=flaky)
    task_id = await started(queue, handler)
    gate = flaky.gate("apply")
    call = asyncio.ensure_future(queue.cancel(task_id, force=True))
    await gate.reached()
    call.cancel()
    assert not handler.contexts[0].cancellation_requested
    gate.release()
    assert (await queue.wait(task_id)).status is TaskStatus.CANCELLED
    assert handler.cancelled.is_set()
