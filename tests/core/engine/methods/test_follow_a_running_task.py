"""`deduplicate_running=False`: what changes while a task runs is handled by one that runs after it (S2.10)."""

import asyncio

import pytest

from durable_queue import RetryPolicy, TaskStatus
from tests.core.engine.common import HOUR, settle
from tests.core.engine.handlers import Failing
from tests.helpers.support import Other, Work

KEY = {"deduplication_key": "page 7"}
ANEW = {**KEY, "deduplicate_running": False}


class Index:
    """A handler of `Work` that notes what it starts; the first start lasts until the test ends it."""

    def __init__(self):
        self.starts = []
        self.began = asyncio.Event()
        self.end = asyncio.get_running_loop().create_future()

    async def __call__(self, task, context):
        self.starts.append(task.n)
        self.began.set()
        if len(self.starts) == 1:
            await self.end


@pytest.mark.parametrize("end", ["completed", "failed", "cancelled"])
async def test_one_task_follows_the_one_that_runs_however_it_ends(make_queue, end):
    """S2.10: it starts after that one has ended, and further calls get its id, with the option and without."""
    queue, index = make_queue(max_concurrent_tasks=3), Index()
    queue.register(Work, index, retry_policy=RetryPolicy.none())
    first = await queue.enqueue(Work(1), **KEY)
    assert await queue.enqueue(Work(2), **ANEW) == first
    await queue.start()
    await index.began.wait()
    assert await queue.enqueue(Work(3), **KEY) == first
    second = await queue.enqueue(Work(4), **ANEW)
    assert second != first
    assert await queue.enqueue(Work(5), **ANEW) == await queue.enqueue(Work(6), **KEY) == second
    await queue.counts()
    await settle()
    assert index.starts == [1]
    if end == "completed":
        index.end.set_result(None)
    elif end == "failed":
        index.end.set_exception(RuntimeError("no"))
    else:
        await queue.cancel(first, force=True)
    await queue.drain()
    assert index.starts == [1, 4]
    assert (await queue.get_task(first)).status.value == end
    assert (await queue.get_task(second)).status is TaskStatus.COMPLETED


@pytest.mark.parametrize("needed", [TaskStatus.COMPLETED, TaskStatus.FAILED])
async def test_what_it_needs_counts_as_ever(make_queue, clock, needed):
    """S2.10, S4.3: the policy is for the tasks that the call names, not for the one that held the key."""
    queue, index = make_queue(max_concurrent_tasks=3), Index()
    queue.register(Work, index, retry_policy=RetryPolicy.none())
    queue.register(Other, Failing(1 if needed is TaskStatus.FAILED else 0), retry_policy=RetryPolicy.none())
    first = await queue.enqueue(Work(1), **KEY)
    await queue.start()
    await index.began.wait()
    other = await queue.enqueue(Other(), delay=HOUR)
    second = await queue.enqueue(Work(2), depends_on=[other], **ANEW)
    index.end.set_exception(RuntimeError("no"))
    assert (await queue.wait(first)).status is TaskStatus.FAILED
    assert (await queue.get_task(second)).status is TaskStatus.WAITING
    assert await queue.enqueue(Work(3), **ANEW) == second
    clock.advance(HOUR)
    await queue.drain()
    assert (await queue.get_task(other)).status is needed
    assert index.starts == ([1, 2] if needed is TaskStatus.COMPLETED else [1])


async def test_a_follower_whose_time_is_over_makes_room_for_the_next(make_queue, clock):
    """S8.1: one that expired holds the key no longer; the next call follows the running task too."""
    queue, index = make_queue(max_concurrent_tasks=3), Index()
    queue.register(Work, index)
    await queue.enqueue(Work(1), **KEY)
    await queue.start()
    await index.began.wait()
    expired = await queue.enqueue(Work(2), expires_in=HOUR, **ANEW)
    clock.advance(HOUR)
    third = await queue.enqueue(Work(3), **ANEW)
    index.end.set_result(None)
    await queue.drain()
    assert third != expired
    assert index.starts == [1, 3]
