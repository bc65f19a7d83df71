"""`try_for` and `try_until`: no attempt starts after the limit (S8.4 to S8.7)."""

import math

import pytest

from durable_queue import (
    DeadReason,
    ManualGate,
    QueueStorageFailure,
    TaskCancelled,
    TaskFailedError,
    TaskRetryScheduled,
    TaskStateError,
    TaskStatus,
)
from durable_queue._core.engine.queue_base import engine_of
from durable_queue.testing import advance, collect_events, run_until_idle
from tests.core.engine.common import (
    HOUR,
    MINUTE,
    SECOND,
    TICK,
    assert_task,
    atomic_only,
    kinds,
    leave_running,
    memory_only,
    run_all,
    settle,
    statuses,
    tries,
)
from tests.core.engine.handlers import Failing, Handler, fail, hand_off, succeed
from tests.helpers.support import Other, Work
from tests.helpers.waiting import eventually

LIMIT = 10 * MINUTE
LATE = {"retry_policy": tries(5, HOUR), "try_for": LIMIT}
"""The options of a task whose first retry would come after its limit."""


async def assert_expires_on_time(queue, clock, task_id, after=LIMIT):
    await advance(queue, clock, after - TICK)
    assert not (await queue.get_task(task_id)).status.is_terminal
    await advance(queue, clock, TICK)
    assert_task(await queue.get_task(task_id), "cancelled", error_type="TaskExpiredError")


@pytest.mark.parametrize("failure_history", [0, 1, 9])
async def test_endless_retries_end_at_the_limit_and_leave_the_last_error(make_queue, clock, failure_history):
    """S8.4: the sixth attempt would be due at the very limit."""
    queue = make_queue(work=fail, other=succeed, failure_history=failure_history)
    task_id = await queue.enqueue(Work(), retry_policy=tries(math.inf, 2 * MINUTE), try_for=LIMIT)
    dependent = await queue.enqueue(Other(), depends_on=[task_id])
    await run_all(queue)

    await assert_expires_on_time(queue, clock, task_id)

    [letter] = await queue.dead_letters()
    assert (letter.task.id, letter.reason, letter.task.attempts) == (task_id, DeadReason.EXPIRED, 5)
    assert [one.attempt for one in letter.task.failures] == ([1, 2, 3, 4, 5] if failure_history > 1 else [5])
    assert letter.task.last_failure.error == "had not succeeded by 2030-01-01 00:10:00+00:00"
    assert await statuses(queue, [dependent]) == ["cancelled"]
    with pytest.raises(TaskFailedError, match="TaskExpiredError, after RuntimeError on attempt 5") as raised:
        await queue.result(task_id)
    assert "RuntimeError: no" in str(raised.value.__cause__)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("awaited", ["retry", "postponement", "gate", "closing gate", "release", "resume"])
async def test_a_task_that_has_been_tried_expires_whatever_it_waits_for(make_queue, clock, awaited, restarts):
    """S8.2, S8.4, S8.5: a new consumer finds the limit too."""
    gate = ManualGate()

    async def work(task, context):
        if awaited == "postponement":
            return context.postpone(delay=HOUR)
        raise OSError if context.attempt == 2 else RuntimeError

    async def start():
        queue = make_queue(gates={"network": gate})
        queue.register(Work, work, requires={"network"}, defer_on={OSError: "network"})
        await run_all(queue)
        return queue

    queue = await start()
    wait = HOUR if awaited == "retry" else MINUTE
    task_id = await queue.enqueue(Work(), retry_policy=tries(5, wait), try_for=LIMIT)
    await queue.drain()
    if awaited == "gate":
        gate.close()
    elif awaited == "release":
        await queue.hold(task_id)
    elif awaited == "closing gate":
        await advance(queue, clock, MINUTE)
        assert not gate.is_open
    if restarts:
        await queue.close()
        queue = await start()
    if awaited == "resume":
        await queue.pause()

    await assert_expires_on_time(
        queue, clock, task_id, (await queue.get_task(task_id)).try_until - clock.now()
    )


@atomic_only
async def test_a_task_that_waits_for_its_turn_expires_and_the_next_one_starts(make_queue, clock):
    """S8.4, S32.1."""
    queue = make_queue(work=fail, other=succeed)
    first = await queue.enqueue(Work(), group="g", in_order="skip_failed", **LATE)
    second = await queue.enqueue(Other(), group="g", in_order="skip_failed", try_for=MINUTE)
    third = await queue.enqueue(Other(), group="g", in_order="skip_failed")
    await run_all(queue)

    await assert_expires_on_time(queue, clock, second, MINUTE)
    assert await statuses(queue, [first, third]) == ["retryScheduled", "waiting"]
    await assert_expires_on_time(queue, clock, first, LIMIT - MINUTE)

    assert await statuses(queue, [third]) == ["completed"]


@pytest.mark.parametrize(
    ("attempts", "error", "status"),
    [(2, None, "completed"), (2, OSError, "cancelled"), (1, OSError, "failed")],
)
async def test_a_running_attempt_goes_on_but_gets_no_retry(make_queue, clock, attempts, error, status):
    """S8.5."""
    handler = Handler()

    async def work(task, context):
        await handler(task, context)
        if error:
            raise error

    queue = make_queue(work=work)
    task_id = await queue.enqueue(Work(), retry_policy=tries(attempts), try_for=LIMIT)
    await queue.start()
    await handler.began.wait()
    clock.advance(HOUR)
    await settle()
    assert_task(await queue.get_task(task_id), "running", cancel_requested=False)

    with collect_events(queue, TaskRetryScheduled, TaskCancelled) as events:
        handler.released.set()
        assert_task(await queue.wait(task_id), status, attempts=1)

    assert kinds(events) == ([TaskRetryScheduled, TaskCancelled] if status == "cancelled" else [])


async def test_a_hand_off_goes_on_but_gets_no_retry(make_queue, clock):
    """S8.5."""
    queue = make_queue(work=hand_off)
    ids = await queue.enqueue_all([Work(1), Work(2)], retry_policy=tries(2), try_for=LIMIT)
    await run_all(queue)
    await advance(queue, clock, HOUR)

    await queue.complete_hand_off(ids[0], reference="r1")
    await queue.fail_hand_off(ids[1], reference="r1", error="no")

    assert await statuses(queue, ids) == ["completed", "cancelled"]


@pytest.mark.parametrize("attempts", [1, 2])
async def test_an_interrupted_task_is_not_run_again_after_its_limit(make_queue, storage, clock, attempts):
    """S8.2, S8.4: that is so although the interruption uses up no attempt."""
    handler = Failing(0)
    queue = make_queue()
    queue.register(Work, handler, rerun_interrupted=True)
    task_id = await queue.enqueue(Work(), **LATE)
    await leave_running(storage, task_id, attempts=attempts, started_at=clock.now())
    clock.advance(LIMIT)

    await run_all(queue)

    assert_task(task := await queue.get_task(task_id), "cancelled", error_type="TaskExpiredError")
    assert ([one.error_type for one in task.failures], handler.starts) == (["TaskInterruptedError"], 0)


@memory_only
async def test_a_retry_is_not_called_if_the_limit_passes_while_its_claim_is_written(
    make_queue, storage, clock
):
    """S8.4."""
    handler, apply = Failing(1), storage.apply

    async def slow_apply(changes):
        await apply(changes)
        if any(change.task.attempts == 2 for change in changes):
            clock.advance(LIMIT)

    storage.apply = slow_apply
    queue = make_queue(work=handler)
    task_id = await queue.enqueue(Work(), retry_policy=tries(2), try_for=LIMIT)
    await queue.start()

    assert_task(await queue.wait(task_id), "cancelled", attempts=1, error_type="TaskExpiredError")
    assert handler.starts == 1


async def test_the_key_is_free_from_the_limit_on_even_without_a_consumer(make_queue, clock):
    """S8.3."""
    queue = make_queue(work=fail)
    first = await queue.enqueue(Work(), deduplication_key="k", **LATE)
    await run_all(queue)
    await queue.stop()

    clock.advance(LIMIT)
    second = await queue.enqueue(Work(), deduplication_key="k")

    assert await statuses(queue, [first, second]) == ["cancelled", "pending"]


@memory_only
async def test_more_tasks_than_a_batch_expire_at_the_next_start(make_queue, clock):
    """S8.2: they are held, so that no claim comes across them."""
    queue = make_queue(work=fail)
    await queue.enqueue_all([Work(n) for n in range(250)], group="g", **LATE)
    await run_all(queue)
    await queue.hold(group="g")
    await queue.close()
    clock.advance(LIMIT)

    await run_all(queue := make_queue(work=fail))

    assert (await queue.counts())[TaskStatus.CANCELLED] == 250


@memory_only
async def test_more_tasks_than_a_batch_expire_together(make_queue, clock):
    queue = make_queue(work=fail)
    await queue.enqueue_all([Work(n) for n in range(250)], **LATE)
    await run_all(queue)

    await advance(queue, clock, LIMIT)

    assert (await queue.counts())[TaskStatus.CANCELLED] == 250


async def test_a_limit_is_not_forgotten_when_the_write_of_the_expiry_fails(make_queue, flaky, clock):
    """S8.4, S10.1."""
    queue = make_queue(work=fail, storage=flaky)
    task_id = await queue.enqueue(Work(), **LATE)
    await run_all(queue)
    flaky.fail(["apply", "update"], times=1)

    with collect_events(queue, QueueStorageFailure) as failures:
        clock.advance(LIMIT)
        await eventually(lambda: failures)
    clock.advance(MINUTE)

    assert_task(await queue.wait(task_id), "cancelled", error_type="TaskExpiredError")


@memory_only
async def test_the_consumer_keeps_nothing_for_the_limits_of_tasks_that_have_ended(make_queue, clock):
    queue = make_queue(work=Failing(50))
    ids = await queue.enqueue_all([Work(n) for n in range(50)], retry_policy=tries(2, SECOND), try_for=HOUR)
    await run_all(queue)
    await queue.cancel(ids[0])
    await queue.delete(ids[0])

    await advance(queue, clock, SECOND)

    timers = engine_of(queue).consumer.timers
    assert (timers._deadlines.by_id, timers._deadlines._heap) == ({}, [])


@atomic_only
async def test_expires_in_limits_only_the_first_attempt_beside_try_for(make_queue, clock):
    """S8.1, S8.4."""
    queue = make_queue(work=fail)
    both = {"retry_policy": tries(99, 4 * MINUTE), "expires_in": MINUTE, "try_for": LIMIT}
    tried, held = await queue.enqueue_all([Work(1), Work(2)], **both)
    await queue.hold(held)
    await run_all(queue)

    await assert_expires_on_time(queue, clock, held, MINUTE)
    await assert_expires_on_time(queue, clock, tried, LIMIT - MINUTE)

    assert [(await queue.get_task(one)).attempts for one in (held, tried)] == [0, 3]


async def test_a_retry_of_a_waiting_task_keeps_its_limit(make_queue, clock):
    """S8.7."""
    queue = make_queue(work=fail)
    task_id = await queue.enqueue(Work(), **LATE)
    await run_all(queue)
    with pytest.raises(TaskStateError, match="expires at 2030-01-01 00:10:00 UTC"):
        await queue.reschedule(task_id, delay=LIMIT)

    await queue.retry(task_id)
    await assert_expires_on_time(queue, clock, task_id)
    assert (await queue.get_task(task_id)).attempts == 2


@atomic_only
async def test_a_replacing_call_brings_its_own_limit(make_queue, clock):
    """S2.16."""
    queue = make_queue(work=fail)
    task_id = await queue.enqueue(Work(1), deduplication_key="k", replace=True, try_for=MINUTE)
    await queue.enqueue(Work(2), deduplication_key="k", replace=True, **LATE)
    await run_all(queue)

    await assert_expires_on_time(queue, clock, task_id)


@memory_only
async def test_explain_promises_no_retry_that_would_come_too_late(make_queue, clock):
    """S8.7."""
    queue = make_queue(work=fail)
    task_id = await queue.enqueue(Work(), retry_policy=tries(5, 6 * MINUTE), try_for=LIMIT)
    await run_all(queue)

    async def told():
        explanation = await queue.explain(task_id)
        return explanation.short, explanation.sentence.partition("(work) ")[2].replace("2030-01-01 ", "")

    limit = "It will be cancelled unless it starts again by 00:10:00 UTC."
    assert await told() == (
        "Retrying in 6 min",
        f"waits until 00:06:00 UTC for attempt 2 of 5, after RuntimeError on attempt 1. {limit}",
    )
    await advance(queue, clock, 6 * MINUTE)
    assert await told() == (
        "Expires in 4 min",
        f"would not be retried before 00:12:00 UTC, after RuntimeError on attempt 2. {limit}",
    )
    await advance(queue, clock, 4 * MINUTE)
    short, sentence = await told()
    assert short == "Expired"
    assert sentence.startswith(
        "was cancelled at 00:10:00 UTC, because it had not succeeded in time; its last error was RuntimeError."
    )


@memory_only
async def test_the_log_warns_only_of_a_task_that_has_failed_until_its_limit(make_queue, clock, caplog):
    """S8.4."""
    queue = make_queue(work=fail)
    failing, held = await queue.enqueue_all([Work(1), Work(2)], **LATE)
    await queue.hold(held)
    await run_all(queue)

    await advance(queue, clock, LIMIT)

    assert await statuses(queue, [failing, held]) == ["cancelled", "cancelled"]
    assert caplog.messages == [
        f"task {failing!r} of type 'work' has expired, after RuntimeError on attempt 1"
    ]


@memory_only
@pytest.mark.parametrize(("attempts", "count"), [(1, 1), (2, 0)])
async def test_a_limit_without_retries_gets_one_warning_at_a_failure(make_queue, caplog, attempts, count):
    queue = make_queue(work=fail)
    await queue.enqueue_all([Work(1), Work(2)], retry_policy=tries(attempts), try_for=LIMIT)

    await run_all(queue)

    assert sum("give no retries" in message for message in caplog.messages) == count


@memory_only
async def test_the_event_of_a_closed_gate_has_the_number_of_the_attempt(make_queue):
    """S8.5, S14.6."""

    async def work(task, context):
        raise OSError if context.attempt == 2 else RuntimeError

    queue = make_queue(gates={"network": ManualGate()})
    queue.register(Work, work, requires={"network"}, defer_on={OSError: "network"})
    await queue.enqueue(Work(), retry_policy=tries(5), try_for=LIMIT)

    with collect_events(queue, TaskRetryScheduled) as events:
        await queue.start()
        await run_until_idle(queue)

    assert [event.attempt for event in events] == [1, 2]


@memory_only
@pytest.mark.parametrize(
    ("options", "error", "text"),
    [
        ({"try_for": 60, "delay": 60}, ValueError, "try_for counts from the enqueue"),
        ({"try_for": -1}, ValueError, "try_for"),
        ({"try_for": "ten minutes"}, TypeError, "try_for"),
        ({"try_until": 600}, TypeError, "try_until"),
        ({"try_for": 60, "try_until": 600}, ValueError, "give try_until or try_for, not both"),
    ],
)
async def test_a_limit_that_makes_no_sense_is_refused(make_queue, options, error, text):
    """S8.4."""
    queue = make_queue(work=succeed)

    with pytest.raises(error, match=text):
        await queue.enqueue(Work(), **options)

    assert await queue.get_tasks() == []
