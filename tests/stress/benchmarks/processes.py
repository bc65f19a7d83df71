"""CPU-bound tasks in processes beside threads, and what a process costs."""

import asyncio
import os
import time
from collections import defaultdict

from durable_queue import DurableQueue
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.support import Work
from tests.stress.benchmarks.measuring import Row, Table, duration, fresh_folder, median, rounds


def compute(task, context):
    """Hold the GIL for `task.n` milliseconds of processor time."""
    end = time.thread_time() + task.n / 1000
    while time.thread_time() < end:
        sum(range(10_000))


def tables(quick):
    millis = 50 if quick else 1000
    taken = {"process": defaultdict(list), "thread": defaultdict(list)}
    for _ in range(rounds(quick)):
        for run_in, times in taken.items():
            with fresh_folder() as folder:
                asyncio.run(_measure(folder, run_in, millis, times))
    yield Table(
        title=f'`run_in="process"` with two slots on {os.cpu_count()} cores, FULL',
        rows=[
            Row(
                measure=measure,
                ours=duration(ours := median(taken["process"][name])),
                against=f"threads: {duration(other := median(taken['thread'][name]))}",
                ratio=ours / other,
                wanted=f"at most {bound}" if bound else "",
                met=bound and ours / other <= bound,
                section="features",
            )
            for name, measure, bound in (
                ("heavy", "four CPU-bound tasks of a second in two running processes", 0.6),
                ("first", "an empty task, with the start of its process", None),
            )
        ],
        notes=("Medians, from the enqueue to the last result; processes and threads take turns.",),
    )


async def _measure(folder, run_in, millis, times):
    async with (
        SqliteQueueStorage(folder / "queue.db") as storage,
        DurableQueue(storage, max_concurrent_tasks=2) as queue,
    ):
        queue.register(Work, compute, run_in=run_in)
        for name, sizes in (
            ("first", [0]),
            ("warm", [millis // 5] * 2),
            ("heavy", [millis] * 4),
        ):
            began = time.perf_counter()
            for task_id in [await queue.enqueue(Work(size)) for size in sizes]:
                await queue.result(task_id)
            times[name].append(time.perf_counter() - began)
