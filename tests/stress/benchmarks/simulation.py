"""The processor time of a month of an hourly schedule in simulated time."""

import time
from datetime import timedelta

from durable_queue import BlockingQueue, MemoryQueueStorage, task
from durable_queue.testing import advance, simulate
from tests.stress.benchmarks.measuring import Row, Table, duration, median, rounds

MOST_SECONDS = 2.0


@task
def tick() -> None:
    pass


def tables(quick):
    yield Table(
        title="Simulated time",
        rows=[_row(seed, quick) for seed in (None, 1)],
        notes=(
            "A `BlockingQueue` in memory runs a plain function 720 times. The time is that of all threads.",
        ),
    )


def _row(seed, quick):
    seconds = median([_month(seed) for _ in range(rounds(quick))])
    return Row(
        measure=f"a month of an hourly schedule in `simulate(seed={seed})`, processor time",
        ours=duration(seconds),
        wanted=f"under {MOST_SECONDS:g} s",
        met=seconds < MOST_SECONDS,
    )


def _month(seed):
    began = time.process_time()
    with simulate(seed=seed) as clock, BlockingQueue(MemoryQueueStorage(), tasks=[tick]) as queue:
        queue.schedule("hourly", tick.bind(), every=timedelta(hours=1))
        advance(queue, clock, timedelta(days=30))
        assert queue.counts()["completed"] == 720
    return time.process_time() - began
