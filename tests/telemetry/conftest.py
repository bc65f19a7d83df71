from contextlib import AsyncExitStack

import pytest

from durable_queue import DurableQueue, FakeQueueClock, MemoryQueueStorage
from durable_queue.testing import FlakyStorage
from tests.telemetry.recording import Recording


@pytest.fixture
def recording():
    return Recording()


@pytest.fixture
def clock():
    return FakeQueueClock()


@pytest.fixture
def storage():
    return FlakyStorage(MemoryQueueStorage())


@pytest.fixture
async def make_queue(recording, storage, clock):
    async with AsyncExitStack() as stack:

        def make(storage=storage, **options):
            queue = recording.follow(DurableQueue(storage, clock=clock, **options))
            stack.push_async_callback(queue.close, grace=0)
            return queue

        yield make


@pytest.fixture
def queue(make_queue):
    return make_queue()
