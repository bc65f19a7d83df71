"""An ASGI application with a queue in its lifespan; its one page enqueues after the server was told to stop."""

import asyncio
import os
from datetime import timedelta

from durable_queue import DurableQueue, RunState, stop_on_signals
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.support import Work

queues = []


async def work(task, context):
    """Take longer than the grace."""
    await asyncio.Event().wait()


async def live(receive, send):
    """Run the queue while the server serves."""
    await receive()
    async with SqliteQueueStorage(os.environ["QUEUE_FILE"]) as storage:
        queue = DurableQueue(storage)
        queue.register(Work, work)
        async with queue, stop_on_signals(queue, grace=timedelta(0)):
            queues.append(queue)
            await send({"type": "lifespan.startup.complete"})
            await receive()
    await send({"type": "lifespan.shutdown.complete"})


async def app(scope, receive, send):
    """Answer a request once the queue has stopped."""
    if scope["type"] == "lifespan":
        await live(receive, send)
        return
    (queue,) = queues
    await queue.enqueue(Work(1))
    with queue.subscribe() as events:
        async for event in events:
            if type(event).__name__ == "TaskStarted":
                await send({"type": "http.response.start", "status": 200, "headers": []})
                await send({"type": "http.response.body", "body": b"running ", "more_body": True})
    assert queue.run_state is RunState.IDLE
    await queue.enqueue(Work(2))
    await send({"type": "http.response.body", "body": b"enqueued"})
