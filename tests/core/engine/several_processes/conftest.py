"""Child processes over one real file, and a consumer of it in the process of the test."""

from contextlib import AsyncExitStack

import pytest

from durable_queue import DurableQueue, FakeQueueClock
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.several_processes.bench import Bench
from tests.helpers.support import Work


@pytest.fixture
def bench(tmp_path):
    made = Bench(tmp_path)
    yield made
    made.close()


@pytest.fixture
def file(tmp_path):
    return tmp_path / "queue.db"


@pytest.fixture
def clock():
    return FakeQueueClock()


@pytest.fixture
def notes():
    return Notes()


@pytest.fixture
async def storage(file):
    async with SqliteQueueStorage(file) as storage:
        yield storage


@pytest.fixture
async def open_queue(file, clock):
    """Opens idle queues over the file, each with its own connection and a handler of `Work`, and closes them."""

    async def open_queue(handler=None, *, path=file, **options):
        storage = await stack.enter_async_context(SqliteQueueStorage(path))
        queue = DurableQueue(storage, **{"clock": clock, **options})
        queue.register(Work, handler)
        stack.push_async_callback(queue.close)
        return queue

    async with AsyncExitStack() as stack:
        yield open_queue


@pytest.fixture
async def consumer(open_queue, notes):
    """A started queue over the file."""
    queue = await open_queue(notes)
    await queue.start()
    return queue


class Notes:
    """A handler that notes the numbers of its tasks."""

    def __init__(self):
        self.seen = []

    async def __call__(self, task, context):
        self.seen.append(task.n)
