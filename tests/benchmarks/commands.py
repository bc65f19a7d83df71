"""The reading commands on a large file: their times, and what a service on that file notices of them."""

import asyncio
import subprocess
import sys
import time
from contextlib import contextmanager

from durable_queue import TaskFailure, TaskStatus
from durable_queue_sqlite import SqliteQueueStorage
from tests.benchmarks.filling import LATER, NOW, Job, finished, id_of, make_file, queue_over, ready
from tests.benchmarks.measuring import Row, Table, duration, fresh_folder, median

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


def history(count):
    """Make the tasks of a service: 1 % failed, 9 % due later, and the rest completed."""
    part = count // 100
    failure = TaskFailure(error="refused", error_type="ConnectionError", failed_at=NOW, attempt=1)
    yield from ready(
        part, status=TaskStatus.FAILED, attempts=1, last_failure=failure, group="mail", type="other"
    )
    yield from ready(9 * part, first=part + 1, next_attempt_at=LATER)
    yield from finished(90 * part, first=10 * part + 1)


def tables(quick):
    count = 10_000 if quick else 1_000_000
    with fresh_folder() as folder:
        path = asyncio.run(make_file(folder / "queue.db", history(count)))
        rows = asyncio.run(_rows(path, 1 if quick else 5))
    yield Table(
        title=f"Commands on a file of {count:,} tasks",
        rows=rows,
        notes=("From the start of Python to the end; for `watch` and `export`, to the first line. Medians.",),
    )


async def _rows(path, rounds):
    alone = [median([_time(path, *command) for _ in range(rounds)]) for command in COMMANDS]
    rows = []
    async with SqliteQueueStorage(path) as storage, queue_over(storage, slots=16) as queue:
        for command, unused in zip(COMMANDS, alone, strict=True):
            live = median([await asyncio.to_thread(_time, path, *command) for _ in range(rounds)])
            rows.append(
                Row(
                    measure=f"`{' '.join(command)}`",
                    ours=duration(unused),
                    against=f"{duration(live)} beside an idle service",
                    ratio=None,
                    wanted="at most 1 s",
                    met=max(unused, live) <= 1,
                )
            )
        for name in ("watch", "export"):
            ratios = []
            for _ in range(rounds):
                before = await _throughput(queue)
                with _running(path, name, stdout=subprocess.DEVNULL):
                    ratios.append(await _throughput(queue) / before)
            rows.append(
                Row(
                    measure=f"throughput of a service in 16 slots during `{name}`",
                    ours=f"{median(ratios):.0%}",
                    against=f"{min(ratios):.0%} to {max(ratios):.0%}",
                    ratio=None,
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
