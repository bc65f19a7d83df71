"""What a remembered step costs, beside one commit of the storage."""

import asyncio
import time
from collections import defaultdict

import attrs

from durable_queue import DurableQueue
from durable_queue_sqlite import SqliteQueueStorage
from tests.stress.benchmarks.filling import Job, ready
from tests.stress.benchmarks.measuring import Table, at_most, duration, fresh_folder, median


def tables(quick):
    with fresh_folder() as folder:
        taken = asyncio.run(_measure(folder, 100 if quick else 1_000))
    steps, update = taken["coroutine"], ("one update by the storage", taken["update"])
    yield Table(
        title=f"{len(steps):,} steps of each kind in one task, FULL",
        rows=[
            _row(1.5, "a step of a coroutine function", steps, *update, section="features"),
            _row(1.5, "a step of a plain function", taken["plain"], *update),
            _row(1.2, "the last 100 steps", steps[-100:], "the first 100", steps[:100]),
        ],
        notes=("Medians; the kinds take turns.",),
    )


def _row(bound, measure, ours, name, other, section=""):
    return at_most(
        bound,
        measure=measure,
        ours=duration(median(ours)),
        against=f"{name}: {duration(median(other))}",
        ratio=median(ours) / median(other),
        section=section,
    )


async def _measure(folder, count):
    taken = defaultdict(list)
    [record] = ready(1)

    async def nothing():
        return 1

    async def handler(task, context):
        for number in range(count):
            for name, work in (
                ("coroutine", context.step(f"coroutine {number}", nothing)),
                ("plain", context.step(f"plain {number}", int)),
                ("update", other.update(attrs.evolve(record, attempts=number))),
            ):
                began = time.perf_counter()
                await work
                taken[name].append(time.perf_counter() - began)

    async with (
        SqliteQueueStorage(folder / "queue.db") as storage,
        SqliteQueueStorage(folder / "other.db") as other,
        DurableQueue(storage) as queue,
    ):
        await other.save(record)
        queue.register(Job, handler)
        await queue.result(await queue.enqueue(Job()))
    return taken
