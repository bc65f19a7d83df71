"""For the lifespan of an ASGI application whose queue is on a database server."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress

from durable_queue import DurableQueue, QueueClosedError, StorageError


@asynccontextmanager
async def running(storage: AbstractAsyncContextManager[object], queue: DurableQueue) -> AsyncIterator[None]:
    """Do what `async with storage, queue` does; while the database is down, go on trying in the background."""

    async def start() -> None:
        await stack.enter_async_context(storage)
        await stack.enter_async_context(queue)

    async def start_when_possible() -> None:
        while not queue.is_closed:
            await asyncio.sleep(1)
            with suppress(StorageError, QueueClosedError):
                await start()
                return

    async with AsyncExitStack() as stack:
        trying = None
        try:
            await start()
        except StorageError as error:
            if error.kind not in ("unreachable", "too_many_connections"):
                raise
            trying = asyncio.create_task(start_when_possible())
        try:
            yield
        finally:
            if trying is not None:
                trying.cancel()
                with suppress(asyncio.CancelledError):
                    await trying
