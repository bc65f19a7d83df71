"""Loads of every kind while a write or a read fails somewhere: nothing is lost, nothing runs twice (S10, S10.5)."""

import asyncio
import random
from collections import Counter
from contextlib import suppress
from datetime import timedelta

import pytest

from durable_queue import RetryPolicy, StorageError, TaskGraph, TaskStatus
from durable_queue.testing import OPERATIONS, WRITES, FlakyStorage, collect_events, run_until_idle
from tests.core.engine.common import HOUR, in_process
from tests.core.engine.fault_support import time_goes_on
from tests.core.engine.handlers import Counting
from tests.helpers.support import Work

pytestmark = pytest.mark.slow

READS = OPERATIONS - WRITES - {"acquire_consumer", "release_consumer", "close"}
ENDS = {
    TaskStatus.COMPLETED: "TaskCompleted",
    TaskStatus.FAILED: "TaskFailed",
    TaskStatus.CANCELLED: "TaskCancelled",
}

"""Where a test has many variants, the storages that take no time."""


async def mixed_load(queue, expected):
    """Enqueue, cancel and submit while tasks run, complete, fail and are retried; note what was acknowledged."""

    async def enqueue(n, ends=TaskStatus.COMPLETED, **options):
        try:
            task_id = await queue.enqueue(Work(n), **options)
        except StorageError:
            return None
        expected[task_id] = ends
        return task_id

    async def cancel(task_id):
        if task_id is None:
            return
        expected[task_id] = None
        try:
            await queue.cancel(task_id)
        except StorageError:
            del expected[task_id]
        else:
            expected[task_id] = TaskStatus.CANCELLED

    async def graph():
        nodes = TaskGraph()
        first = nodes.add(Work(20))
        second = nodes.add(Work(21), depends_on=[first])
        nodes.add(Work(22), depends_on=[first, second])
        with suppress(StorageError):
            ids = await queue.enqueue_graph(nodes)
            expected.update(dict.fromkeys(ids.values(), TaskStatus.COMPLETED))

    later = await enqueue(1, delay=HOUR)
    parent = await enqueue(2, retry_policy=RetryPolicy.fixed(max_attempts=2, delay=timedelta(0)))
    await enqueue(3, depends_on=[parent] if parent else [])
    await asyncio.gather(cancel(later), graph(), enqueue(4), enqueue(5), enqueue(9, TaskStatus.FAILED))


async def check_load(queue, clock):
    handler = Counting({2: 1, 9: 1})
    queue.register(Work, handler)
    expected = {}
    with collect_events(queue) as events:
        async with time_goes_on(queue, clock):
            await mixed_load(queue, expected)
            for task_id, status in expected.items():
                assert (await queue.wait(task_id)).status is status
            await run_until_idle(queue)
            stored = {task.id: task for task in await queue.get_tasks()}
        seen = Counter((type(event).__name__, getattr(event, "task_id", "")) for event in events)
    assert expected.keys() <= stored.keys()
    for task_id, task in stored.items():
        assert task.status.is_terminal or (task_id not in expected and task.next_attempt_at is not None)
        # Every record has its events, once: one that a caller was given an error for as well.
        assert seen[("TaskEnqueued", task_id)] == 1
        assert seen[("TaskStarted", task_id)] == task.attempts
        if task.status.is_terminal:
            assert seen[(ENDS[task.status], task_id)] == 1
    starts = Counter(handler.starts)
    assert starts == Counter(task.payload["n"] for task in stored.values() for _ in range(task.attempts))
    assert all(starts[n] <= (2 if n == 2 else 1) for n in starts)
    assert starts[1] == 0


@pytest.mark.parametrize("after_commit", [False, True])
@pytest.mark.parametrize("nth", range(1, 14))
async def test_a_write_that_fails_at_any_point_of_a_mixed_load(make_queue, clock, nth, after_commit, flaky):
    """S10.1: whatever write fails, before or after its commit, every acknowledged task ends as it would have ended."""
    queue = make_queue(storage=flaky, max_concurrent_tasks=2)
    await queue.start()
    flaky.fail("apply", nth=nth, after_commit=after_commit)
    await check_load(queue, clock)


@in_process
@pytest.mark.parametrize("after_commit", [False, True])
@pytest.mark.parametrize("times", [2, 3, 4, 7])
@pytest.mark.parametrize("nth", [2, 4, 5, 6, 8])
async def test_writes_that_fail_in_a_row(make_queue, clock, nth, times, after_commit, flaky):
    """S10.1, S10.5: an outage of any length that begins anywhere loses nothing and runs nothing twice."""
    queue = make_queue(storage=flaky, max_concurrent_tasks=3)
    await queue.start()
    flaky.fail("apply", nth=nth, times=times, after_commit=after_commit)
    await check_load(queue, clock)


@in_process
@pytest.mark.parametrize("times", [1, 3])
@pytest.mark.parametrize("nth", range(1, 28))
async def test_a_read_that_fails_at_any_point(make_queue, clock, nth, times, flaky):
    """S10.1: a failed read of the worker is tried again after the delay; one of a call raises to its caller."""
    queue = make_queue(storage=flaky, max_concurrent_tasks=2)
    handler = Counting({2: 1, 9: 1})
    queue.register(Work, handler)
    expected = {}
    async with time_goes_on(queue, clock):
        await queue.start()
        # What the test itself reads is left alone.
        flaky.fail(READS - {"get", "get_all", "count_by_status", "survey"}, nth=nth, times=times)
        await mixed_load(queue, expected)
        for task_id, status in expected.items():
            assert (await queue.wait(task_id)).status is status
        await run_until_idle(queue)
    stored = await flaky.inner.get_all()
    assert {task.id for task in stored if task.status.is_terminal} >= expected.keys()
    assert len(handler.starts) == sum(task.attempts for task in stored)


class Yielding(FlakyStorage):
    """Yields to the event loop a random number of times before and after each call."""

    turns = random.Random(0)

    async def _call(self, operation, method, *args, **options):
        await self._yield()
        try:
            return await super()._call(operation, method, *args, **options)
        finally:
            await self._yield()

    async def _yield(self):
        for _ in range(self.turns.randrange(8)):
            await asyncio.sleep(0)


@in_process
@pytest.mark.parametrize("seed", range(10))
async def test_whatever_comes_between_two_statements(make_queue, storage, clock, seed):
    """S10.3, S3.6: a failed write changes no result, however other coroutines interleave with storage calls."""
    yielding = Yielding(storage)
    yielding.turns = random.Random(seed)
    queue = make_queue(storage=yielding, max_concurrent_tasks=3)
    await queue.start()
    yielding.fail("apply", nth=yielding.turns.randrange(1, 14), after_commit=seed % 2 == 0)
    await check_load(queue, clock)
