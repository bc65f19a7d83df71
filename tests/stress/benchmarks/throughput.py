"""Tasks a second beyond `everyday`: in bulk, in many slots, with NORMAL, with large payloads, beside more queues."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from pathlib import Path
from time import perf_counter
from typing import Any, Final, Literal

import attrs

from durable_queue import DurableQueue, TaskStatus
from durable_queue_sqlite import SqliteQueueStorage
from tests.stress.benchmarks import peers
from tests.stress.benchmarks.filling import Job, queue_over
from tests.stress.benchmarks.measuring import (
    Row,
    Table,
    alternate,
    fresh_folder,
    median,
    rate_row,
    rounds,
    seconds,
)

BATCH: Final = 1_000
"""How many rows plain sqlite3 writes in a transaction where ours writes a list."""

WORKERS: Final = (1, 4, 16)

LONGEST: Final = timedelta(minutes=5)
"""How long a run may take: a queue whose storage fails tries again for ever."""

_published = partial(rate_row, section="throughput")


@attrs.frozen(kw_only=True)
class Load:
    """What is measured under the same conditions.

    Attributes:
        tasks: how many tasks there are.
        rounds: how often each thing is measured.
        synchronous: the durability of all.
        text: what each task carries.
    """

    tasks: int
    rounds: int
    synchronous: Literal["FULL", "NORMAL"] = "FULL"
    text: str = "x" * 100


def tables(quick: bool) -> Iterator[Table]:
    """Measure."""

    def load(tasks: int, **conditions: Any) -> Load:
        return Load(tasks=tasks // (20 if quick else 1), rounds=rounds(quick), **conditions)

    yield Table(
        title="Throughput, FULL and payloads of 100 bytes unless noted",
        rows=[
            *_bulk_rows(load(10_000)),
            *_slot_rows(load(5_000)),
            _large_row(load(500, text="x" * 100_000)),
            *_normal_rows(load(2_000, synchronous="NORMAL")),
            *_other_queue_rows(load(2_000)),
        ],
        notes=(f"Medians of {rounds(quick)}.",),
    )


def _bulk_rows(load: Load) -> Iterator[Row]:
    rates = alternate(
        load.rounds,
        ours=partial(_ours, _enqueue_all, load),
        huey=partial(_put, peers.Huey, load),
        plain=partial(_plain_insert, load),
    )
    row = partial(_published, f"`enqueue_all` of {load.tasks:,}", rates["ours"])
    yield row("huey", rates["huey"], bound=8)
    yield row(f"sqlite3, {BATCH:,} a transaction", rates["plain"], bound=0.35)


def _slot_rows(load: Load) -> Iterator[Row]:
    hueys = {f"huey, {count} worker{'s' * (count > 1)}": partial(_huey_run, load, count) for count in WORKERS}
    rates = alternate(
        load.rounds, few=partial(_ours, _run, load, 4), many=partial(_ours, _run, load, 64), **hueys
    )
    best = max(hueys, key=lambda name: median(rates[name]))
    yield rate_row("run coroutines, 4 slots", rates["few"], best, rates[best], bound=1.5)
    yield _published("run coroutines, 64 slots", rates["many"], best, rates[best], bound=3.5)


def _large_row(load: Load) -> Row:
    rates = alternate(
        load.rounds, ours=partial(_ours, _enqueue_each, load, 100), huey=partial(_put, peers.Huey, load)
    )
    return _published("enqueue, 100 async callers, payloads of 100 kB", rates["ours"], "huey", rates["huey"])


def _normal_rows(load: Load) -> Iterator[Row]:
    for measure, ours, huey in (
        ("enqueue, 1 async caller", _enqueue_each, partial(_put, peers.Huey, load)),
        ("run coroutines, 1 slot", _run, partial(_huey_run, load, 1)),
    ):
        rates = alternate(load.rounds, ours=partial(_ours, ours, load, 1), huey=huey)
        yield _published(f"{measure}, `NORMAL`", rates["ours"], "huey", rates["huey"])


def _other_queue_rows(load: Load) -> Iterator[Row]:
    kinds = {"persist-queue": peers.PersistQueue, "litequeue": peers.Litequeue}
    for measure, ours, theirs in (
        ("enqueue, 1 async caller", _enqueue_each, _put),
        ("run coroutines, 1 slot", _run, _take),
    ):
        others = {name: partial(theirs, kind, load) for name, kind in kinds.items()}
        rates = alternate(load.rounds, ours=partial(_ours, ours, load, 1), **others)
        for name in kinds:
            yield _published(f"{measure}, beside other queues", rates["ours"], name, rates[name])


# Ours


def _ours(timed: Callable[..., Awaitable[float]], load: Load, *arguments: Any) -> float:
    """Return the rate of some work on a new file, in an event loop of its own."""

    async def run() -> float:
        async with SqliteQueueStorage(folder / "queue.db", synchronous=load.synchronous) as storage:
            return await timed(storage, load, *arguments)

    with fresh_folder() as folder:
        return load.tasks / asyncio.run(run())


async def _warm_queue(storage: SqliteQueueStorage, load: Load) -> DurableQueue:
    queue = queue_over(storage)
    await queue.enqueue(Job(load.text))
    return queue


async def _enqueue_each(storage: SqliteQueueStorage, load: Load, callers: int) -> float:
    queue = await _warm_queue(storage, load)
    left = iter(range(load.tasks))

    async def call() -> None:
        for _ in left:
            await queue.enqueue(Job(load.text))

    began = perf_counter()
    await asyncio.gather(*(call() for _ in range(callers)))
    return perf_counter() - began


async def _enqueue_all(storage: SqliteQueueStorage, load: Load) -> float:
    queue = await _warm_queue(storage, load)
    jobs = [Job(load.text) for _ in range(load.tasks)]
    began = perf_counter()
    await queue.enqueue_all(jobs)
    return perf_counter() - began


async def _run(storage: SqliteQueueStorage, load: Load, slots: int) -> float:
    queue = queue_over(storage, slots=slots)
    await queue.enqueue_all([Job(load.text)] * load.tasks)
    began = perf_counter()
    await queue.start()
    await queue.drain(timeout=LONGEST)
    took = perf_counter() - began
    completed = (await queue.counts())[TaskStatus.COMPLETED]
    await queue.close()
    if completed != load.tasks:
        raise RuntimeError(f"{completed} of {load.tasks} tasks completed")
    return took


# The others


def _fill(peer: Any, load: Load) -> None:
    for _ in range(load.tasks):
        peer.put(load.text)


def _put(kind: type[Any], load: Load) -> float:
    with fresh_folder() as folder, peers.opened(kind, folder, load.synchronous) as peer:
        peer.put(load.text)
        return load.tasks / seconds(partial(_fill, peer, load))


@contextmanager
def _filled(kind: type[Any], load: Load) -> Iterator[Any]:
    with fresh_folder() as folder:
        with peers.opened(kind, folder, "NORMAL") as peer:
            _fill(peer, load)
        with peers.opened(kind, folder, load.synchronous) as peer:
            yield peer


def _take(kind: type[Any], load: Load) -> float:
    with _filled(kind, load) as peer:
        return load.tasks / sum(seconds(peer.take) for _ in range(load.tasks))


def _huey_run(load: Load, workers: int) -> float:
    with _filled(peers.Huey, load) as huey:
        return float(load.tasks / huey.run(load.tasks, workers))


def _plain_insert(load: Load) -> float:
    async def store(path: Path, count: int) -> None:
        async with SqliteQueueStorage(path) as storage:
            await queue_over(storage).enqueue_all([Job(load.text)] * count)

    with fresh_folder() as folder:
        empty, filled = folder / "empty.db", folder / "filled.db"
        asyncio.run(store(empty, 0))
        asyncio.run(store(filled, load.tasks))
        with peers.PlainSqlite(empty, load.synchronous) as plain:
            return load.tasks / seconds(partial(plain.insert, peers.rows_of(filled), BATCH))
