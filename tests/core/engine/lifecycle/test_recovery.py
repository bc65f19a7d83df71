"""Start and what it does with tasks whose process has ended (S7.1, S7.2, S7.3, S7.10)."""

import asyncio

import pytest

from durable_queue import (
    DependencyFailurePolicy,
    QueueInUseError,
    QueueStateError,
    RunState,
    StorageError,
    TaskCancelled,
    TaskFailed,
    TaskRetryScheduled,
    TaskStarted,
    TaskStatus,
)
from durable_queue.testing import WRITES, collect_events, crash
from tests.core.engine.common import (
    GRACE,
    HOUR,
    NOW,
    SECOND,
    assert_task,
    begin_stop,
    kinds,
    leave_running,
    memory_only,
    registered,
    run_all,
    settle,
    started,
    statuses,
    tries,
)
from tests.core.engine.handlers import Handler, succeed
from tests.helpers.support import Work


@pytest.fixture
def queue(make_queue):
    return registered(make_queue())


async def interrupted(queue, storage, fields=None, **options):
    """Enqueue a task and leave it as a crash does, with further `fields`; return its id."""
    task_id = await queue.enqueue(Work(), **options)
    await leave_running(storage, task_id, **fields or {})
    return task_id


async def test_an_interrupted_task_is_retried_by_its_policy(make_queue, storage, clock):
    """S7.2: it counts as a failed attempt, without asking retry_if or retry_delay; the idempotency key stays."""

    async def work(task, context):
        return [context.attempt, context.idempotency_key, context.cancellation_requested]

    asked = []
    queue = registered(make_queue(), work, retry_if=asked.append, retry_delay=asked.append)
    task_id = await interrupted(queue, storage, retry_policy=tries(2, SECOND), idempotency_key="same")
    with collect_events(queue) as events:
        await queue.start()
        record = await queue.get_task(task_id)
    assert_task(record, "retryScheduled", attempts=1, interruptions=1, error_type="TaskInterruptedError")
    assert record.next_attempt_at == clock.now() + SECOND
    assert "interrupted" in record.last_failure.error
    assert [(type(one), one.task_id, one.attempt) for one in events] == [(TaskRetryScheduled, task_id, 1)]
    assert asked == []

    clock.advance(SECOND)
    assert_task(await queue.wait(task_id), "completed", attempts=2, result=[2, "same", False])


async def test_an_interrupted_task_fails_when_its_attempts_are_spent(queue, storage, clock):
    """S7.2: failed with an error that says so, when start returns; dependents settle by their policy."""
    clock.advance(SECOND)
    task_id = await interrupted(queue, storage)
    cancelled = await queue.enqueue(Work(), depends_on=[task_id])
    fail, run = DependencyFailurePolicy.FAIL, DependencyFailurePolicy.RUN
    failed = await queue.enqueue(Work(), depends_on=[cancelled], on_dependency_failure=fail)
    runs = await queue.enqueue(Work(), depends_on=[task_id], on_dependency_failure=run)
    clock.advance(SECOND)
    with collect_events(queue, TaskFailed, TaskCancelled) as events:
        await queue.start(paused=True)
    record = await queue.get_task(task_id)
    assert_task(record, "failed", error_type="TaskInterruptedError", updated_at=clock.now())
    assert await statuses(queue, [cancelled, failed, runs]) == ["cancelled", "failed", "pending"]
    assert (await queue.get_task(failed)).last_failure.cause_task_id == task_id
    assert [event.task_id for event in events] == [task_id, cancelled, failed]


@memory_only
@pytest.mark.parametrize(
    ("most", "before", "status"),
    [(3, 2, "retryScheduled"), (3, 3, "failed"), (0, 0, "failed"), (None, 1000, "retryScheduled")],
)
async def test_interruptions_are_bounded(make_queue, storage, most, before, status):
    """S7.2: above max_interruptions, by default 3, a task fails however many attempts its policy has left."""
    queue = registered(make_queue(**({} if most == 3 else {"max_interruptions": most})))
    task_id = await interrupted(queue, storage, {"interruptions": before}, retry_policy=tries(9))
    await queue.start(paused=True)
    assert_task(await queue.get_task(task_id), status, interruptions=before + 1)


@pytest.mark.parametrize(("before", "status"), [(2, TaskStatus.COMPLETED), (3, TaskStatus.FAILED)])
async def test_rerun_interrupted_uses_up_no_attempt(make_queue, storage, before, status):
    """S7.10: with rerun_interrupted only max_interruptions bounds it; the attempt is given back."""
    queue = registered(make_queue(), rerun_interrupted=True)
    task_id = await interrupted(queue, storage, {"interruptions": before}, expires_in=HOUR)
    await queue.start()
    record = await queue.wait(task_id)
    assert (record.status, record.attempts, record.interruptions) == (status, 1, before + 1)
    assert record.last_failure.error_type == "TaskInterruptedError"


async def test_recovery_goes_in_batches_of_a_hundred_by_key(make_queue, storage, flaky):
    """S7.1: each batch has left running before the next is read, which begins behind it; hand-offs stay."""
    pages = []

    async def get_by_status(status, *, limit=None, after=None):
        page = await storage.get_by_status(status, limit=limit, after=after)
        if limit and status is TaskStatus.RUNNING:
            running = await storage.get_by_status(status) if after else []
            pages.append((limit, len(page), sum(task.sequence <= after.sequence for task in running)))
        return page

    flaky.get_by_status = get_by_status
    queue = make_queue(work=succeed, storage=flaky, max_concurrent_tasks=8)
    ids = await queue.enqueue_all([Work(n) for n in range(250)], retry_policy=tries(9))
    await leave_running(storage, *ids)
    await leave_running(storage, *ids[::5], hand_off_reference="outside")

    await queue.start(paused=True)
    # The limit, the size of the page, and how many tasks before it are still running.
    assert pages[:4] == [(100, 100, 0), (100, 100, 20), (100, 50, 40), (100, 0, 50)]
    assert len(await queue.hand_offs()) == 50
    counts = await queue.counts()
    assert (counts[TaskStatus.RUNNING], counts[TaskStatus.RETRY_SCHEDULED]) == (50, 200)


async def test_nothing_is_claimed_before_everything_is_recovered(make_queue, storage):
    """S7.1: start recovers, then claims."""
    queue = make_queue(work=succeed, max_concurrent_tasks=4)
    ids = await queue.enqueue_all([Work(n) for n in range(110)], retry_policy=tries(9))
    await leave_running(storage, *ids)
    with collect_events(queue, TaskRetryScheduled, TaskStarted) as events:
        await run_all(queue)
    assert kinds(events) == [TaskRetryScheduled] * 110 + [TaskStarted] * 110


@pytest.mark.parametrize("operation", ["acquire_consumer", "get_by_status", "apply", "take_unreadable"])
@pytest.mark.parametrize("error", [OSError, StorageError])
async def test_a_storage_error_in_recovery_goes_to_the_caller_of_start(
    make_queue, storage, flaky, operation, error
):
    """S7.3, S10.3, S7.1: the queue stays idle and holds no claim, nothing runs; a second start recovers."""
    queue, other = make_queue(work=succeed, storage=flaky), make_queue(storage=flaky)
    task_id = await interrupted(queue, storage, retry_policy=tries(9))
    flaky.fail(operation, error=error("no disk"))
    with pytest.raises(error, match="no disk"):
        await queue.start()
    assert queue.run_state is RunState.IDLE
    await settle()
    assert (await queue.get_task(task_id)).attempts == 1
    await other.start(paused=True)
    await other.stop()
    await queue.start()
    assert_task(await queue.wait(task_id), "completed", attempts=2)


async def test_what_was_recovered_before_an_error_stays(make_queue, storage, flaky):
    """S7.1: an error in the second batch leaves the first one recovered, once."""
    queue = make_queue(work=succeed, storage=flaky)
    ids = await queue.enqueue_all([Work(n) for n in range(120)], retry_policy=tries(9))
    await leave_running(storage, *ids)
    flaky.fail("get_by_status", nth=2)
    with pytest.raises(StorageError):
        await queue.start()
    counts = await queue.counts()
    assert (counts[TaskStatus.RUNNING], counts[TaskStatus.RETRY_SCHEDULED]) == (20, 100)
    await queue.start(paused=True)
    tasks = await queue.get_tasks()
    assert {(task.status, task.interruptions) for task in tasks} == {(TaskStatus.RETRY_SCHEDULED, 1)}


async def test_an_answer_that_was_lost_does_not_count_twice(make_queue, storage, flaky):
    """S7.1: a batch that was written although its answer was an error is not interrupted again."""
    queue = make_queue(work=succeed, storage=flaky)
    task_id = await interrupted(queue, storage, retry_policy=tries(9))
    flaky.fail(WRITES, after_commit=True)
    try:
        await queue.start()
    except StorageError:
        await queue.start()
    record = await queue.wait(task_id)
    assert (record.attempts, record.interruptions) == (2, 1)


async def test_a_second_start_is_refused_and_touches_nothing(make_queue, storage, handler):
    """S7.1, S7.9: whether of the running queue or of others; the running task is left alone."""
    queue, other = make_queue(), make_queue()
    task_id = await started(queue, handler)
    before = await storage.get(task_id)
    with pytest.raises(QueueStateError, match="running"):
        await queue.start()
    refusals = await asyncio.gather(other.start(), make_queue().start(), return_exceptions=True)
    assert kinds(refusals) == [QueueInUseError] * 2

    assert await storage.get(task_id) == before
    assert (queue.run_state, other.run_state) == (RunState.RUNNING, RunState.IDLE)
    handler.released.set()
    await queue.wait(task_id)
    await queue.stop()
    await other.start()


async def test_start_paused_recovers_and_starts_nothing(queue, storage):
    """S7.4: tasks found running are recovered at once and run after resume."""
    ids = [await interrupted(queue, storage, retry_policy=tries(9)) for _ in range(2)]
    await queue.start(paused=True)
    await settle()
    for task_id in ids:
        assert_task(await queue.get_task(task_id), "retryScheduled")
    await queue.resume()
    assert [(await queue.wait(task_id)).attempts for task_id in ids] == [2, 2]


async def test_an_interrupted_task_without_a_handler_is_recovered_too(queue, make_queue, storage):
    """S7.2: recovery knows only the record; a type that is not registered any more changes nothing."""
    task_id = await interrupted(queue, storage, retry_policy=tries(9))
    await make_queue().start(paused=True)
    assert_task(await queue.get_task(task_id), "retryScheduled")


@pytest.mark.parametrize(
    ("is_late", "writes", "interruptions"), [(False, True, 0), (True, True, 1), (False, False, 1)]
)
async def test_an_end_with_a_stopped_queue_is_no_interruption(
    make_queue, storage, flaky, clock, is_late, writes, interruptions
):
    """S7.12: it does not count, unless the attempt was past its timeout or the stop could not write it down."""
    task_id = None
    for evening in range(1, 4):
        queue, handler = make_queue(storage=flaky, max_interruptions=3), Handler(swallows=9)
        queue.register(Work, handler, rerun_interrupted=True, timeout=GRACE)
        task_id = task_id or await queue.enqueue(Work())
        await queue.start()
        await handler.began.wait()
        if is_late:
            clock.advance(GRACE)
            await handler.cancelled.wait()
        stopping = await begin_stop(queue, NOW)
        await settle()
        if not writes:
            flaky.fail_until_cleared(WRITES)
        clock.advance(SECOND)
        assert await stopping == [task_id]
        flaky.clear()
        await crash(queue)
        queue = make_queue(storage=flaky, max_interruptions=3)
        queue.register(Work, handler, rerun_interrupted=True)
        handler.released.set()
        await storage.release_consumer()
        await queue.start(paused=True)
        task = await queue.get_task(task_id)
        assert_task(task, "pending", attempts=0, interruptions=evening * interruptions)
        assert task.last_failure.error_type == "TaskInterruptedError"
        await queue.close()
