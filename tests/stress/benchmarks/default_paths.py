"""The program that `costs` measures: one caller or one slot, on SQLite with every commit synced.

``python -P default_paths.py bytes|instructions TASKS`` works in the current folder. It prints JSON with the place of
the library and the cost of one task on each path. Release 0.5.0 runs this file too, so use only names that it has.
"""

from __future__ import annotations

import asyncio
import gc
import itertools
import json
import multiprocessing
import re
import selectors
import sys
import time
from collections import deque
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final
from uuid import uuid4

import durable_queue
from durable_queue import BlockingQueue, DurableQueue, TaskStatus
from durable_queue_sqlite import SqliteQueueStorage

_SECONDS_PER_READING: Final = 0.000_02
_IDLE_AFTER_SECONDS: Final = 3


@dataclass
class Job:
    """A task with a payload of 100 bytes."""

    task_type = "job"
    text: str = "x" * 89


def _nothing(task: Job, context: object) -> None:
    pass


def _use_blocking_queue(file: str, action: str, count: int) -> None:
    with closing(BlockingQueue(SqliteQueueStorage(file), max_concurrent_tasks=1)) as queue:
        queue.register(Job, _nothing)
        if action == "run":
            queue.start()
            queue.drain()
            assert queue.counts()[TaskStatus.COMPLETED] == count
        else:
            for _ in range(count):
                queue.enqueue(Job())


async def _use_durable_queue(file: str, action: str, count: int) -> None:
    async with SqliteQueueStorage(file) as storage:
        queue = DurableQueue(storage, max_concurrent_tasks=1)
        queue.register(Job, _nothing)
        if action == "run":
            await queue.start()
            await queue.drain()
            assert (await queue.counts())[TaskStatus.COMPLETED] == count
        else:
            for _ in range(count):
                await queue.enqueue(Job())
        await queue.close()


def _prepare(kind: str, action: str, count: int) -> Callable[[], None]:
    """Make a file, and return a function that opens the file, enqueues or runs the tasks, and closes it."""
    file = f"{uuid4().hex}.db"
    with closing(BlockingQueue(SqliteQueueStorage(file))) as queue:
        queue.register(Job)
        queue.enqueue_all([Job()] * (count if action == "run" else 1))
    if kind == "BlockingQueue":
        return partial(_use_blocking_queue, file, action, count)
    return lambda: asyncio.run(_use_durable_queue(file, action, count))


def _read_counter(file: str, name: str) -> int:
    [digits] = re.findall(rf"^{name}: (\d+)", Path(file).read_text("utf-8"), re.MULTILINE)
    return int(digits)


def _bytes_per_task(action: str, count: int) -> float:
    # The first use imports modules, and Python may write their compiled form.
    _prepare("BlockingQueue", action, 3)()
    work = _prepare("BlockingQueue", action, count)
    before = _read_counter("/proc/self/io", "wchar")
    work()
    return (_read_counter("/proc/self/io", "wchar") - before) / count


def _instructions_per_task(kind: str, action: str, count: int) -> float:
    """Subtract a short run from one with `count` more tasks, which leaves out the opening and the closing.

    Cachegrind reports only when a process ends, so each run needs a process. Both are forked from this one, because
    imports are slow under valgrind. Their totals include all that this process has done, which the subtraction removes.
    """
    first_use, *runs = (_prepare(kind, action, size) for size in (3, 100, 100 + count))
    first_use()
    # Otherwise a collection of all imported objects could fall into just one of the runs.
    gc.collect()
    gc.freeze()
    children = [multiprocessing.get_context("fork").Process(target=run) for run in runs]
    for child in children:
        child.start()
        child.join()
        if child.exitcode:
            raise RuntimeError(f"the {action} of a {kind} has failed")
    # Read after both runs, or the second would inherit the instructions that read the first report.
    short, long = (_read_counter(f"cachegrind.out.{child.pid}", "summary") for child in children)
    return (long - short) / count


def _hide_the_slowdown() -> None:
    """Let time pass only when the clock is read, or when the event loop is idle.

    The queue times its commits, and does other work on a slow disk. By the real clock, valgrind makes every disk slow.
    """
    readings = itertools.count(time.monotonic(), _SECONDS_PER_READING)
    time.monotonic = time.perf_counter = partial(next, readings)

    class Selector(selectors.DefaultSelector):
        def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
            if not timeout:
                return super().select(timeout)
            if not (ready := super().select(_IDLE_AFTER_SECONDS)):
                # No thread has answered, so the loop needs its timer. Skip up to a second of readings.
                deque(itertools.islice(readings, round(min(timeout, 1) / _SECONDS_PER_READING)), maxlen=0)
            return ready

    selectors.DefaultSelector = Selector
    # Python interrupts a thread by the real clock, which would add switches that a normal run does not have.
    sys.setswitchinterval(1)


def _measure(unit: str, count: int) -> dict[str, dict[str, float]]:
    actions = ("enqueue", "run")
    if unit == "bytes":
        return {"BlockingQueue": {action: _bytes_per_task(action, count) for action in actions}}
    _hide_the_slowdown()
    return {
        kind: {action: _instructions_per_task(kind, action, count) for action in actions}
        for kind in ("BlockingQueue", "DurableQueue")
    }


if __name__ == "__main__":
    print(json.dumps([durable_queue.__file__, _measure(sys.argv[1], int(sys.argv[2]))]))
