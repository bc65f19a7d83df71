"""What the optional methods of an adapter are worth: ``python -m tests.contract.measure_methods``.

An adapter hands the thirteen methods to a SQLite file, and with each row of the table one more.
"""

import asyncio
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import product
from pathlib import Path

import attrs

from durable_queue import DurableQueue, QueueStorage, TaskStatus
from durable_queue.storage import Capability
from durable_queue_sqlite import SqliteQueueStorage

METHODS = ("apply", "get_ready", "get_judgeable", "get_many")
TASKS = 1_000
SLOTS = 16
ROUNDS = 3
MAX_SECONDS = 10

Load = Callable[[DurableQueue], Awaitable[None]]


@attrs.frozen
class Job:
    task_type = "job"


async def do_nothing(task, context):
    pass


async def independent(queue):
    queue.register(Job, do_nothing)
    await queue.enqueue_all([Job()] * TASKS)


async def one_needs_the_others(queue):
    queue.register(Job, do_nothing)
    await queue.enqueue(Job(), depends_on=await queue.enqueue_all([Job()] * (TASKS - 1)))


def adapter(inner, methods, calls):
    """Make an adapter with the thirteen methods and those that are named, which notes each call of them."""

    def forward(name):
        async def call(self, *arguments, **options):
            calls.append(name)
            return await getattr(inner, name)(*arguments, **options)

        return call

    members = {name: forward(name) for name in (*QueueStorage.__abstractmethods__, *methods)}
    capabilities = Capability.ATOMIC if "apply" in methods else Capability.NONE
    return type("Adapter", (QueueStorage,), {**members, "capabilities": capabilities})()


async def measure(load, methods):
    """Return the tasks that are run in a second, and the calls of the store for each."""
    calls = []
    with tempfile.TemporaryDirectory() as folder:
        async with SqliteQueueStorage(Path(folder, "queue.db")) as inner:
            await inner.acquire_consumer()
            queue = DurableQueue(adapter(inner, methods, calls), max_concurrent_tasks=SLOTS)
            await load(queue)
            calls.clear()
            began = time.perf_counter()
            async with queue:
                with suppress(TimeoutError):
                    await asyncio.wait_for(queue.drain(), MAX_SECONDS)
            seconds = time.perf_counter() - began
            done = (await inner.count_by_status())[TaskStatus.COMPLETED]
    return done / seconds, len(calls) / done


async def main():
    loads = (independent, one_needs_the_others)
    found = defaultdict(list)
    # Round by round, so that a slow moment of the machine meets every row.
    for _, load, count in product(range(ROUNDS), loads, range(len(METHODS) + 1)):
        found[load, count].append(await measure(load, METHODS[:count]))
    for count, name in enumerate(["the thirteen", *(f"and `{method}`" for method in METHODS)]):
        cells = [name]
        for load in loads:
            speed, calls = map(statistics.median, zip(*found[load, count], strict=True))
            cells.append(f"{speed:,.0f} ({calls:.1f})")
        print("|", " | ".join(cells), "|")


if __name__ == "__main__":
    asyncio.run(main())
