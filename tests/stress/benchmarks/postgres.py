"""On PostgreSQL: beside procrastinate and pgqueuer, and beside a million stored tasks."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack
from functools import partial
from itertools import count as numbers

import attrs
import uvloop

from durable_queue import TaskStatus, Update
from durable_queue.postgres import PostgresQueueStorage
from tests.postgres.server import Server
from tests.stress.benchmarks import dashboard
from tests.stress.benchmarks import postgres_peers as peers
from tests.stress.benchmarks.filling import NOW, Shape, put, ready
from tests.stress.benchmarks.measuring import (
    Row,
    Table,
    alternate,
    at_most,
    duration,
    fresh_folder,
    median,
    rate_row,
    rounds,
)

FEW, MANY = 1_000, 1_000_000

_CONTENDERS = {"ours": peers.ours, "procrastinate": peers.with_procrastinate, "pgqueuer": peers.with_pgqueuer}
_databases = numbers()


def tables(quick: bool) -> Iterator[Table]:
    """Measure."""
    # procrastinate warns of an application that is made in a function.
    logging.getLogger("procrastinate").setLevel(logging.ERROR)
    with fresh_folder() as folder, Server(settings={}, folder=folder) as server:
        [(version,)] = server.execute("SHOW server_version")
        title = f"PostgreSQL {version.split()[0]} on loopback, with its default settings"
        yield Table(
            title=title,
            rows=list(_peer_rows(server, quick)),
            notes=("pgqueuer runs on uvloop and asyncpg.",),
        )
        yield Table(
            title=f"A claim and the dashboard, {title}",
            rows=list(_claim_rows(server, 20_000 if quick else MANY, quick)),
            notes=("A claim is `get_ready(now, 1)` and the `apply` of the claimed record.",),
        )


def _peer_rows(server: Server, quick: bool) -> Iterator[Row]:
    def once(name: str, measure: Callable[..., object], **options: int) -> float:
        database = f"bench_{next(_databases)}"
        server.execute(f"CREATE DATABASE {database}")
        try:
            run = uvloop.run if name == "pgqueuer" else asyncio.run
            return run(measure(_CONTENDERS[name], server.dsn_of(database=database), **options))
        finally:
            server.execute(f"DROP DATABASE {database} WITH (FORCE)")

    def rows(text: str, bound: float, measure: Callable[..., object], **options: int) -> Iterator[Row]:
        rates = alternate(
            rounds(quick), **{name: partial(once, name, measure, **options) for name in _CONTENDERS}
        )
        for name in "procrastinate", "pgqueuer":
            yield rate_row(text, rates["ours"], name, rates[name], bound=bound, section="postgres")

    for slots, tasks in (1, 1_000), (16, 3_000), (64, 3_000):
        text = f"run coroutines, {slots} slot{'s' * (slots > 1)}"
        yield from rows(text, 1, peers.run_rate, slots=slots, count=tasks // 5 if quick else tasks)
    yield from rows("enqueue, one caller", 0, peers.enqueue_rate, count=200 if quick else 1_000)


def _claim_rows(server: Server, many: int, quick: bool) -> Iterator[Row]:
    for state, (words, shape) in zip(
        ("stored, 90 % of them completed", "ready"), dashboard.SHAPES.items(), strict=True
    ):
        few_time, many_time, root = asyncio.run(_claim_times(server, shape, many))
        arguments = [server.dsn, "--schema", f"claims_{many}"]
        yield from dashboard.page_rows("PostgreSQL", f"{many:,} stored, {words}", root, arguments, quick)
        server.execute(f"DROP SCHEMA claims_{FEW}, claims_{many} CASCADE")
        yield at_most(
            1.5,
            measure=f"a claim with {many:,} {state}",
            ours=duration(many_time),
            against=f"with {FEW:,}: {duration(few_time)}",
            ratio=many_time / few_time,
            section="postgres",
        )


async def _claim_times(server: Server, shape: Shape, many: int) -> tuple[float, float, str]:
    """Return the median seconds of a claim beside few and beside many tasks, measured in turns.

    The large store then gets what the dashboard is measured with, and the root of its tree is returned too.
    """
    times: dict[PostgresQueueStorage, list[float]] = {}
    async with AsyncExitStack() as stack:
        for count in FEW, many:
            storage = PostgresQueueStorage(server.dsn, schema=f"claims_{count}")
            times[await stack.enter_async_context(storage)] = []
            await put(storage, shape(count))
            await put(storage, ready(FEW, first=count + 1, type="other"))
            await storage.acquire_consumer()
            await storage.changes_elsewhere()
        server.execute("CHECKPOINT")
        for _ in range(500):
            for storage, found in times.items():
                began = time.perf_counter()
                [task] = await storage.get_ready(NOW, 1)
                await storage.apply([Update(attrs.evolve(task, status=TaskStatus.RUNNING, attempts=1))])
                found.append(time.perf_counter() - began)
        root = await dashboard.add_a_busy_day(storage, many)
    few_time, many_time = map(median, times.values())
    return few_time, many_time, root
