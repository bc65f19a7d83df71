"""What a handler's return means after it was asked to end (S5.10)."""

import asyncio
from contextlib import contextmanager, suppress
from contextvars import ContextVar

import pytest

from durable_queue import TaskStatus
from durable_queue.testing import MemoryEffects
from tests.core.engine.common import (
    GRACE,
    SECOND,
    assert_task,
    begin_stop,
    memory_only,
    outcome,
    settle,
    submit,
)

pytestmark = memory_only


ASKED = ContextVar("ASKED")


async def cancel(queue, clock, task_id):
    """Ask for the end as a user does."""
    await queue.cancel(task_id)


async def stop(queue, clock, task_id):
    """Ask for the end as a closing program does."""
    await begin_stop(queue, GRACE)
    clock.advance(GRACE)


async def time_out(queue, clock, task_id):
    """Ask for the end as a time-out does."""
    clock.advance(SECOND)


def await_request(context):
    """Block until the test has asked for the end, without looking at the request."""
    context.call(ASKED.get().wait())


def reads(context):
    """See the flag and return."""
    await_request(context)
    assert context.cancellation_requested


def waits(context):
    """Wait for the request and return."""
    context.call(context.wait_cancelled())


def counts(context):
    """See the flag, and return how much is done."""
    reads(context)
    return 3


def catches(context):
    """Catch the way out by mistake, and return how much is done."""
    with suppress(Exception):
        leaves(context)
    return 3


def leaves(context):
    """Leave by the way that the queue offers."""
    await_request(context)
    context.raise_if_cancelled()


async def ended(queue, clock, ask, end):
    """Run a plain function, ask it to end, and return the record as the queue has left it."""
    began, asked = asyncio.Event(), asyncio.Event()
    loop = asyncio.get_running_loop()

    def work(task, context):
        ASKED.set(asked)
        loop.call_soon_threadsafe(began.set)
        return end(context)

    task_id = await submit(queue, work, timeout=SECOND if ask is time_out else None)
    await began.wait()
    await ask(queue, clock, task_id)
    await settle()
    asked.set()
    await queue.stop()
    return await queue.get_task(task_id)


@pytest.mark.parametrize("end", [reads, waits, leaves, counts, catches])
@pytest.mark.parametrize(
    ("ask", "status", "error"),
    [
        (stop, TaskStatus.PENDING, None),
        (time_out, TaskStatus.FAILED, "TaskTimeoutError"),
        (cancel, TaskStatus.CANCELLED, "TaskCancelledError"),
    ],
)
async def test_a_handler_that_ends_because_it_was_asked_has_not_finished(
    make_queue, clock, ask, status, error, end
):
    """S5.10: half an upload is not a completed one."""
    record = await ended(make_queue(), clock, ask, end)

    assert record.status is status
    assert (record.last_failure and record.last_failure.error_type) == error


@pytest.mark.parametrize("ask", [stop, time_out, cancel])
async def test_a_handler_that_never_looked_has_finished(make_queue, clock, ask):
    """S5.10: what was done in spite of the request is done."""
    assert (await ended(make_queue(), clock, ask, await_request)).status is TaskStatus.COMPLETED


@pytest.mark.parametrize("ask", [stop, time_out, cancel])
async def test_a_handler_that_has_marked_its_effect_has_finished(make_queue, storage, clock, ask):
    """S5.10."""

    def marks(context):
        reads(context)
        MemoryEffects(storage).done(context, "paid")
        return "paid"

    assert_task(await ended(make_queue(), clock, ask, marks), "completed", result="paid")


@pytest.mark.parametrize("ask", [stop, time_out, cancel])
async def test_middleware_that_looks_does_not_undo_the_work_of_its_handler(make_queue, clock, ask):
    """S5.10."""
    seen = []

    @contextmanager
    def look(context):
        yield
        seen.append(context.cancellation_requested)

    record = await ended(make_queue(middleware=[look]), clock, ask, await_request)

    assert (record.status, seen) == (TaskStatus.COMPLETED, [True])


async def test_a_handler_that_was_not_asked_goes_on(make_queue, clock):
    """S5.10: `raise_if_cancelled` does nothing before a request, and reading False is no reason to end."""

    def work(context):
        context.raise_if_cancelled()
        assert not context.cancellation_requested

    async def wait(queue, clock, task_id):
        await queue.wait(task_id)

    assert (await ended(make_queue(), clock, wait, work)).status is TaskStatus.COMPLETED


async def test_a_coroutine_that_has_seen_the_request_and_returns_has_not_finished(queue):
    """S5.10."""

    async def work(task, context):
        await queue.cancel(context.task_id, force=False)
        await context.wait_cancelled()

    assert (await outcome(queue, work)).status is TaskStatus.CANCELLED
