"""Pause, resume, drain and wait (S7.4, S7.8, S7.11, S7.13)."""

import asyncio

import pytest

from durable_queue import (
    DrainResult,
    QueueClosedError,
    QueueStateError,
    RunState,
    TaskNotFoundError,
    TaskStarted,
    TaskStatus,
)
from durable_queue.testing import collect_events
from tests.core.engine.common import (
    DAY,
    SECOND,
    assert_task,
    begin_stop,
    in_process,
    memory_only,
    settle,
    started,
    tries,
)
from tests.core.engine.handlers import succeed
from tests.helpers.support import Anything, Other, Work


@pytest.mark.parametrize("delay", [None, SECOND])
async def test_pause_lets_run_and_starts_nothing(queue, clock, handler, delay):
    """S7.4: the running handler ends; what is enqueued or becomes due meanwhile starts after resume."""
    long = await started(queue, handler)
    await queue.pause()
    later = await queue.enqueue(Work(2), delay=delay)
    handler.released.set()
    assert_task(await queue.wait(long), "completed")
    clock.advance(DAY)
    await settle()
    assert queue.run_state is RunState.PAUSED
    assert_task(await queue.get_task(later), "pending")
    await queue.resume()
    assert_task(await queue.wait(later), "completed")


async def test_no_claim_follows_once_pause_has_returned(make_queue, flaky, handler):
    """S7.4: a claim that is under way when pause is called comes before its return, and none after."""
    queue = make_queue(storage=flaky, max_concurrent_tasks=2, work=handler)
    await queue.enqueue_all([Work(n) for n in range(5)])
    with collect_events(queue, TaskStarted) as events:
        claim = flaky.gate("apply")
        await queue.start()
        await claim.reached()
        pausing = asyncio.create_task(queue.pause())
        await settle()
        assert not pausing.done()
        claim.release()
        await pausing
        count = len(events)
        assert count in (1, 2)
        handler.released.set()
        await queue.enqueue(Work(9))
        await settle()
        assert len(events) == count
    await queue.resume()
    assert (await queue.drain()).scheduled == 0


async def test_the_last_of_pause_and_resume_wins(queue):
    """S7.4: pause, resume, pause in one turn of the loop is paused; the other way round it runs."""
    queue.register(Work, succeed)
    await queue.start()
    await asyncio.gather(queue.pause(), queue.resume(), queue.pause())
    assert queue.run_state is RunState.PAUSED
    task_id = await queue.enqueue(Work())
    await settle()
    assert_task(await queue.get_task(task_id), "pending")
    await asyncio.gather(queue.resume(), queue.pause(), queue.resume())
    assert queue.run_state is RunState.RUNNING
    assert_task(await queue.wait(task_id), "completed")


@memory_only
async def test_pause_and_resume_twice_are_no_error(queue):
    """S7.4: pausing a paused queue and resuming a running one change nothing; an idle queue refuses both."""
    for verb in (queue.pause, queue.resume):
        with pytest.raises(QueueStateError, match="idle"):
            await verb()
    await queue.start()
    await queue.resume()
    await queue.pause()
    await queue.pause()
    assert queue.run_state is RunState.PAUSED
    with pytest.raises(QueueStateError, match="paused"):
        await queue.start()


async def test_start_paused_waits_and_a_pause_is_not_remembered(make_queue, storage):
    """S7.4: nothing starts before resume; a queue that was paused when it was stopped starts running."""
    queue = make_queue(work=succeed)
    task_id = await queue.enqueue(Work())
    await queue.start(paused=True)
    await settle()
    assert queue.run_state is RunState.PAUSED
    assert_task(await queue.get_task(task_id), "pending")
    await queue.close()
    reopened = make_queue(storage=storage, work=succeed)
    await reopened.start()
    assert reopened.run_state is RunState.RUNNING
    assert_task(await reopened.wait(task_id), "completed")


@pytest.fixture
async def ids(queue):
    """Enqueues what drain waits for and what it leaves; the ids by name."""

    async def work(task, context):
        if task.value == "parent":
            ids["child"] = await queue.enqueue(Anything())
        if task.value == "retried" and context.attempt == 1:
            raise OSError
        if task.value == "outside":
            context.hand_off()

    queue.register(Anything, work, retry_policy=tries(2, 0.3 * SECOND))
    ids = {name: await queue.enqueue(Anything(name)) for name in ("parent", "retried", "outside")}
    ids["later"] = await queue.enqueue(Anything(), delay=DAY)
    ids["dependent"] = await queue.enqueue(Anything(), depends_on=[ids["outside"]])
    return ids


async def test_drain_waits_for_what_becomes_ready_within_its_time(queue, clock, ids):
    """S7.8: the child of the last handler and a near retry are waited for, later and outside work is counted."""
    await queue.start()
    draining = asyncio.create_task(queue.drain(within=5 * SECOND, timeout=5 * SECOND))
    # Without `within`, the retry is left as scheduled.
    assert await queue.drain() == DrainResult(scheduled=2, waiting=1, handed_off=1, held=0)
    await settle()
    assert not draining.done()

    clock.advance(0.3 * SECOND)
    assert await draining == DrainResult(scheduled=1, waiting=1, handed_off=1, held=0)
    for name, attempts in (("parent", 1), ("child", 1), ("retried", 2)):
        assert_task(await queue.get_task(ids[name]), "completed", attempts=attempts)
    assert_task(await queue.get_task(ids["later"]), "pending", attempts=0)
    assert_task(await queue.get_task(ids["outside"]), "running", attempts=1)
    assert_task(await queue.get_task(ids["dependent"]), "waiting", attempts=0)


async def test_drain_of_an_empty_queue_returns(queue):
    """S7.8: nothing to wait for, nothing left."""
    await queue.start()
    assert await queue.drain(within=300 * DAY) == DrainResult(scheduled=0, waiting=0, handed_off=0, held=0)


async def test_the_time_of_drain_counts_from_its_call(queue, clock):
    """S7.8: a task that repeats itself within the time, for ever, cannot hold drain for ever."""

    async def again(task, context):
        await queue.enqueue(Work(task.n + 1), delay=4 * SECOND)

    queue.register(Work, again)
    await queue.enqueue(Work(0))
    await queue.start()
    draining = asyncio.create_task(queue.drain(within=10 * SECOND))
    with queue.subscribe(TaskStarted) as events:
        for _ in range(2):
            await queue.drain()
            clock.advance(4 * SECOND)
            await anext(events)
        assert (await draining).scheduled == 1


@pytest.mark.parametrize("end", ["pause", "stop"])
async def test_drain_needs_a_running_queue(queue, handler, end):
    """S7.8: an idle or paused queue refuses; pause and stop end a drain with QueueStateError."""
    with pytest.raises(QueueStateError, match="idle"):
        await queue.drain()
    await started(queue, handler)
    draining = asyncio.create_task(queue.drain())
    await settle()
    ending = asyncio.create_task(queue.pause() if end == "pause" else queue.stop())
    with pytest.raises(QueueStateError):
        await draining
    handler.released.set()
    await ending
    with pytest.raises(QueueStateError, match="paused" if end == "pause" else "idle"):
        await queue.drain()


@memory_only
async def test_drain_checks_its_arguments(queue):
    """S7.8: the times are durations, not negative."""
    await queue.start()
    for options in ({"within": "5"}, {"timeout": "5"}, {"within": None}):
        with pytest.raises(TypeError):
            await queue.drain(**options)
    for options in ({"within": -SECOND}, {"timeout": -SECOND}):
        with pytest.raises(ValueError, match=r"within|timeout"):
            await queue.drain(**options)


async def test_wait_answers_with_the_record_of_the_ending_step(queue, handler):
    """S7.15: what happens to the task right afterwards does not show in the answer."""
    task_id = await started(queue, handler)
    waits = [asyncio.create_task(queue.wait(task_id)) for _ in range(3)]
    await settle()
    handler.released.set()
    with queue.subscribe() as events:
        await anext(events)
        await queue.delete(task_id)
    records = [await wait for wait in waits]
    assert [(record.status, record.result) for record in records] == [(TaskStatus.COMPLETED, "done")] * 3
    with pytest.raises(TaskNotFoundError, match=task_id):
        await queue.wait(task_id)


async def test_wait_ends_for_every_end_of_a_task(queue, clock):
    """S7.15: by cancellation, by a dependency, by a retry that succeeds."""

    async def work(task, context):
        if context.attempt == 1:
            raise OSError

    queue.register(Work, work, retry_policy=tries(2, SECOND))
    queue.register(Other, succeed)
    await queue.start()
    retried = await queue.enqueue(Work())
    parent = await queue.enqueue(Other(), delay=DAY)
    child = await queue.enqueue(Other(), depends_on=[parent])
    waits = [asyncio.create_task(queue.wait(task_id)) for task_id in (retried, parent, child)]
    await queue.drain()
    assert not any(wait.done() for wait in waits)
    await queue.cancel(parent)
    clock.advance(SECOND)

    assert [(await wait).status.value for wait in waits] == ["completed", "cancelled", "cancelled"]


@pytest.mark.parametrize("verb", ["wait", "drain"])
async def test_wait_and_drain_give_up_at_their_timeout(queue, clock, handler, verb):
    """S7.8: TimeoutError names the time; the task goes on and another wait gets its end."""
    task_id = await started(queue, handler)
    call = queue.wait(task_id, timeout=SECOND) if verb == "wait" else queue.drain(timeout=SECOND)
    short = asyncio.create_task(call)
    long = asyncio.create_task(queue.wait(task_id, timeout=DAY))
    await settle()
    clock.advance(SECOND)
    with pytest.raises(TimeoutError, match="0:00:01"):
        await short
    handler.released.set()
    assert_task(await long, "completed")


@in_process
async def test_wait_is_refused_where_it_could_never_end(queue):
    """S7.15: an idle queue refuses to wait for an active task; an unknown id is TaskNotFoundError."""
    queue.register(Work, succeed)
    task_id = await queue.enqueue(Work())
    with pytest.raises(QueueStateError, match="start"):
        await queue.wait(task_id)
    with pytest.raises(TaskNotFoundError, match="no-such-task"):
        await queue.wait("no-such-task")
    for timeout, kind in (("5", TypeError), (-SECOND, ValueError)):
        with pytest.raises(kind, match="timeout"):
            await queue.wait(task_id, timeout=timeout)


async def test_close_ends_every_wait_and_stop_does_not(queue):
    """S7.15: a wait outlives stop and start; close ends it with QueueClosedError."""
    queue.register(Work, succeed)
    first = await queue.enqueue(Work(), delay=DAY)
    second = await queue.enqueue(Work(), delay=DAY)
    await queue.start()
    waits = [asyncio.create_task(queue.wait(task_id)) for task_id in (first, second)]
    await settle()
    await queue.stop()
    await queue.start()
    await queue.cancel(first)
    assert_task(await waits[0], "cancelled")
    await queue.stop()
    # A task that has ended needs no running queue.
    assert await queue.wait(first) == await waits[0]
    await queue.start()
    await queue.close()

    with pytest.raises(QueueClosedError):
        await waits[1]


async def test_a_cancelled_wait_leaves_the_queue_working(queue, handler):
    """S7.15: the caller of wait, drain, pause or stop may give up; the queue goes on."""
    task_id = await started(queue, handler)
    calls = [asyncio.create_task(queue.wait(task_id)), asyncio.create_task(queue.drain())]
    await settle()
    calls.append(await begin_stop(queue))
    for call in calls:
        call.cancel()
        with pytest.raises((asyncio.CancelledError, QueueStateError)):
            await call
    handler.released.set()
    await queue.stop()
    assert_task(await queue.get_task(task_id), "completed")
