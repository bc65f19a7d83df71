"""A consumer and another queue on one file, each with a connection of its own."""

import asyncio

from durable_queue import DurableQueue
from durable_queue.testing import FlakyStorage
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.common import SECOND
from tests.helpers.waiting import eventually
from tests.sqlite.support import execute

POLL = SECOND / 2


class Programs:
    """Opens queues on one file; they share a fake clock, so the consumer polls only when the test says so.

    Unless `has_wake_ups` is set, none wakes another, as in separate containers.
    """

    has_wake_ups = False

    def __init__(self, path, clock, stack):
        self.path, self.clock, self._stack = path, clock, stack

    async def open(self, **options):
        """Return a new queue; its `flaky` is its storage."""
        file = await self._stack.enter_async_context(SqliteQueueStorage(self.path, synchronous="NORMAL"))
        if not self.has_wake_ups:
            file._connection.wake_ups.close()
        storage = FlakyStorage(file)
        queue = DurableQueue(storage, clock=self.clock, **options)
        queue.flaky = storage
        self._stack.push_async_callback(queue.close, grace=0 * SECOND)
        return queue

    def requests(self):
        """Return the verb and state of each stored request: 0 posted, 1 taken, 2 answered."""
        return execute(self.path, "SELECT verb, state FROM consumer_requests")

    async def post(self, call):
        """Begin a call, and return its asyncio task once its request is stored."""
        before, calling = len(self.requests()), asyncio.ensure_future(call)
        await eventually(lambda: len(self.requests()) > before or calling.done())
        return calling

    async def answer(self, call):
        """Return the answer to a call after one poll of the consumer."""
        calling = await self.post(call)
        self.clock.advance(POLL)
        return await calling
