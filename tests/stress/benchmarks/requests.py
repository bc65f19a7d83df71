"""The time until a consumer in another process answers a request, while every core is busy."""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import random
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack
from datetime import timedelta
from multiprocessing.synchronize import Event
from pathlib import Path
from typing import Final

from durable_queue import DurableQueue
from durable_queue_sqlite import SqliteQueueStorage
from tests.stress.benchmarks.background import in_background
from tests.stress.benchmarks.filling import Job, queue_over
from tests.stress.benchmarks.measuring import Row, Table, duration, fresh_folder, median, percentile

BOUND: Final = 1.5
CALLERS: Final = 10
QUIET: Final = 2.0
"""Seconds without a request, after which a consumer polls at its slowest again."""


def tables(quick: bool) -> Iterator[Table]:
    """Measure."""
    cores = os.cpu_count() or 1
    with ExitStack() as stack:
        for _ in range(cores):
            stack.enter_context(in_background(_spin))
        rows = [_row(1 if quick else 3, is_working=is_working) for is_working in (False, True)]
    yield Table(
        title=f"A request from another process, {cores} busy cores, FULL",
        rows=rows,
        notes=(
            f"{CALLERS} callers hold, cancel, retry and release tasks, with random pauses of up to 0.5 s.",
            f"With idle consumers, each caller has its own file and pauses {QUIET:g} s longer.",
            "One more process for each core computes without a pause.",
        ),
    )


def _row(tasks: int, *, is_working: bool) -> Row:
    with fresh_folder() as folder, ExitStack() as stack:
        paths = [folder / f"{0 if is_working else number}.db" for number in range(CALLERS)]
        for path in set(paths):
            stack.enter_context(in_background(_consume, path, is_working))
        taken = asyncio.run(_request(paths, tasks, pause=0 if is_working else QUIET))
    consumer = "consumer that enqueues and runs no-op tasks in 16 slots" if is_working else "idle consumer"
    return Row(
        measure=f"{consumer}: from the call to its answer, p99",
        ours=duration(percentile(taken, 99)),
        against=f"p50 {duration(median(taken))}, longest {duration(max(taken))} of {len(taken):,}",
        wanted=f"at most {duration(BOUND)}",
        met=percentile(taken, 99) <= BOUND,
    )


async def _request(paths: list[Path], tasks: int, pause: float) -> list[float]:
    taken: list[float] = []

    async def call(queue: DurableQueue) -> None:
        for task_id in await queue.enqueue_all([Job()] * tasks, delay=timedelta(days=1)):
            for verb in (queue.hold, queue.cancel, queue.retry, queue.release):
                # Otherwise every call would come at the same point of the consumer's polling interval.
                await asyncio.sleep(pause + random.uniform(0, 0.5))
                began = time.perf_counter()
                answer = await verb(task_id)
                taken.append(time.perf_counter() - began)
                assert answer, f"{verb.__name__} had no effect"
        await queue.close()

    async with AsyncExitStack() as stack:
        storages = [await stack.enter_async_context(SqliteQueueStorage(path)) for path in paths]
        await asyncio.gather(*(call(queue_over(storage)) for storage in storages))
    return taken


def _spin(ready: Event) -> None:
    ready.set()
    while multiprocessing.parent_process().is_alive():
        sum(range(1_000_000))


def _consume(ready: Event, path: Path, is_working: bool) -> None:
    async def consume() -> None:
        async with SqliteQueueStorage(path) as storage, queue_over(storage, slots=16) as queue:
            ready.set()
            while multiprocessing.parent_process().is_alive():
                if is_working:
                    await queue.enqueue_all([Job()] * 1_000)
                    await queue.drain()
                else:
                    await asyncio.sleep(1)

    asyncio.run(consume())
