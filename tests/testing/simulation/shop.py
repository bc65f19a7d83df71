"""An application that knows nothing of simulated time."""

import asyncio
import time
from time import sleep

from durable_queue import BlockingQueue, MemoryQueueStorage, RetryPolicy, TaskContext, task

HOUR = 3600


@task
def nap(seconds: float) -> float:
    time.sleep(seconds)
    return seconds


@task
def nap_imported(seconds: float) -> float:
    sleep(seconds)
    return seconds


@task
async def doze(seconds: float) -> float:
    return await asyncio.sleep(seconds, seconds)


@task
def doze_in_own_loop(seconds: float) -> float:
    return asyncio.run(asyncio.sleep(seconds, seconds))


@task
async def nap_in_thread(seconds: float) -> float:
    await asyncio.to_thread(time.sleep, seconds)
    return seconds


@task
async def block_loop(seconds: float) -> float:
    time.sleep(seconds)  # noqa: ASYNC251 - a mistake that programs make
    return seconds


@task
def nap_in_step(seconds: float) -> float:
    context = TaskContext.current()
    context.call(context.step("nap", time.sleep, seconds))
    return seconds


@task(retry_policy=RetryPolicy.fixed(max_attempts=9, delay=HOUR))
def flaky(failures: int) -> int:
    if (attempt := TaskContext.current().attempt) <= failures:
        raise ConnectionError
    return attempt


@task
def add(a: int, b: int = 1) -> int:
    return a + b


class Till:
    @staticmethod
    @task
    def total() -> int:
        return 0


SLEEPERS = [nap, nap_imported, doze, doze_in_own_loop, nap_in_thread, block_loop, nap_in_step]
TASKS = [*SLEEPERS, flaky, add]


def make_queue(*more, store=None, **options):
    return BlockingQueue(store or MemoryQueueStorage(), tasks=[*TASKS, *more], **options)
