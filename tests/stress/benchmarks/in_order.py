"""What the length of an outbox costs an append, a cancel, a run and the tasks beside it."""

import asyncio
import gc
import time
from collections import defaultdict
from contextlib import AsyncExitStack, contextmanager
from itertools import count, cycle, islice

from durable_queue import DurableQueue, ManualGate, MemoryQueueStorage
from durable_queue.postgres import PostgresQueueStorage
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.support import Other, Work
from tests.postgres.server import Server
from tests.stress.benchmarks.measuring import Table, at_most, duration, fresh_folder, median

FEW = 500
BATCH = 10
"""How many operations are timed together."""


def tables(quick):
    many, rounds = (1_000, 3) if quick else (10_000, 40)
    names = (f"outbox_{number}" for number in count())
    with fresh_folder() as folder, Server(folder=folder) as server:
        storages = {
            "memory": MemoryQueueStorage,
            "SQLite": lambda: SqliteQueueStorage(folder / next(names), synchronous="NORMAL"),
            "PostgreSQL": lambda: PostgresQueueStorage(server.dsn, schema=next(names)),
        }
        for name, new_storage in storages.items():
            yield Table(
                title=f"Tasks with `in_order`, {name}",
                rows=[
                    row
                    for groups in (1, many // 10)
                    for row in _rows(name, new_storage, many, groups, rounds)
                ],
                notes=(
                    f"Medians of {rounds} rounds of {BATCH} operations, in which the two queues take turns.",
                    f"With many groups, the {FEW} tasks are in groups of the same length. Commits are not synced.",
                ),
            )


def _rows(name, new_storage, many, groups, rounds):
    shapes = (many, groups), (FEW, max(1, groups * FEW // many))
    long, short = asyncio.run(_measure(new_storage, shapes, rounds))
    where = "one group" if groups == 1 else f"{groups:,} groups"
    for operation, times in long.items():
        yield at_most(
            1.3,
            measure=f"`in_order`, {name}: {operation} with {many:,} waiting in {where}",
            ours=duration(median(times)),
            against=f"with {FEW}: {duration(median(short[operation]))}",
            ratio=median([one / other for one, other in zip(times, short[operation], strict=True)]),
            section="features" if (name, groups) == ("SQLite", 1) else "",
        )


async def _measure(new_storage, shapes, rounds):
    """Return, for each shape, the seconds of each operation in each round."""
    async with AsyncExitStack() as stack:
        outboxes = []
        for waiting, groups in shapes:
            outbox = _Outbox(await stack.enter_async_context(new_storage()), groups)
            await stack.enter_async_context(outbox.queue)
            await outbox.fill(waiting)
            outboxes.append(outbox)
        gc.collect()
        for turn in range(rounds):
            # Two appends make up for the cancel and the run, so the backlog keeps its length.
            for operation in _Outbox.cancel, _Outbox.append, _Outbox.run, _Outbox.append, _Outbox.run_others:
                for outbox in outboxes[:: 1 if turn % 2 else -1]:
                    await operation(outbox)
    return [outbox.times for outbox in outboxes]


class _Outbox:
    """A running queue whose tasks wait for a gate, as those of a program that is offline do."""

    def __init__(self, storage, groups):
        self.times = defaultdict(list)
        self.queue = DurableQueue(storage)
        self._network = ManualGate()
        self._network.close()
        self.queue.add_gate("network", self._network)
        self.queue.register(Work, self._send, requires={"network"})
        self.queue.register(Other, self._do_nothing)
        self._lines = {f"item {number}": [] for number in range(groups)}
        self._turns = cycle(self._lines)
        self._shortened = []
        self._last_sent = None

    async def fill(self, waiting):
        batch = [Work()] * (waiting if len(self._lines) == 1 else 1)
        for _ in range(waiting // len(batch)):
            group = next(self._turns)
            self._lines[group] += await self.queue.enqueue_all(batch, group=group, in_order="skip_failed")

    async def append(self):
        with self._timing("an append"):
            for _ in range(BATCH):
                group = self._shortened.pop()
                self._lines[group].append(
                    await self.queue.enqueue(Work(), group=group, in_order="skip_failed")
                )

    async def cancel(self):
        ids = []
        for group in islice(self._turns, BATCH):
            line = self._lines[group]
            ids.append(line.pop(len(line) // 2))
            self._shortened.append(group)
        with self._timing("a cancel"):
            for task_id in ids:
                await self.queue.cancel(task_id)

    async def run(self):
        self._last_sent = asyncio.Future()
        with self._timing("a run"):
            self._network.open()
            # Not `drain`, which ends by counting the backlog.
            await self.queue.wait(await self._last_sent)
        assert len(self._shortened) == BATCH

    async def run_others(self):
        with self._timing("another task"):
            for _ in range(BATCH):
                await self.queue.wait(await self.queue.enqueue(Other()))

    async def _send(self, task, context):
        assert self._lines[context.group].pop(0) == context.task_id
        self._shortened.append(context.group)
        if len(self._shortened) == BATCH:
            self._network.close()
            self._last_sent.set_result(context.task_id)

    async def _do_nothing(self, task, context):
        pass

    @contextmanager
    def _timing(self, operation):
        began = time.perf_counter()
        yield
        self.times[operation].append((time.perf_counter() - began) / BATCH)
