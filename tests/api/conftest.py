"""Blocking queues over each kind of storage, in the main thread of the test."""

import asyncio

import pytest

from durable_queue import BlockingQueue, MemoryQueueStorage
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.several_processes.conftest import clock as clock
from tests.core.engine.several_processes.conftest import file as file
from tests.helpers.support import ThirteenMethodStorage, Work
from tests.helpers.threads import new_threads


@pytest.fixture(params=["memory", "sqlite", "thirteen"])
def storage(request, file):
    """An empty storage of each kind, not open yet."""
    if request.param == "sqlite":
        return SqliteQueueStorage(file)
    return MemoryQueueStorage() if request.param == "memory" else ThirteenMethodStorage()


@pytest.fixture
def make_queue(clock):
    """Makes queues with `work` as the handler of `Work`, closes them at the end, and checks that no thread is left."""
    made = []

    def make(storage=None, work=lambda task, context: task.n, **options):
        queue = BlockingQueue(storage or MemoryQueueStorage(), **{"clock": clock, **options})
        if work is not None:
            queue.register(Work, work)
        made.append(queue)
        return queue

    yield make
    for queue in made:
        queue.close()
    assert loops() == []


@pytest.fixture
def queue(make_queue):
    return make_queue()


async def running_loop():
    return asyncio.get_running_loop()


def loops():
    """The threads with an event loop or a database that the queues of this test have begun."""
    names = (thread.name for thread in new_threads())
    return [name for name in names if name.startswith("durable_queue loop") or "_connection_worker" in name]
