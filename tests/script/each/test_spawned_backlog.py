"""What `run_each` reads while spawned tasks pile up behind its rows."""

import asyncio
import threading

import pytest

from durable_queue import MemoryQueueStorage, TaskContext, run_each, task
from durable_queue._script.waiting import Waiting
from tests.helpers.unseen import unseen

ROWS = 60
get_may_end = unseen(threading.Event())


@task(cache=True, max_concurrent=1)
async def slow(number: int) -> None:
    await asyncio.to_thread(get_may_end().wait)


@task(cache=True)
async def spawner(number: int) -> int:
    TaskContext.current().spawn(slow.bind(number))
    return number


@pytest.mark.slow
def test_the_search_for_finished_chunks_reads_each_task_a_few_times(monkeypatch):
    """S30.28: no spawned task ends before the last row is asked for, so no chunk can be deleted."""
    read, stored_tasks = [], Waiting.stored_tasks

    def counting(waiting, statuses=None):
        for one in stored_tasks(waiting, statuses):
            read.append(one.id)
            yield one

    monkeypatch.setattr(Waiting, "stored_tasks", counting)
    get_may_end().clear()
    calls, results = map(spawner.bind, range(ROWS)), []
    try:
        for result in run_each(
            calls, MemoryQueueStorage(), ahead=4, max_concurrent_tasks=2, tasks=[spawner, slow]
        ):
            results.append(result)
            if len(results) == ROWS - 1:
                get_may_end().set()
    finally:
        get_may_end().set()

    assert results == list(range(ROWS))
    assert len(read) <= 4 * len(set(read))
