"""Enqueue and run beside flexiq. Both queues use ``synchronous=NORMAL``, because flexiq has no other setting."""

from __future__ import annotations

import json
import multiprocessing
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

from durable_queue import BlockingQueue, TaskStatus
from durable_queue_sqlite import SqliteQueueStorage
from tests.stress.benchmarks.filling import Job, nothing
from tests.stress.benchmarks.measuring import (
    FLEXIQ_PYTHON,
    ROOT,
    Row,
    Table,
    alternate,
    fresh_folder,
    rate_row,
    rounds,
    seconds,
)

_Timed = Callable[[Path, int], float]
"""Does some work for so many tasks in a new file, and returns its seconds."""

_JOB: Final = Job("x" * 100)


def tables(quick: bool) -> Iterator[Table]:
    """Measure."""
    few, many = (50, 500) if quick else (1_000, 10_000)
    compare = partial(_compare, rounds(quick))
    rows = [
        *compare("enqueue, 1 blocking caller", few, _enqueue, {"flexiq": partial(_flexiq, "enqueue")}),
        *compare(
            f"`enqueue_all` of {many:,}", many, _enqueue_all, {"flexiq": partial(_flexiq, "enqueue_many")}
        ),
    ]
    for measure, slots, is_async in (
        ("run plain functions, 1 slot", 1, False),
        ("run plain functions, 16 slots", 16, False),
        ("run coroutines, 64 slots", 64, True),
    ):
        theirs = partial(_flexiq, "run", slots=slots, is_async=is_async)
        rows += compare(
            measure,
            few,
            partial(_run, slots=slots, is_async=is_async),
            {"flexiq": partial(theirs, is_tuned=False), "flexiq, tuned": partial(theirs, is_tuned=True)},
        )
    yield Table(
        title="Enqueue and run beside flexiq, NORMAL",
        rows=rows,
        notes=(f"{few:,} tasks unless noted. Medians of {rounds(quick)}. flexiq runs on Python 3.14.",),
    )


def _compare(times: int, measure: str, count: int, ours: _Timed, others: dict[str, _Timed]) -> list[Row]:
    contenders = {"ours": partial(_in_new_process, ours), **others}
    runs = {name: partial(_rate, timed, count) for name, timed in contenders.items()}
    rates = alternate(times, **runs)
    return [
        rate_row(f"{measure}, `NORMAL`", rates["ours"], name, rates[name], section="flexiq")
        for name in others
    ]


def _rate(timed: _Timed, count: int) -> float:
    with fresh_folder() as folder:
        return count / timed(folder.resolve() / "queue.db", count)


def _in_new_process(timed: _Timed, file: Path, count: int) -> float:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        return process.submit(timed, file, count).result()


def _flexiq(function: str, file: Path, count: int, **options: object) -> float:
    """Call a function of `flexiq_peer` in a new process of flexiq's Python."""
    arguments = [function, file, str(count), json.dumps(options)]
    command = [FLEXIQ_PYTHON, "-m", "tests.stress.benchmarks.flexiq_peer", *arguments]
    return float(subprocess.check_output(command, cwd=ROOT, text=True))


@contextmanager
def _opened(file: Path, handler: Any = None, slots: int = 1) -> Iterator[BlockingQueue]:
    storage = SqliteQueueStorage(file, synchronous="NORMAL")
    with closing(BlockingQueue(storage, max_concurrent_tasks=slots)) as queue:
        queue.register(Job, handler)
        yield queue


def _enqueue(file: Path, count: int) -> float:
    with _opened(file) as queue:
        queue.enqueue(_JOB)
        return sum(seconds(lambda: queue.enqueue(_JOB)) for _ in range(count))


def _enqueue_all(file: Path, count: int) -> float:
    with _opened(file) as queue:
        queue.enqueue(_JOB)
        return seconds(lambda: queue.enqueue_all([_JOB] * count))


def _run(file: Path, count: int, *, slots: int, is_async: bool) -> float:
    # The first start in a process imports the code that runs tasks. flexiq's imports are not timed either.
    with _opened(file.with_name("first.db"), nothing) as queue:
        queue.start()
    with _opened(file, nothing if is_async else _plain_nothing, slots) as queue:
        queue.enqueue_all([_JOB] * count)
        took = seconds(queue.start) + seconds(queue.drain)
        if (completed := queue.counts()[TaskStatus.COMPLETED]) != count:
            raise RuntimeError(f"{completed} of {count} tasks completed")
    return took


def _plain_nothing(task: Job, context: object) -> None:
    pass
