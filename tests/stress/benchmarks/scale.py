"""The same work beside a thousand and beside a million stored tasks, measured in turns."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from datetime import timedelta
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Final

import attrs

from durable_queue import (
    DependencyFailurePolicy,
    DurableQueue,
    QueueStorage,
    RetryPolicy,
    StoredTask,
    TaskStatus,
    Update,
)
from durable_queue_sqlite import SqliteQueueStorage
from tests.stress.benchmarks import alone
from tests.stress.benchmarks.filling import (
    BEGAN,
    LATER,
    NOW,
    Job,
    Other,
    Shape,
    history,
    id_of,
    make_file,
    nothing,
    queue_over,
    ready,
    record,
)
from tests.stress.benchmarks.measuring import (
    Row,
    Table,
    alternate,
    at_most,
    duration,
    median,
    rate_row,
    rounds,
)
from tests.stress.benchmarks.stock import prepare, stored

FEW: Final = 1_000
MANY: Final = 1_000_000
READY: Final = 1_000
"""How many tasks of another type follow those of a shape, so that there is always one to claim."""

_MIB: Final = 1024 * 1024
_CALLERS: Final = 100
_SLOTS: Final = 16


def tables(quick: bool) -> Iterator[Table]:
    """Measure."""
    many = 20_000 if quick else MANY
    prepare(many, *SHAPES.values())
    yield Table(
        title=f"A queue over {many:,} tasks, SqliteQueueStorage, FULL",
        rows=[
            *_throughput_rows(history, "stored", many, quick),
            *_throughput_rows(ready, "pending", many, quick),
            *_start_rows(many, quick),
            _recovery_row(many // 10, quick),
        ],
        notes=("Of the stored tasks, 90 % have completed, 9 % are due later and 1 % have failed.",),
    )
    yield Table(
        title=f"A claim with {many:,} stored, SqliteQueueStorage, FULL",
        rows=list(_claim_rows(many, 50 if quick else 500)),
        notes=(
            "A claim is `get_ready(now, 1)` and the `apply` of the claimed record.",
            f"Each file also has {READY:,} ready tasks of another type.",
        ),
    )
    yield Table(title="MemoryQueueStorage", rows=list(_memory_rows(many)))


def not_due(count: int) -> Iterable[StoredTask]:
    """Tasks of higher priority that are not due."""
    return ready(count, priority=10, next_attempt_at=LATER)


def half_now_due(count: int) -> Iterable[StoredTask]:
    """Every second one was delayed when it was stored, and is due by now."""
    due = BEGAN + timedelta(days=29)
    return (record(number, next_attempt_at=due if number % 2 else None) for number in range(1, count + 1))


def all_waiting(count: int) -> Iterable[StoredTask]:
    """Tasks that wait for a few that are ready."""
    parents = [id_of(number) for number in range(1, FEW + 1)]
    waiting = (
        record(
            number,
            status=TaskStatus.WAITING,
            depends_on=[parents[number % FEW]],
            on_dependency_failure=DependencyFailurePolicy.CANCEL,
        )
        for number in range(FEW + 1, FEW + count + 1)
    )
    return chain(ready(FEW), waiting)


def interrupted(count: int) -> Iterable[StoredTask]:
    """Tasks that a process left running; they are retried, not soon."""
    policy = RetryPolicy.fixed(max_attempts=3, delay=timedelta(days=1))
    return ready(count, status=TaskStatus.RUNNING, attempts=1, retry_policy=policy, updated_at=NOW)


SHAPES: Final[dict[str, Shape]] = {
    "all waiting": all_waiting,
    "all ready": ready,
    "all of higher priority and not due": not_due,
    "half delayed, now due": half_now_due,
    "nearly all finished": history,
}


def _throughput_rows(shape: Shape, state: str, many: int, quick: bool) -> Iterator[Row]:
    tasks, times = (500, 1) if quick else (5_000, 5)

    def on_a_copy(count: int) -> tuple[float, float]:
        with stored(shape, count) as path:
            return asyncio.run(_work(path, tasks))

    # One copy serves all rounds: some thousand tasks more make no difference to a million.
    with stored(shape, many) as large:
        found = alternate(
            times,
            few=partial(on_a_copy, FEW),
            tenth=partial(on_a_copy, many // 10),
            many=lambda: asyncio.run(_work(large, tasks)),
        )
    for at, work in enumerate((f"enqueue, {_CALLERS} async callers", f"run coroutines, {_SLOTS} slots")):
        rates = {name: [pair[at] for pair in pairs] for name, pairs in found.items()}
        for name, count, bound in (("tenth", many // 10, 0.8), ("many", many, 0.5)):
            yield rate_row(
                f"{work}, {count:,} {state}",
                rates[name],
                f"with {FEW:,}",
                rates["few"],
                bound=bound,
                section="million" if count == many and shape is history else "",
            )


async def _work(path: Path, count: int) -> tuple[float, float]:
    """Enqueue tasks, which go before those in the file, and run them; return how many a second each."""
    left = count
    ended = asyncio.Event()

    async def handler(task: object, context: object) -> None:
        nonlocal left
        left -= 1
        if left == 0:
            ended.set()

    async with SqliteQueueStorage(path) as storage:
        queue = DurableQueue(storage, max_concurrent_tasks=_SLOTS)
        queue.register(Job, nothing)
        queue.register(Other, handler)
        jobs = iter([Other()] * count)
        began = time.perf_counter()
        await asyncio.gather(*[_caller(queue, jobs) for _ in range(_CALLERS)])
        enqueued = count / (time.perf_counter() - began)
        began = time.perf_counter()
        await queue.start()
        await ended.wait()
        ran = count / (time.perf_counter() - began)
        await queue.close()
    return enqueued, ran


async def _caller(queue: DurableQueue, jobs: Iterator[object]) -> None:
    for job in jobs:
        await queue.enqueue(job, priority=1)


def _start_rows(many: int, quick: bool) -> Iterator[Row]:
    with stored(ready, FEW) as small_file, stored(ready, many) as large_file:
        found = alternate(
            1 if quick else 5,
            few=partial(alone.run, "start", small_file),
            many=partial(alone.run, "start", large_file),
        )
    small, large = (
        {name: median([figures[name] for figures in runs]) for name in ("start", "first", "peak")}
        for runs in found.values()
    )
    yield Row(
        measure=f"start() with {many:,} pending",
        ours=duration(large["start"]),
        against=f"with {FEW:,}: {duration(small['start'])}",
        wanted="under 2.00 s",
        met=large["start"] < 2,
    )
    yield Row(
        measure=f"from opening the file to the first handler, {many:,} pending",
        ours=duration(large["first"]),
        against=f"with {FEW:,}: {duration(small['first'])}",
        ratio=large["first"] / small["first"],
        section="million",
    )
    yield Row(
        measure=f"largest memory of the process that starts with {many:,} pending",
        ours=f"{large['peak'] / _MIB:.1f} MiB",
        against=f"with {FEW:,}: {small['peak'] / _MIB:.1f} MiB",
        wanted="less than 50 MB more",
        met=large["peak"] - small["peak"] < 50_000_000,
    )


def _recovery_row(many: int, quick: bool) -> Row:
    def each(count: int) -> float:
        with stored(interrupted, count) as path:
            return asyncio.run(_recover(path)) / count

    # The large one is too slow for rounds, so it stands between the small ones.
    before = [each(FEW) for _ in range(rounds(quick))]
    large = each(many)
    small = median(before + [each(FEW) for _ in before])
    return at_most(
        1.5,
        measure=f"recovery of {many:,} interrupted tasks, each",
        ours=duration(large),
        against=f"of {FEW:,}: {duration(small)}",
        ratio=large / small,
    )


async def _recover(path: Path) -> float:
    async with SqliteQueueStorage(path) as storage:
        queue = queue_over(storage)
        began = time.perf_counter()
        await queue.start(paused=True)
        taken = time.perf_counter() - began
        left = (await queue.counts())[TaskStatus.RUNNING]
        await queue.close()
    if left:
        raise RuntimeError(f"{left} tasks were not recovered")
    return taken


def _claim_rows(many: int, times: int) -> Iterator[Row]:
    for name, shape in SHAPES.items():
        calls = {"claim": _claim}
        if shape is ready:
            calls["get_ready(types=...) for the other type"] = _find_other
        with stored(shape, FEW) as small_file, stored(shape, many) as large_file:
            for file in (small_file, large_file):
                asyncio.run(make_file(file, ready(READY, first=2 * MANY, type=Other.task_type)))
            for words, call in calls.items():
                small, large = asyncio.run(_in_turns(call, small_file, large_file, times))
                yield at_most(
                    2,
                    measure=f"{name}: {words}, p50",
                    ours=duration(large),
                    against=f"with {FEW:,}: {duration(small)}",
                    ratio=large / small,
                )


async def _in_turns(
    call: Callable[[QueueStorage], Awaitable[None]], small_file: Path, large_file: Path, times: int
) -> tuple[float, float]:
    """Return the median seconds of a call on each of two files."""
    small: list[float] = []
    large: list[float] = []
    async with SqliteQueueStorage(small_file) as first, SqliteQueueStorage(large_file) as second:
        pairs = [(small, first), (large, second)]
        for _ in range(times):
            for taken, storage in pairs:
                began = time.perf_counter()
                await call(storage)
                taken.append(time.perf_counter() - began)
            pairs.reverse()
    return median(small), median(large)


async def _claim(storage: QueueStorage) -> None:
    [task] = await storage.get_ready(NOW, 1)
    claimed = attrs.evolve(task, status=TaskStatus.RUNNING, attempts=1, updated_at=NOW, next_attempt_at=None)
    await storage.apply([Update(claimed)])


async def _find_other(storage: QueueStorage) -> None:
    [task] = await storage.get_ready(NOW, 1, types=[Other.task_type])
    if task.type != Other.task_type:
        raise RuntimeError(f"a task of the type {task.type} was the answer")


def _memory_rows(many: int) -> Iterator[Row]:
    found = alone.run("memory", many)
    yield Row(
        measure=f"memory for each of {many:,} tasks",
        ours=f"{found['bytes']:,.0f} B",
        wanted="under 1,500 B",
        met=found["bytes"] < 1_500,
    )
    yield Row(
        measure=f"claim with {many:,} stored, p50",
        ours=duration(found["claim"]),
        wanted="under 50 us",
        met=found["claim"] < 50e-6,
    )
