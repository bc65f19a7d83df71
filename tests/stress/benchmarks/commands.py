"""The reading commands on a large file: their times, and what a service on that file notices of them."""

import asyncio
import subprocess
import sys
import time
from collections import defaultdict
from contextlib import contextmanager

from durable_queue_sqlite import SqliteQueueStorage
from tests.stress.benchmarks.filling import Job, history, id_of, queue_over
from tests.stress.benchmarks.measuring import Row, Table, duration, median, rounds
from tests.stress.benchmarks.stock import stored

COMMANDS = (
    ("list",),
    ("list", "--status", "failed"),
    ("show", id_of(1)[-8:]),
    ("why", id_of(1)[-8:]),
    ("why",),
    ("check",),
    ("watch",),
    ("export",),
)


def tables(quick):
    count = 10_000 if quick else 1_000_000
    with stored(history, count) as path:
        rows = [*_time_rows(path, count, rounds(quick)), *asyncio.run(_service_rows(path, rounds(quick)))]
    yield Table(
        title=f"Commands on a file of {count:,} tasks",
        rows=rows,
        notes=("From the start of Python to the end; for `watch` and `export`, to the first line. Medians.",),
    )


def _time_rows(path, count, times):
    alone, beside = defaultdict(list), defaultdict(list)

    def time_all(taken):
        for command in COMMANDS:
            taken[command].append(_time(path, *command))

    async def time_beside_a_service():
        async with SqliteQueueStorage(path) as storage, queue_over(storage, slots=16):
            await asyncio.to_thread(time_all, beside)

    for _ in range(times):
        time_all(alone)
        asyncio.run(time_beside_a_service())
    for command in COMMANDS:
        unused, live = median(alone[command]), median(beside[command])
        yield Row(
            measure=f"the command `{' '.join(command)}`, {count:,} stored",
            ours=duration(unused),
            against=f"beside an idle service: {duration(live)}",
            wanted="at most 1 s",
            met=max(unused, live) <= 1,
            section="million" if command == ("list",) else "",
        )


async def _service_rows(path, times):
    rows = []
    async with SqliteQueueStorage(path) as storage, queue_over(storage, slots=16) as queue:
        for name in ("watch", "export"):
            ratios = []
            for _ in range(times):
                before = await _throughput(queue)
                with _running(path, name, stdout=subprocess.DEVNULL):
                    ratios.append(await _throughput(queue) / before)
            rows.append(
                Row(
                    measure=f"throughput of a service in 16 slots during `{name}`",
                    ours=f"{median(ratios):.0%}",
                    against=f"{min(ratios):.0%} to {max(ratios):.0%}",
                    wanted="at least 95%",
                    met=median(ratios) >= 0.95,
                )
            )
    return rows


async def _throughput(queue):
    began, count = time.perf_counter(), 0
    while time.perf_counter() - began < 3:
        count += len(await queue.wait_all(await queue.enqueue_all([Job()] * 500)))
    return count / (time.perf_counter() - began)


def _time(path, name, *arguments):
    began = time.perf_counter()
    with _running(path, name, *arguments) as process:
        assert process.stdout.readline() if name in ("watch", "export") else process.stdout.read()
        return time.perf_counter() - began


@contextmanager
def _running(path, name, *arguments, stdout=subprocess.PIPE):
    with subprocess.Popen(
        [sys.executable, "-m", "durable_queue", name, path, *arguments], stdout=stdout
    ) as process:
        try:
            yield process
        finally:
            process.kill()
