"""The last failures of a task on its record (S16.8)."""

import asyncio

import attrs
import pytest

from durable_queue import StoredTask, TaskStatus
from durable_queue.testing import advance, crash
from tests.core.engine.common import SECOND, memory_only, outcome, run_all, tries
from tests.core.engine.handlers import Handler
from tests.helpers.support import Other, Work

OFTEN = tries(9)


async def fail(task, context):
    """Fail with the number of the attempt."""
    raise ValueError(f"attempt {context.attempt}")


def texts(task):
    return [failure.error for failure in task.failures]


@pytest.mark.parametrize(
    ("most", "expected"), [(0, []), (1, ["attempt 5"]), (3, ["attempt 3", "attempt 4", "attempt 5"])]
)
async def test_the_last_failures_are_kept(make_queue, most, expected):
    """S16.8: oldest first, as many as the queue is told; the last failure is the last of them, and none by default."""
    queue = make_queue(failure_history=most) if most else make_queue()
    task = await outcome(queue, fail, retry_policy=tries(5))

    assert texts(task) == expected
    assert task.last_failure.error == "attempt 5"
    assert not most or task.failures[-1] == task.last_failure


async def test_whatever_ended_an_attempt_is_kept(make_queue, clock):
    """S16.8: an error, a time-out, a crash, a hand-off that failed and one without a report, over all restarts."""

    async def work(task, context):
        if context.attempt == 1:
            raise ValueError("an error")
        if context.attempt == 2:
            second.set()
            await asyncio.Event().wait()
        if context.attempt == 3:
            await handler(task, context)
        if context.attempt == 4:
            context.hand_off("printer")
        if context.attempt == 5:
            context.hand_off("unknown", deadline=clock.now() + SECOND)

    second, handler = asyncio.Event(), Handler()
    queue = make_queue(failure_history=9)
    queue.register(Work, work, timeout=SECOND)
    task_id = await queue.enqueue(Work(), retry_policy=OFTEN)
    await queue.start()
    await second.wait()
    clock.advance(SECOND)
    await handler.began.wait()
    await crash(queue)

    queue = make_queue(failure_history=9, work=work)
    await run_all(queue)
    await queue.fail_hand_off(task_id, "paper jam", reference="printer")
    await queue.drain()
    await advance(queue, clock, SECOND)

    task = await queue.wait(task_id)
    assert task.status is TaskStatus.COMPLETED
    assert [(failure.error_type, failure.attempt) for failure in task.failures] == [
        ("ValueError", 1),
        ("TaskTimeoutError", 2),
        ("TaskInterruptedError", 3),
        ("HandOffError", 4),
        ("HandOffExpiredError", 5),
    ]


async def test_a_kept_failure_is_small(make_queue):
    """S16.8: of a long text 1,000 characters and of a long traceback 3,000 are kept; the last failure has more."""

    async def fail_at_length(task, context):
        raise ValueError("x" * 50_000)

    queue = make_queue(failure_history=2)
    task = await outcome(queue, fail_at_length, retry_policy=tries(3))

    note = 40
    assert len(task.failures) == 2
    for failure in task.failures:
        assert 1_000 < len(failure.error) < 1_000 + note
        assert 3_000 < len(failure.stack_trace) < 3_000 + note
    assert len(task.last_failure.error) > 4_000


async def test_ends_without_an_attempt_add_nothing(make_queue):
    """S16.8: the history is of attempts; a task that fell with its dependency had none. A retry by hand keeps it."""
    queue = make_queue(failure_history=9, work=fail, other=fail)
    first = await queue.enqueue(Work())
    second = await queue.enqueue(Other(), depends_on=[first])
    await run_all(queue)
    assert (await queue.get_task(second)).failures == ()

    await queue.retry(first)
    assert texts(await queue.wait(first)) == ["attempt 1", "attempt 1"]


@memory_only
async def test_the_number_is_bounded(make_queue):
    """S16.8: a record is written whole at every change."""
    for wrong, kind in ((-1, ValueError), (101, ValueError), (True, TypeError), (None, TypeError)):
        with pytest.raises(kind, match="failure_history must be"):
            make_queue(failure_history=wrong)
    assert attrs.fields(StoredTask).failures.default == ()
