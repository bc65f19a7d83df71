"""For the lifespan of an ASGI application whose queue is on a database server.

Make ``storage = PostgresQueueStorage(address)`` in the lifespan, and give it to the queue. Then write
``async with running(storage, queue)`` in place of ``async with queue``.
"""
# ruff: noqa: BLE001, TRY300, TRY400

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager

from durable_queue import DurableQueue, StorageError


@asynccontextmanager
async def running(storage: AbstractAsyncContextManager[object], queue: DurableQueue) -> AsyncIterator[None]:
    """Do what `async with storage, queue` does; while the database is down, go on trying in the background."""

    async def start() -> None:
        await stack.enter_async_context(storage)
        await stack.enter_async_context(queue)

    async def start_when_possible() -> None:
        while not queue.is_closed:
            try:
                await start()
                return
            except Exception as error:
                logging.getLogger(__name__).error("this worker runs no tasks yet: %r", error)
            await asyncio.sleep(5)

    async with AsyncExitStack() as stack:
        trying = None
        try:
            await start()
        except StorageError as error:
            if not error.is_outage:
                raise
            trying = asyncio.create_task(start_when_possible())
        try:
            yield
        finally:
            if trying is not None:
                trying.cancel()
                await asyncio.wait([trying])
