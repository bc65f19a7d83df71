"""`context.postpone`: the task comes back later, without a slot and without using up an attempt."""

import asyncio
from datetime import datetime

import pytest

from durable_queue import ReasonKind, TaskPostponed
from durable_queue.testing import advance
from tests.core.engine.common import (
    HOUR,
    MINUTE,
    SECOND,
    assert_task,
    leave_running,
    memory_only,
    outcome,
    run_all,
    submit,
    tries,
)
from tests.core.engine.handlers import succeed
from tests.helpers.support import Other, Work


def postponing(times):
    left = iter(range(times))

    def handler(task, context):
        if next(left, None) is not None:
            context.postpone(delay=HOUR)
        return "done"

    return handler


async def test_a_postponed_task_begins_anew_and_does_not_expire(queue, storage, clock):
    """S20.6."""
    queue.register(Work, postponing(3), retry_policy=tries(2), timeout=MINUTE)
    task_id = await queue.enqueue(Work(), expires_in=MINUTE)
    await leave_running(storage, task_id)
    with queue.subscribe(TaskPostponed) as events:
        assert (await run_all(queue)).scheduled == 1
        assert [event.next_attempt_at for event in events.take()] == [clock.now() + HOUR]
    assert_task(await queue.get_task(task_id), "retryScheduled", attempts=0, interruptions=0, result=None)
    assert [reason.kind for reason in (await queue.explain(task_id)).reasons] == [ReasonKind.POSTPONED]
    await advance(queue, clock, 2 * HOUR)
    assert_task(await queue.wait(await queue.retry(task_id)), "completed", attempts=1, result="done")


@pytest.mark.parametrize("restarts", [False, True])
async def test_drain_never_waits_for_it(make_queue, clock, restarts):
    """S20.6: though for other tasks within its horizon."""
    queue = make_queue(other=succeed)
    await submit(queue, postponing(9))
    await queue.drain()
    if restarts:
        await queue.stop()
        await run_all(queue := make_queue(other=succeed))
    await queue.enqueue(Other(), delay=MINUTE)
    draining = asyncio.create_task(queue.drain(within=2 * HOUR, retries=restarts))
    await queue.drain()
    await queue.drain()
    clock.advance(MINUTE)
    assert (await draining).scheduled == 1


@pytest.mark.parametrize("status", ["failed", "cancelled"])
async def test_an_error_or_a_cancellation_comes_first(queue, status):
    async def handler(task, context):
        context.postpone(delay=HOUR)
        assert status != "failed"
        await queue.cancel(context.task_id)

    assert_task(await outcome(queue, handler), status, attempts=1)


@memory_only
@pytest.mark.parametrize(("ahead", "delay"), [(HOUR, HOUR), (-SECOND, SECOND)])
async def test_a_time_is_at_least_a_second_ahead(queue, clock, ahead, delay):
    task_id = await submit(queue, lambda task, context: context.postpone(until=clock.now() + ahead))
    await queue.drain()
    assert (await queue.get_task(task_id)).next_attempt_at == clock.now() + delay


@memory_only
@pytest.mark.parametrize(
    ("call", "text"),
    [
        (lambda context: context.postpone(), "one of them"),
        (lambda context: context.postpone(delay=SECOND / 2), "at least a second"),
        (lambda context: context.postpone(until=datetime.fromisoformat("2031-01-01")), "naive"),
        (lambda context: [context.hand_off(), context.postpone(delay=HOUR)], "not both"),
        (lambda context: [context.postpone(delay=HOUR), context.hand_off()], "not both"),
    ],
)
async def test_wrong_use_raises(queue, call, text):
    assert text in (await outcome(queue, lambda task, context: call(context))).last_failure.error


async def test_an_earlier_failure_does_not_move_a_postponement_with_the_clock(queue, clock):
    """S12.5: it keeps its time, as one without a failure does."""
    until = clock.now() + HOUR

    async def work(task, context):
        if context.attempt == 1:
            raise ConnectionError
        context.postpone(until=until)

    task_id = await submit(queue, work, retry_policy=tries(2))
    await queue.drain()
    await queue.stop()
    clock.set(clock.now() - 5 * HOUR)
    await run_all(queue)
    assert_task(await queue.get_task(task_id), "retryScheduled", next_attempt_at=until)
