import pytest

from durable_queue import DurableQueue, MemoryQueueStorage, Save
from tests.command.operate.support import Mail


@pytest.fixture
async def queue_with():
    """Return a queue that is not started, and has these records."""
    storage = MemoryQueueStorage()
    queue = DurableQueue(storage)
    queue.register(Mail, lambda mail, context: None)

    async def make(*tasks):
        await storage.apply([Save(one) for one in tasks])
        return queue

    yield make
    await queue.close()
