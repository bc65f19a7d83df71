"""Function tasks: their cost beside class tasks, that of a child among few and many, and a fan-out beside DBOS."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import Final

from durable_queue import TaskStatus, task
from tests.stress.benchmarks import alone
from tests.stress.benchmarks.filling import TEXT, Job, queue_over, storage_of
from tests.stress.benchmarks.measuring import (
    Row,
    Table,
    alternate,
    at_most,
    duration,
    fresh_folder,
    median,
    rate_row,
    rounds,
)

FEW: Final = 1_000
MANY: Final = 100_000
MOST_MEMORY: Final = 500e6
_SLOTS: Final = 8
_TASKS: Final = 2_000
_ROUNDS: Final = 15
"""For functions beside classes: a tenth more would be within the noise of fewer rounds."""

_SHAPES: Final = {"summed": "all complete", "half_failing": "half fail under `output_or`"}
_WAYS_OF_DBOS: Final = {
    "started": ("child workflows", 10),
    "queued": ("its queue", 10),
    "steps": ("concurrent steps", 0),
}
"""The name of each way to fan out, and the ratio to it that is asked."""


@task
async def function_job(text: str) -> None:
    """Do nothing, with the payload of a `Job`."""


def tables(quick: bool) -> Iterator[Table]:
    """Measure."""
    yield from _beside_classes(quick)
    yield _children(quick)
    yield _beside_dbos(quick)


async def _run_tasks(kind: str, folder: Path, make: Callable[[str], object], count: int) -> float:
    async with storage_of(kind, folder) as storage:
        queue = queue_over(storage, slots=_SLOTS)
        queue.register(function_job)
        began = time.perf_counter()
        await queue.enqueue_all([make(TEXT) for _ in range(count)])
        await queue.start()
        await queue.drain()
        took = time.perf_counter() - began
        if (await queue.counts())[TaskStatus.COMPLETED] != count:
            raise RuntimeError("not all tasks have completed")
        await queue.close()
    return took / count


def _cost_of_task(kind: str, make: Callable[[str], object], count: int) -> float:
    with fresh_folder() as folder:
        return asyncio.run(_run_tasks(kind, folder, make, count))


def _beside_classes(quick: bool) -> Iterator[Table]:
    count, times = (100, 1) if quick else (_TASKS, _ROUNDS)
    for kind, title in (("sqlite", "SqliteQueueStorage, FULL"), ("memory", "MemoryQueueStorage")):
        costs = alternate(
            times,
            function=partial(_cost_of_task, kind, function_job.bind, count),
            instance=partial(_cost_of_task, kind, Job, count),
        )
        function, instance = median(costs["function"]), median(costs["instance"])
        row = at_most(
            1.1,
            measure="a function task, from `bind` to its stored outcome",
            ours=duration(function),
            against=f"a class task: {duration(instance)}",
            ratio=function / instance,
        )
        yield Table(
            title=f"Functions and classes, {title}",
            rows=[row],
            notes=(f"`enqueue_all` of {count:,} tasks, then a run in {_SLOTS} slots. Medians of {times}.",),
        )


def _tree(shape: str, count: int) -> dict[str, float]:
    with fresh_folder() as folder:
        return alone.run("tree", shape, count, _SLOTS, "sqlite", folder)


def _children(quick: bool) -> Table:
    few, many = (50, 500) if quick else (FEW, MANY)
    rows: list[Row] = []
    for shape, outcome in _SHAPES.items():
        # Before and after, because the speed of a machine drifts within the minute that a large tree takes.
        *before, large = [_tree(shape, count) for count in (*[few] * rounds(quick), many)]
        after = [_tree(shape, few) for _ in before]
        small = median([found["time"] for found in before + after]) / few
        name = f"{many:,} children, {outcome}"
        section = "features" if shape == "summed" else ""
        rows += [
            at_most(
                1.5,
                measure=f"{name}: time for each",
                ours=duration(large["time"] / many),
                against=f"among {few:,}: {duration(small)}",
                ratio=large["time"] / many / small,
                section=section,
            ),
            Row(
                measure=f"{name}: peak memory of the process",
                ours=f"{large['peak'] / 1e6:.0f} MB",
                wanted=f"at most {MOST_MEMORY / 1e6:.0f} MB",
                met=large["peak"] <= MOST_MEMORY,
                section=section,
            ),
        ]
    return Table(
        title=f"Children, SqliteQueueStorage, FULL, {_SLOTS} slots",
        rows=rows,
        notes=(
            "A parent returns the output of a task that sums the outputs of its children.",
            "From the enqueue to the result, each in a new process. The large ones are measured once.",
        ),
    )


def _dbos(way: str, count: int) -> float:
    with fresh_folder() as folder:
        return count / alone.run("dbos", way, count, folder)["time"]


def _beside_dbos(quick: bool) -> Table:
    count, times = 20 if quick else FEW, rounds(quick)
    rates = alternate(
        times,
        ours=lambda: count / _tree("summed", count)["time"],
        **{way: partial(_dbos, way, count) for way in _WAYS_OF_DBOS},
    )
    row = partial(rate_row, f"a fan-out of {count:,} and its sum", rates["ours"], section="features")
    return Table(
        title=f"A fan-out beside DBOS {version('dbos')}, both on SQLite with a write-ahead log and FULL",
        rows=[
            row(f"DBOS, {words}", rates[way], bound=bound) for way, (words, bound) in _WAYS_OF_DBOS.items()
        ],
        notes=(
            f"Medians of {times}. DBOS polls every 10 ms and has no limit; this queue has {_SLOTS} slots.",
            "Its steps are not children: only their results are stored, and the workflow must stay running.",
        ),
    )
