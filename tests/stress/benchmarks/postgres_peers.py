"""The queue, procrastinate and pgqueuer on one PostgreSQL server, each in a new database and in its fastest form.

All use logged tables and wait for the disk at each commit.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import NamedTuple

import asyncpg
import procrastinate
from pgqueuer import AsyncpgDriver, Queries, QueueManager

from durable_queue import DurableQueue
from durable_queue.postgres import PostgresQueueStorage
from tests.stress.benchmarks.filling import TEXT, Job


class Contender(NamedTuple):
    """An open queue: what enqueues one task, what enqueues many, and what works until it is told to stop."""

    put: Callable[[], Awaitable[object]]
    fill: Callable[[int], Awaitable[object]]
    work: Callable[[asyncio.Event], Awaitable[object]]


@asynccontextmanager
async def ours(dsn: str, slots: int, on_call: Callable[[], None]) -> AsyncIterator[Contender]:
    async def handler(task: object, context: object) -> None:
        on_call()

    async def work(stop: asyncio.Event) -> None:
        async with queue:
            await stop.wait()

    async with PostgresQueueStorage(dsn) as storage:
        queue = DurableQueue(storage, max_concurrent_tasks=slots)
        queue.register(Job, handler)
        yield Contender(lambda: queue.enqueue(Job()), lambda count: queue.enqueue_all([Job()] * count), work)


@asynccontextmanager
async def with_procrastinate(dsn: str, slots: int, on_call: Callable[[], None]) -> AsyncIterator[Contender]:
    app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=dsn, max_size=8))

    @app.task(name="job")
    async def job(text: str) -> None:
        on_call()

    async def work(stop: asyncio.Event) -> None:
        worker = asyncio.create_task(app.run_worker_async(concurrency=slots, install_signal_handlers=False))
        await stop.wait()
        worker.cancel()
        await asyncio.wait([worker])

    async with app.open_async():
        await app.schema_manager.apply_schema_async()
        yield Contender(
            lambda: job.defer_async(text=TEXT),
            lambda count: job.batch_defer_async(*[{"text": TEXT}] * count),
            work,
        )


@asynccontextmanager
async def with_pgqueuer(dsn: str, slots: int, on_call: Callable[[], None]) -> AsyncIterator[Contender]:
    """Over asyncpg. It is fastest if it may fetch a task for every slot at once."""
    connection = await asyncpg.connect(dsn)
    try:
        queries = Queries(AsyncpgDriver(connection))
        await queries.install()
        manager = QueueManager(queries)

        @manager.entrypoint("job")
        async def job(_: object) -> None:
            on_call()

        async def work(stop: asyncio.Event) -> None:
            worker = asyncio.create_task(manager.run(batch_size=slots, max_concurrent_tasks=slots))
            await stop.wait()
            manager.shutdown.set()
            await worker

        yield Contender(
            lambda: queries.enqueue("job", TEXT.encode()),
            lambda count: queries.enqueue(["job"] * count, [TEXT.encode()] * count, [0] * count),
            work,
        )
    finally:
        await connection.close()


async def run_rate(contender: Callable[..., object], dsn: str, slots: int, count: int) -> float:
    """Return how many stored tasks a second it runs, from its first handler call to its last."""
    times: list[float] = []
    stop = asyncio.Event()

    def on_call() -> None:
        times.append(time.perf_counter())
        if len(times) == count:
            stop.set()

    async with contender(dsn, slots, on_call) as opened:
        await opened.fill(count)
        await opened.work(stop)
    return (count - 1) / (times[count - 1] - times[0])


async def enqueue_rate(contender: Callable[..., object], dsn: str, count: int) -> float:
    """Return how many tasks a second one caller enqueues, each in a commit of its own."""
    async with contender(dsn, 1, lambda: None) as opened:
        began = time.perf_counter()
        for _ in range(count):
            await opened.put()
        return count / (time.perf_counter() - began)
