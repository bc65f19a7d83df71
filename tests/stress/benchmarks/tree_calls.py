"""Calls that reach a whole tree: their cost for each task, and what a progress bar costs a running tree."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

from durable_queue import DurableQueue, TaskStatus, task
from tests.stress.benchmarks import trees
from tests.stress.benchmarks.filling import storage_of
from tests.stress.benchmarks.functions import MANY
from tests.stress.benchmarks.measuring import (
    Table,
    alternate,
    at_most,
    duration,
    fresh_folder,
    median,
    rounds,
)

_FEW: Final = 5_000
"""More than the adapter's cache of rows holds. A tree that fits into that cache costs up to a third less."""

_SLOTS: Final = 8
_CALLS: Final = ("hold", "release", "cancel")
_SECONDS_BETWEEN_COUNTS: Final = 0.5


@task
def summed_tomorrow(count: int) -> int:
    children = [trees.child.bind(number).options(delay=86_400).output for number in range(count)]
    return trees.total.bind(children).output


def tables(quick: bool) -> Iterator[Table]:
    """Measure."""
    few, many = (50, 500) if quick else (_FEW, MANY)
    yield _stopping(few, many, rounds(quick))
    yield _counting(many, rounds(quick))


async def _stop(folder: Path, count: int) -> dict[str, float]:
    costs = {}
    async with (
        storage_of("sqlite", folder) as storage,
        DurableQueue(storage, tasks=[summed_tomorrow, *trees.FUNCTIONS]) as queue,
    ):
        root = await queue.enqueue(summed_tomorrow.bind(count))
        await queue.drain()
        for name in _CALLS:
            began = time.perf_counter()
            await getattr(queue, name)(root)
            costs[name] = (time.perf_counter() - began) / count
            if ((await queue.drain()).held >= count) is not (name == "hold"):
                raise RuntimeError(f"{name} has not reached the whole tree")
        if (await queue.counts())[TaskStatus.CANCELLED] < count:
            raise RuntimeError("cancel has not reached the whole tree")
    return costs


def _costs(count: int) -> dict[str, float]:
    with fresh_folder() as folder:
        return asyncio.run(_stop(folder, count))


def _stopping(few: int, many: int, times: int) -> Table:
    found = alternate(times, small=partial(_costs, few), large=partial(_costs, many))
    rows = []
    for name in _CALLS:
        small, large = (median([costs[name] for costs in found[size]]) for size in ("small", "large"))
        rows.append(
            at_most(
                1.5,
                measure=f"`{name}` of a tree of {many:,}: time for each task",
                ours=duration(large),
                against=f"of {few:,}: {duration(small)}",
                ratio=large / small,
                section="features",
            )
        )
    return Table(
        title="Stopping a tree, SqliteQueueStorage, FULL",
        rows=rows,
        notes=(
            f"A parent, its children that are not due yet, and the task that sums them. Medians of {times}.",
        ),
    )


async def _run(folder: Path, count: int, *, is_watched: bool) -> float:
    async with (
        storage_of("sqlite", folder) as storage,
        DurableQueue(storage, tasks=trees.FUNCTIONS, max_concurrent_tasks=_SLOTS) as queue,
    ):
        began = time.perf_counter()
        root = await queue.enqueue(trees.summed.bind(count))
        result = asyncio.ensure_future(queue.result(root))
        while is_watched and not result.done():
            await queue.counts(tree=root)
            await asyncio.wait([result], timeout=_SECONDS_BETWEEN_COUNTS)
        if await result != sum(range(count)):
            raise RuntimeError("the result is wrong")
        return time.perf_counter() - began


def _time(count: int, *, is_watched: bool) -> float:
    with fresh_folder() as folder:
        return asyncio.run(_run(folder, count, is_watched=is_watched))


def _counting(count: int, times: int) -> Table:
    found = alternate(
        times, watched=partial(_time, count, is_watched=True), alone=partial(_time, count, is_watched=False)
    )
    watched, alone = median(found["watched"]), median(found["alone"])
    row = at_most(
        1.1,
        measure=f"a tree of {count:,} while `counts(tree=)` is asked twice a second",
        ours=duration(watched),
        against=f"without: {duration(alone)}",
        ratio=watched / alone,
        section="features",
    )
    return Table(
        title=f"Counting a running tree, SqliteQueueStorage, FULL, {_SLOTS} slots",
        rows=[row],
        notes=(
            f"From the enqueue to the result; the caller shares the consumer's event loop. Medians of {times}.",
        ),
    )
