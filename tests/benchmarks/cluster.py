"""Tasks a second on a Dask cluster on this machine, with one worker and with two."""

import asyncio
import time

from durable_queue import DurableQueue, TaskStatus
from durable_queue.dask import DaskRunner
from durable_queue_sqlite import SqliteQueueStorage
from tests.benchmarks.filling import Job
from tests.benchmarks.measuring import Row, Table, fresh_folder, median, per_second
from tests.cluster.servers import Cluster


def nothing(task, context):
    pass


def compute(task, context):
    end = time.thread_time() + 0.1
    while time.thread_time() < end:
        sum(range(1000))


KINDS = (("empty tasks", nothing, 2_000), ("tasks of 0.1 s of processor time", compute, 60))


def tables(quick):
    rates = {}
    with fresh_folder() as folder, Cluster(folder, threads=1) as cluster:
        for workers in (1, 2):
            cluster.start(workers)
            for name, handler, count in KINDS:
                sizes = [count // 10] if quick else [count] * 3
                rates[name, workers] = median([asyncio.run(_rate(cluster, handler, size)) for size in sizes])
    yield Table(
        title="A Dask cluster on the same machine, one thread a worker, 16 slots, FULL",
        rows=[
            Row(
                measure=f"{name}, two workers",
                ours=per_second(rates[name, 2]),
                against=f"one worker: {per_second(rates[name, 1])}",
                ratio=rates[name, 2] / rates[name, 1],
                wanted="",
                met=True,
            )
            for name, _, _ in KINDS
        ],
        notes=(
            "Medians, from the enqueue to the last stored result. Queue, scheduler and workers share the cores.",
        ),
    )


async def _rate(cluster, handler, count):
    with fresh_folder() as folder:
        async with (
            SqliteQueueStorage(folder / "queue.db") as storage,
            DurableQueue(storage, max_concurrent_tasks=16) as queue,
        ):
            queue.register(Job, handler, run_in=DaskRunner(cluster.address))
            # The connection and the workers' imports are not measured.
            await queue.wait_all(await queue.enqueue_all([Job()] * 4))
            began = time.perf_counter()
            tasks = await queue.wait_all(await queue.enqueue_all([Job()] * count))
            assert all(task.status is TaskStatus.COMPLETED for task in tasks)
            return count / (time.perf_counter() - began)
