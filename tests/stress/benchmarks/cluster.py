"""Tasks a second on a Dask cluster on this machine, with one worker and with two."""

import asyncio
import time
from contextlib import contextmanager
from functools import partial

from durable_queue import DurableQueue, TaskStatus
from durable_queue.dask import DaskRunner
from durable_queue_sqlite import SqliteQueueStorage
from tests.dask.servers import Cluster
from tests.stress.benchmarks.filling import Job
from tests.stress.benchmarks.measuring import Table, alternate, fresh_folder, rate_row, rounds


def nothing(task, context):
    pass


def compute(task, context):
    end = time.thread_time() + 0.1
    while time.thread_time() < end:
        sum(range(1000))


KINDS = (("empty tasks", nothing, 1_000), ("tasks of 0.1 s of processor time", compute, 40))


def tables(quick):
    rows = []
    with _cluster(workers=1) as one, _cluster(workers=2) as two:
        for name, handler, count in KINDS:
            rate = partial(_rate, handler=handler, count=count // 10 if quick else count)
            rates = alternate(rounds(quick), one=partial(rate, one), two=partial(rate, two))
            measure = f"{name} on two Dask workers"
            rows.append(rate_row(measure, rates["two"], "one worker", rates["one"], section="features"))
    yield Table(
        title="A Dask cluster on the same machine, one thread a worker, 16 slots, FULL",
        rows=rows,
        notes=(
            "Medians, from the enqueue to the last stored result. Queue, scheduler and workers share the cores.",
        ),
    )


@contextmanager
def _cluster(workers):
    with fresh_folder() as folder, Cluster(folder, threads=1) as cluster:
        cluster.start(workers)
        yield cluster


def _rate(cluster, handler, count):
    with fresh_folder() as folder:
        return count / asyncio.run(_run(folder, cluster, handler, count))


async def _run(folder, cluster, handler, count):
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
        return time.perf_counter() - began
