"""Run programs as plain calls, and in batches through a queue."""

import importlib
import itertools
import logging
import sys
from contextlib import asynccontextmanager, contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from logging.handlers import BufferingHandler
from pathlib import Path
from tempfile import TemporaryDirectory

from durable_queue import DurableQueue, FakeQueueClock, MemoryQueueStorage, RateLimit, StoredTask
from durable_queue.encryption import Keys, new_key
from durable_queue.testing import run_until_idle
from tests.generated.plain_calls.prelude import BadLineError

_numbers = itertools.count()


@dataclass
class Run:
    """What came of a program: a result or an error, and what was seen on the way."""

    module: object = None
    result: object = None
    error: Exception | None = None
    root: str | None = None
    records: list[StoredTask] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


@contextmanager
def memory():
    """Yield a way to open one store again and again, like the databases of `tests.generated.model.databases`."""
    yield partial(nullcontext, MemoryQueueStorage())


@contextmanager
def imported(programs):
    """Write each program to a file that other processes can import too, and yield a new `Run` for each."""
    names = [f"program_{next(_numbers)}" for _ in programs]
    with TemporaryDirectory() as folder:
        for name, program in zip(names, programs, strict=True):
            Path(folder, f"{name}.py").write_text(program.source, encoding="utf-8")
        sys.path.append(folder)
        try:
            yield [Run(importlib.import_module(name)) for name in names]
        finally:
            sys.path.remove(folder)
            for name in names:
                sys.modules.pop(name, None)


def run_plainly(run):
    try:
        run.result = run.module.main()
    except BadLineError as error:
        run.error = error


@contextmanager
def _logged_warnings():
    logger, handler = logging.getLogger("durable_queue"), BufferingHandler(sys.maxsize)
    handler.setLevel(logging.WARNING)
    logger.addHandler(handler)
    try:
        yield handler.buffer
    finally:
        logger.removeHandler(handler)


@contextmanager
def _noting_error(run):
    try:
        yield
    except Exception as error:  # noqa: BLE001 - the comparison says whether it was right
        run.error = error


async def run_in_queue(runs, open_storage, *, style, encrypted, restarts):
    """Run programs on one store. With `restarts`, no queue runs two tasks of one program, or enqueues and runs."""
    clock, keys = FakeQueueClock(), Keys([new_key()]) if encrypted else None

    @asynccontextmanager
    async def new_queue(runs):
        async with open_storage() as storage:
            queue = DurableQueue(storage, clock=clock, encryption=keys)
            for run in runs:
                with _noting_error(run):
                    for function in run.module.TASKS:
                        queue.register(function, run_in="process" if style == "process" else "thread")
                    if restarts:
                        queue.add_rate_limit(
                            run.module.__name__, RateLimit(1, per=60), types=run.module.TASKS
                        )
            try:
                yield queue
            finally:
                await queue.close()

    async def enqueue(queue):
        for run in runs:
            if run.error is None:
                with _noting_error(run):
                    run.root = await queue.enqueue(run.module.main(), group=run.module.__name__)
        return [run for run in runs if run.root]

    async def work(queue, runs):
        """Run what may start, and return the programs that have not ended."""
        await queue.start()
        await run_until_idle(queue)
        for run in runs:
            run.records = await queue.get_tasks(group=run.module.__name__)
        return [run for run in runs if not all(record.status.is_terminal for record in run.records)]

    async def collect(queue, runs):
        for run in runs:
            with _noting_error(run):
                run.result = await queue.result(run.root, timeout=0)

    with _logged_warnings() as warnings:
        async with new_queue(runs) as queue:
            active = stored = await enqueue(queue)
            if not restarts:
                await work(queue, stored)
                await collect(queue, stored)
        if restarts:
            for _ in range(max(len(run.module.TASKS) for run in runs) + 1):
                if active:
                    async with new_queue(active) as queue:
                        active = await work(queue, active)
                    clock.advance(60)
            async with new_queue(stored) as queue:
                await collect(queue, stored)
    for run in runs:
        run.warnings = [record.getMessage() for record in warnings]
