"""What a remembered step costs, beside one commit of the storage and one of bare SQLite."""

import asyncio
import sqlite3
import time
from collections import defaultdict
from contextlib import closing

import attrs

from durable_queue import DurableQueue
from durable_queue_sqlite import SqliteQueueStorage
from tests.benchmarks.filling import Job, ready
from tests.benchmarks.measuring import Row, Table, duration, fresh_folder, median


def tables(quick):
    with fresh_folder() as folder:
        taken = asyncio.run(_measure(folder, 100 if quick else 1_000))
    pairs = (
        (
            "a step of a coroutine function",
            taken["coroutine"],
            "one update by the storage",
            taken["update"],
            1.5,
        ),
        ("a step of a plain function", taken["plain"], "one update by the storage", taken["update"], 1.5),
        (
            "a step of a coroutine function",
            taken["coroutine"],
            "one INSERT by `sqlite3`",
            taken["bare"],
            None,
        ),
        ("the last 100 steps", taken["coroutine"][-100:], "the first 100", taken["coroutine"][:100], 1.2),
    )
    yield Table(
        title=f"{len(taken['plain']):,} steps of each kind in one task, FULL",
        rows=[
            Row(
                measure=measure,
                ours=duration(median(ours)),
                against=f"{name}: {duration(median(other))}",
                ratio=(ratio := median(ours) / median(other)),
                wanted=f"at most {bound}" if bound else "",
                met=bound and ratio <= bound,
            )
            for measure, ours, name, other, bound in pairs
        ],
        notes=("Medians; the kinds take turns.",),
    )


async def _measure(folder, count):
    taken = defaultdict(list)
    [record] = ready(1)

    async def nothing():
        return 1

    async def insert(number):
        database.execute("INSERT INTO bare VALUES (?)", (number,))

    async def handler(task, context):
        for number in range(count):
            for name, work in (
                ("coroutine", context.step(f"coroutine {number}", nothing)),
                ("plain", context.step(f"plain {number}", int)),
                ("update", other.update(attrs.evolve(record, attempts=number))),
                ("bare", insert(number)),
            ):
                began = time.perf_counter()
                await work
                taken[name].append(time.perf_counter() - began)

    with closing(sqlite3.connect(folder / "bare.db", isolation_level=None)) as database:
        database.executescript(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; CREATE TABLE bare (number)"
        )
        async with (
            SqliteQueueStorage(folder / "queue.db") as storage,
            SqliteQueueStorage(folder / "other.db") as other,
            DurableQueue(storage) as queue,
        ):
            await other.save(record)
            queue.register(Job, handler)
            await queue.result(await queue.enqueue(Job()))
    return taken
