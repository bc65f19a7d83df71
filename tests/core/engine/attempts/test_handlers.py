"""Retries of failed attempts, and what a handler is given (S5.2, S5.8, S5.4)."""

import asyncio
import gc
import math
import weakref
from datetime import timedelta
from unittest.mock import Mock

import pytest

from durable_queue import (
    DurableQueue,
    MemoryQueueStorage,
    RetryPolicy,
    TaskCancelledError,
    TaskCompleted,
    TaskFailed,
    TaskRetryScheduled,
    TaskStarted,
    TaskStatus,
)
from durable_queue.testing import advance, collect_events
from tests.core.engine.common import NOW, RUN, SECOND, Changed, memory_only, run, run_all, submit, tries
from tests.core.engine.handlers import Failing, fail, succeed
from tests.helpers.support import Anything, Other, Work


async def test_an_exception_is_retried_while_attempts_are_left(queue, clock):
    """S5.2: max_attempts starts in all, each after its delay, then failed; each event carries its attempt."""
    attempts = []

    async def work(task, context):
        attempts.append((context.attempt, context.max_attempts))
        raise OSError(f"attempt {context.attempt}")

    policy = RetryPolicy.exponential(max_attempts=3, initial_delay=SECOND)
    queue.register(Work, work, retry_policy=policy)
    with collect_events(queue, TaskRetryScheduled, TaskFailed) as events:
        task_id = await queue.enqueue(Work())
        await queue.start()
        for delay in (SECOND, 2 * SECOND):
            await queue.drain()
            record = await queue.get_task(task_id)
            assert record.status is TaskStatus.RETRY_SCHEDULED
            assert record.next_attempt_at == clock.now() + delay
            clock.advance(delay)
        record = await queue.wait(task_id)

    assert attempts == [(1, 3), (2, 3), (3, 3)]
    assert (record.status, record.attempts, record.last_failure.error) == (TaskStatus.FAILED, 3, "attempt 3")
    assert [(type(event), event.attempt, event.failure.error) for event in events] == [
        (TaskRetryScheduled, 1, "attempt 1"),
        (TaskRetryScheduled, 2, "attempt 2"),
        (TaskFailed, 3, "attempt 3"),
    ]


@memory_only
async def test_one_attempt_is_the_default(queue):
    """S5.2: without a policy, and with max_attempts=1, the handler starts once."""
    failing = Failing(9)
    record = await run(queue, failing)
    second = await queue.enqueue(Work(), retry_policy=tries(1))
    assert (await queue.wait(second)).status is record.status is TaskStatus.FAILED
    assert failing.starts == 2


@memory_only
@pytest.mark.parametrize("answer", [False, 0, None, ZeroDivisionError("in retry_if")])
async def test_retry_if_may_refuse(queue, answer):
    """S5.2: retry_if is asked with the error; false, or an error of its own, means no."""
    retry_if = Mock(side_effect=[answer])
    record = await run(queue, fail, retry_policy=tries(3), retry_if=retry_if)
    assert (record.status, record.attempts) == (TaskStatus.FAILED, 1)
    assert [type(call.args[0]) for call in retry_if.mock_calls] == [RuntimeError]


USABLE = [7 * SECOND, NOW, timedelta(days=365)]
UNUSABLE = [None, -SECOND, timedelta(days=366), timedelta.max, True, "7", -1, math.nan, 1e300]


@memory_only
@pytest.mark.parametrize("answer", [*USABLE, *UNUSABLE, ZeroDivisionError(), OverflowError()])
async def test_retry_delay_may_choose_the_wait(queue, clock, answer):
    """S5.2: None, an error and an unusable answer mean the policy's wait: the task is not lost and not hurried."""
    began, delay = clock.now(), answer if answer in USABLE else SECOND
    retry_delay = Mock(side_effect=[answer])
    with collect_events(queue, TaskStarted, TaskRetryScheduled) as events:
        task_id = await submit(queue, Failing(1), retry_policy=tries(2, SECOND), retry_delay=retry_delay)
        await advance(queue, clock, delay)

    assert (await queue.get_task(task_id)).status is TaskStatus.COMPLETED
    assert [event.at for event in events] == [began, began, began + delay]
    assert events[1].next_attempt_at == began + delay


@memory_only
@pytest.mark.parametrize(("given", "delay"), [(5, 5 * SECOND), (0.5, SECOND / 2), (NOW, NOW)])
async def test_retry_delay_may_be_a_fixed_wait(queue, clock, given, delay):
    """S5.2."""
    began = clock.now()
    with collect_events(queue, TaskStarted) as events:
        await submit(queue, Failing(2), retries=2, retry_delay=given)
        await advance(queue, clock, 2 * delay)

    assert [event.at for event in events] == [began, began + delay, began + 2 * delay]


@pytest.mark.parametrize(
    ("given", "kind"), [("5", TypeError), (True, TypeError), (-1, ValueError), (math.inf, ValueError)]
)
def test_a_fixed_retry_delay_is_checked_at_the_registration(given, kind):
    """S5.2."""
    with pytest.raises(kind, match="retry_delay"):
        DurableQueue(MemoryQueueStorage()).register(Work, Failing(1), retries=1, retry_delay=given)


@pytest.mark.parametrize("option", ["retry_if", "retry_delay"])
def test_a_coroutine_function_cannot_decide_about_a_retry(option):
    """S5.2: its answer would come too late, and what it returns at once would mean yes; so it is refused."""
    with pytest.raises(TypeError, match=f"{option} must be a plain function"):
        DurableQueue(MemoryQueueStorage()).register(Work, succeed, **{option: succeed})


@pytest.mark.parametrize("plain", [False, True])
async def test_task_cancelled_error_cancels(queue, plain):
    """S5.4: TaskCancelledError raised by a handler cancels the task, without a retry; dependents follow."""

    async def work(task, context):
        raise TaskCancelledError("not needed any more")

    def threaded(task, context):
        raise TaskCancelledError("not needed any more")

    queue.register(Work, threaded if plain else work, retry_policy=tries(3))
    queue.register(Other, succeed)
    task_id = await queue.enqueue(Work())
    dependent = await queue.enqueue(Other(), depends_on=[task_id])
    await queue.start()
    record = await queue.wait(task_id)

    assert (record.status, record.attempts) == (TaskStatus.CANCELLED, 1)
    assert record.last_failure.error == "not needed any more"
    assert (await queue.get_task(dependent)).status is TaskStatus.CANCELLED


async def test_a_payload_that_does_not_decode_fails_once(make_queue, storage):
    """S5.2: the handler is not called, the attempt is not repeated, the message names the path."""
    old = make_queue()
    old.register(Work, None)
    policy = tries(3)
    task_id = await old.enqueue(Work(5), retry_policy=policy)
    await old.close()
    queue, calls = make_queue(storage=storage), []
    queue.register(Changed, lambda task, context: calls.append(task))
    await queue.start()
    record = await queue.wait(task_id)

    assert (record.status, record.attempts, calls) == (TaskStatus.FAILED, 1, [])
    assert record.last_failure.error_type == "PayloadError"
    assert "text" in record.last_failure.error
    assert "5" not in record.last_failure.error.replace(task_id, "")


@pytest.mark.parametrize("enqueue_only", [False, True])
async def test_an_unregistered_type_fails_and_blocks_nothing(make_queue, storage, enqueue_only):
    """S5.2, S16.5: without a handler for its type a task fails with UnknownTaskTypeError, for good; others run."""
    old = make_queue()
    old.register(Work, None)
    old.register(Other, None)
    policy = tries(3)
    ids = [await old.enqueue(task, retry_policy=policy) for task in (Work(1), Other(), Work(2))]
    await old.close()
    queue = make_queue(storage=storage, on_unknown_type=None if enqueue_only else "fail", work=succeed)
    if enqueue_only:
        queue.register(Other, None)
    await queue.start()
    records = [await queue.wait(task_id) for task_id in ids]

    assert [record.status.value for record in records] == ["completed", "failed", "completed"]
    assert (records[1].attempts, records[1].last_failure.error_type) == (1, "UnknownTaskTypeError")
    assert "'other'" in records[1].last_failure.error
    await queue.stop()
    await run_all(queue)
    assert await queue.get_tasks() == records


@memory_only
async def test_running_handlers_cannot_be_collected(make_queue):
    """S5.1: a handler that waits for something only it holds is not lost to the garbage collector."""
    queue = make_queue(max_concurrent_tasks=50)
    futures = []

    async def work(task, context):
        future = asyncio.get_running_loop().create_future()
        futures.append(weakref.ref(future))
        return await future

    queue.register(Work, work)
    ids = await queue.enqueue_all([Work(n) for n in range(50)])
    with queue.subscribe(TaskCompleted) as events:
        await queue.start()
        while len(futures) < 50:
            gc.collect(0)
            await asyncio.sleep(0)
        for _ in range(3):
            gc.collect()
            await asyncio.sleep(0)
        for reference in futures:
            future = reference()
            future.set_result(7)
        assert {(await anext(events)).task_id for _ in ids} == set(ids)

    assert (await queue.get_task(ids[-1])).result == 7


@memory_only
@pytest.mark.slow
async def test_finished_tasks_and_waits_leave_nothing_behind(make_queue, handler):
    """S5.1: rounds of finished tasks and of waits that timed out do not add up in the queue."""
    queue = make_queue(work=succeed, other=handler, max_concurrent_tasks=8)
    await queue.start()
    blocked = await queue.enqueue(Other())

    async def round_of_work():
        for task_id in await queue.enqueue_all([Work(n) for n in range(50)]):
            await queue.wait(task_id)
        for _ in range(50):
            with pytest.raises(TimeoutError):
                await queue.wait(blocked, timeout=NOW)
        gc.collect()
        return sum(
            str(type(thing).__module__).startswith("durable_queue._core.engine")
            or isinstance(thing, asyncio.Future)
            for thing in gc.get_objects()
        )

    await round_of_work()
    second = await round_of_work()
    later = [await round_of_work() for _ in range(3)]
    handler.released.set()

    # Fewer when something of an earlier test has gone meanwhile.
    assert max(later) <= second
    await queue.wait(blocked)


@pytest.mark.parametrize("plain", [False, True])
async def test_results_of_completed_dependencies_can_be_read(make_queue, plain):
    """S5.8: by id; one that failed, or is no longer stored, is absent."""

    async def first(task, context):
        if task.n == 2:
            raise OSError
        return {"n": task.n} if task.n else None

    async def join(task, context):
        return await context.dependency_results()

    def join_in_thread(task, context):
        return context.call(context.dependency_results())

    queue = make_queue(other=first, work=join_in_thread if plain else join)
    nothing, one, failed = await queue.enqueue_all([Other(0), Other(1), Other(2)])
    joined = await queue.enqueue(Work(), depends_on=[one, nothing, failed], on_dependency_failure=RUN)
    await queue.start()
    assert (await queue.wait(joined)).result == {nothing: None, one: {"n": 1}}


async def test_the_context_tells_the_keys_and_the_attempt(queue):
    """S2.3: the idempotency key defaults to the task's id and is the same in every attempt."""
    seen = []

    async def work(task, context):
        seen.append((context.task_id, context.attempt, context.idempotency_key, context.deduplication_key))
        if context.attempt == 1:
            raise OSError

    plain = await submit(queue, work, retry_policy=tries(2))
    await queue.wait(plain)
    keyed = await queue.enqueue(Work(2), idempotency_key="i", deduplication_key="d")
    await queue.wait(keyed)

    assert seen == [
        (plain, 1, plain, None),
        (plain, 2, plain, None),
        (keyed, 1, "i", "d"),
        (keyed, 2, "i", "d"),
    ]


async def test_every_attempt_gets_a_task_of_its_own(queue):
    """S1.6: what a handler does to its task is not seen by the next attempt."""
    seen = []

    async def work(task, context):
        seen.append(list(task.value))
        task.value.append(context.attempt)
        if context.attempt == 1:
            raise OSError

    queue.register(Anything, work, retry_policy=tries(2))
    given = ["a"]
    task_id = await queue.enqueue(Anything(given))
    given.append("b")
    await queue.start()
    record = await queue.wait(task_id)

    assert seen == [["a"], ["a"]]
    assert record.payload == {"value": ["a"]}
