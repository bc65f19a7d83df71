"""Count primes in threads, in processes or on a Dask cluster: primes.py thread | process | laptop | ADDRESS."""

import asyncio
import math
import sys
from typing import Literal

from distributed import LocalCluster

from durable_queue import DurableQueue, TaskContext, task
from durable_queue.dask import DaskRunner


@task
def count(start: int, stop: int) -> int:
    """Return how many primes a range has."""
    context, found = TaskContext.current(), 0
    for number in range(max(2, start), stop):
        context.raise_if_cancelled()
        found += all(number % divisor for divisor in range(2, math.isqrt(number) + 1))
    return found


async def main(run_in: Literal["thread", "process"] | DaskRunner) -> None:
    """Print the number of primes below 40,000."""
    queue = DurableQueue("primes.db", max_concurrent_tasks=2)
    queue.register(count, run_in=run_in)
    async with queue:
        ids = await queue.enqueue_all(count.bind(n, n + 10_000) for n in range(0, 40_000, 10_000))
        print(sum([await queue.result(task_id) for task_id in ids]))


if __name__ == "__main__":
    match sys.argv[1] if sys.argv[1:] else "thread":
        case "thread" | "process" as place:
            asyncio.run(main(place))
        case "laptop":
            with LocalCluster(
                n_workers=2,
                host="127.0.0.1",
                dashboard_address="127.0.0.1:0",
                scheduler_kwargs={"dashboard": False},
            ) as cluster:
                asyncio.run(main(DaskRunner(cluster.scheduler_address)))
        case address:
            asyncio.run(main(DaskRunner(address)))
