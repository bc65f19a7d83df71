"""A task that is running while something happens to its server."""

import asyncio

from tests.helpers.support import Work


class Held:
    """A handler that runs until it is let go."""

    def __init__(self):
        self.began, self.go_on, self.cancelled = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def __call__(self, work, context):
        self.began.set()
        try:
            await self.go_on.wait()
        except asyncio.CancelledError:
            self.cancelled.set()
            raise
        return "held"


async def running(queue, handler):
    await queue.start()
    task_id = await queue.enqueue(Work())
    await handler.began.wait()
    return task_id
