"""Handlers that end together share a commit, and none waits for another (S3.8)."""

import sys
import threading

import pytest

from durable_queue import TaskStatus
from durable_queue._core.engine.queue_base import engine_of
from durable_queue.testing import run_until_idle
from tests.core.engine.handlers import succeed
from tests.helpers.support import Other, Work
from tests.helpers.waiting import DEADLINE, eventually

pytestmark = pytest.mark.parametrize("storage", ["memory", "sqlite"], indirect=True)


async def test_a_handler_that_ends_at_once_joins_the_outcomes_that_wait(make_queue, flaky, handler):
    """S3.8: otherwise the two slots would take turns from then on, with a commit for each task."""
    queue = make_queue(storage=flaky, work=succeed, other=handler, max_concurrent_tasks=2)
    held = await queue.enqueue(Other())
    await queue.start()
    await eventually(lambda: engine_of(queue).consumer.slots.running)
    claiming = flaky.gate("apply", nth=2)
    await queue.enqueue_all([Work()] * 21)
    await claiming.reached()
    engine_of(queue).consumer.slots.attempts[held].request_cancellation(force=True)
    await eventually(lambda: engine_of(queue).consumer.slots.ended)
    writes = flaky.calls["apply"]

    claiming.release()
    await run_until_idle(queue)

    assert flaky.calls["apply"] - writes == 11


@pytest.mark.skipif(not sys._is_gil_enabled(), reason="threads end at different times")
async def test_short_plain_functions_share_their_commits(make_queue, flaky):
    """S3.8: 100 commits at best, and 200 if the first to end goes alone."""
    queue = make_queue(storage=flaky, work=lambda task, context: None, max_concurrent_tasks=4)
    await queue.enqueue_all([Work()] * 400)

    await queue.start()
    await run_until_idle(queue)

    assert (await queue.counts())[TaskStatus.COMPLETED] == 400
    assert flaky.calls["apply"] < 150


async def test_plain_functions_that_wait_for_each_other_all_begin(make_queue):
    """S3.8: also in threads that were idle, of which only one is woken at a time."""
    barrier = threading.Barrier(8, timeout=DEADLINE)
    queue = make_queue(work=lambda task, context: barrier.wait(), max_concurrent_tasks=8)
    await queue.enqueue_all([Work()] * 40)

    await queue.start()
    await run_until_idle(queue)

    assert (await queue.counts())[TaskStatus.COMPLETED] == 40


async def test_an_outcome_does_not_wait_for_the_next_function_of_its_thread(make_queue):
    """S3.8."""
    barrier, over = threading.Barrier(2, timeout=DEADLINE), threading.Event()
    steps = [barrier.wait, lambda: None, lambda: over.wait(DEADLINE)]
    queue = make_queue(work=lambda task, context: steps[task.n](), max_concurrent_tasks=2)
    await queue.start()
    for _ in range(10):
        await queue.wait_all(await queue.enqueue_all([Work(0), Work(0)]))
        over.clear()
        short, long = await queue.enqueue_all([Work(1), Work(2)])

        await queue.wait(short)

        assert (await queue.get_task(long)).status is TaskStatus.RUNNING
        over.set()
        await queue.wait(long)
