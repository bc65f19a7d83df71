"""What encryption costs, and how fast a key is rotated."""

import asyncio
import time
from functools import partial

from durable_queue import DurableQueue, task
from durable_queue.encryption import Keys, new_key
from durable_queue_sqlite import SqliteQueueStorage
from tests.stress.benchmarks.measuring import (
    Row,
    Table,
    alternate,
    fresh_folder,
    median,
    per_second,
    rate_row,
)

OLD, NEW = new_key(), new_key()
TEXT = "x" * 90


@task
async def echo(text: str) -> str:
    return text


@task
def plain_echo(text: str) -> str:
    return text


def tables(quick):
    count, rounds = (100, 1) if quick else (200, 41)
    rows = []
    for measure, work, bound, section in (
        ("encrypted: enqueue, 1 async caller", _enqueue, 0.87, "features"),
        ("encrypted: run coroutines, 1 slot", partial(_run, echo, 1), 0.87, "features"),
        ("encrypted: run plain functions, 1 slot", partial(_run, plain_echo, 1), 0.87, ""),
        ("encrypted: run coroutines, 16 slots", partial(_run, echo, 16), 0, "features"),
    ):
        rates = alternate(
            rounds, ours=partial(_rate, work, count, Keys([NEW])), plain=partial(_rate, work, count, None)
        )
        rows.append(rate_row(measure, rates["ours"], "plain", rates["plain"], bound=bound, section=section))
    rotated = [_rate(_rotate, 50 * count, Keys([OLD])) for _ in range(1 if quick else 3)]
    rows.append(Row(measure="reencrypt", ours=per_second(median(rotated)), section="features"))
    yield Table(
        title=f"Encryption: {count:,} tasks that return their payload, FULL",
        rows=rows,
        notes=("A rate of 0.87 is 15 % more time for a task.",),
    )


def _rate(work, count, keys):
    async def measure(path):
        async with SqliteQueueStorage(path) as storage:
            return count / await work(storage, count, keys)

    with fresh_folder() as folder:
        return asyncio.run(measure(folder / "queue.db"))


async def _enqueue(storage, count, keys):
    queue = DurableQueue(storage, tasks=[echo], encryption=keys)
    await queue.enqueue(echo.bind(TEXT))
    began = time.perf_counter()
    for _ in range(count):
        await queue.enqueue(echo.bind(TEXT))
    return time.perf_counter() - began


async def _run(function, slots, storage, count, keys):
    await DurableQueue(storage, tasks=[function], encryption=keys).enqueue_all([function.bind(TEXT)] * count)
    queue = DurableQueue(storage, tasks=[function], encryption=keys, max_concurrent_tasks=slots)
    began = time.perf_counter()
    async with queue:
        await queue.drain()
        return time.perf_counter() - began


async def _rotate(storage, count, keys):
    await DurableQueue(storage, tasks=[echo], encryption=keys).enqueue_all([echo.bind(TEXT)] * count)
    began = time.perf_counter()
    assert await DurableQueue(storage, encryption=Keys([NEW, OLD])).reencrypt() == count
    return time.perf_counter() - began
