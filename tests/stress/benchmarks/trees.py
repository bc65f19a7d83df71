"""Parents and children in two shapes, each run from the enqueue to the result."""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

from durable_queue import Call, DurableQueue, task
from tests.stress.benchmarks.filling import storage_of


@task
async def child(number: int) -> int:
    return number


@task
async def odd_child(number: int) -> int:
    if number % 2 == 0:
        raise ValueError("as asked")
    return number


@task
async def total(numbers: list[int]) -> int:
    return sum(numbers)


# The parents are plain functions, so that their long loops do not hold the event loop.
@task
def summed(count: int) -> int:
    return total.bind([child.bind(number).output for number in range(count)]).output


@task
def half_failing(count: int) -> int:
    return total.bind([odd_child.bind(number).output_or(0) for number in range(count)]).output


class Shape(NamedTuple):
    """What makes the root of a tree of some size, and the result that it must have."""

    root: Callable[[int], Call[object]]
    result: Callable[[int], object]


SHAPES: Final = {
    "summed": Shape(summed.bind, lambda count: sum(range(count))),
    "half_failing": Shape(half_failing.bind, lambda count: sum(range(1, count, 2))),
}
FUNCTIONS: Final = (child, odd_child, total, summed, half_failing)
_WARM_UP: Final = 10


async def run(shape: str, count: str, slots: str, kind: str, folder: str) -> dict[str, float]:
    """Run a small tree, so that no first use is measured, and then one of this size.

    Returns:
        ``time``: the seconds from the enqueue to the result.
    """
    # Failures are formatted and written, as in a program, but not kept in a pipe.
    logging.basicConfig(filename=os.devnull)
    root, expected = SHAPES[shape]
    async with (
        storage_of(kind, Path(folder)) as storage,
        DurableQueue(storage, tasks=FUNCTIONS, max_concurrent_tasks=int(slots)) as queue,
    ):
        await queue.result(await queue.enqueue(root(_WARM_UP)))
        began = time.perf_counter()
        result = await queue.result(await queue.enqueue(root(int(count))))
        took = time.perf_counter() - began
    if result != expected(int(count)):
        raise RuntimeError(f"the result of {shape} is wrong")
    return {"time": took}
