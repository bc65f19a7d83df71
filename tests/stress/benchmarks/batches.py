"""What an item of a batched function costs beside a task of huey, and what a backlog costs its claims."""

import asyncio
import gc
import logging
import time
from contextlib import AsyncExitStack, closing
from functools import partial
from operator import itemgetter

from huey import SqliteHuey

from durable_queue import BlockingQueue, DurableQueue, ManualGate, TaskStatus, batched, task
from durable_queue_sqlite import SqliteQueueStorage
from tests.stress.benchmarks.measuring import Table, alternate, at_most, duration, fresh_folder, median

SIZE = 100
TEXT = "x" * 80
FEW = 5_000


def tables(quick):
    count, times = (500, 1) if quick else (5_000, 7)
    many, rounds = (FEW + 1_000, 2) if quick else (50_000, 12)
    yield Table(
        title="Batched functions, FULL",
        rows=[
            *_item_rows(count, times),
            *(_backlog_row(many, rounds, is_mixed=one) for one in (False, True)),
        ],
        notes=(
            f"Processor time of all threads. An item: medians of {times} runs of {count:,}.",
            f"A claim: medians of {rounds} rounds, in which the two queues take turns.",
            "It includes the call and the outcomes.",
        ),
    )


def _processor_time(run):
    gc.collect()
    began = time.process_time()
    run()
    return time.process_time() - began


def _item_rows(count, times):
    took = alternate(times, ours=partial(_run_items, count), huey=partial(_run_huey, count))
    for what, pick in ("enqueue and run", sum), ("run", itemgetter(1)):
        ours, huey = ([*map(pick, took[name])] for name in ("ours", "huey"))
        yield at_most(
            0.5,
            measure=f"{what} an item of a plain function, batches of {SIZE} in 1 slot",
            ours=duration(median(ours) / count),
            against=f"a task of huey: {duration(median(huey) / count)}",
            ratio=median([one / other for one, other in zip(ours, huey, strict=True)]),
            section="batches",
        )


def _run_items(count):
    """Return the processor time of the enqueue, and that of the run."""
    sizes = []

    @task
    @batched(SIZE)
    def send(texts: list[str]) -> None:
        sizes.append(len(texts))

    with fresh_folder() as folder, closing(BlockingQueue(folder / "queue.db", tasks=[send])) as queue:
        # The first call opens the file.
        queue.counts()
        enqueue = _processor_time(lambda: queue.enqueue_all([send.bind(TEXT) for _ in range(count)]))
        run = _processor_time(lambda: (queue.start(), queue.drain()))
        assert queue.counts()[TaskStatus.COMPLETED] == count
    assert set(sizes) == {SIZE}
    return enqueue, run


def _run_huey(count):
    with fresh_folder() as folder:
        huey = SqliteHuey(filename=str(folder / "huey.db"), journal_mode="wal", fsync=True, results=False)

        @huey.task()
        def send(text):
            pass

        def consume():
            while (one := huey.dequeue()) is not None:
                huey.execute(one)

        with closing(huey.storage):
            return _processor_time(lambda: send.map([TEXT] * count)), _processor_time(consume)


def _backlog_row(many, rounds, *, is_mixed):
    logger = logging.getLogger("durable_queue")
    # The warning about calls of one item is expected.
    logger.disabled = is_mixed
    try:
        long, short = asyncio.run(_measure_claims((many, FEW), rounds, is_mixed))
    finally:
        logger.disabled = False
    what = "an item whose other argument no task shares" if is_mixed else f"{SIZE} items"
    return at_most(
        1.3,
        measure=f"a claim of {what}, with {many:,} waiting",
        ours=duration(median(long)),
        against=f"with {FEW:,}: {duration(median(short))}",
        ratio=median([one / other for one, other in zip(long, short, strict=True)]),
        section="batches",
    )


async def _measure_claims(lengths, rounds, is_mixed):
    """Return, for each length of the backlog, the processor time of a call in each round."""
    async with AsyncExitStack() as stack:
        folder, backlogs = stack.enter_context(fresh_folder()), []
        for length in lengths:
            storage = await stack.enter_async_context(SqliteQueueStorage(folder / f"{length}.db"))
            backlogs.append(backlog := _Backlog(storage, is_mixed))
            await stack.enter_async_context(backlog.queue)
            await backlog.add(length)
        for turn in range(rounds):
            for backlog in backlogs[:: 1 if turn % 2 else -1]:
                await backlog.run_round()
    return [backlog.times for backlog in backlogs]


class _Backlog:
    """A running queue whose items wait for a gate. Each round lets some calls through, and replaces their items."""

    def __init__(self, storage, is_mixed):
        self.times = []
        self._is_mixed, self._added = is_mixed, 0
        # One search serves several hundred calls of one item, so a round has to be that long.
        self._calls_in_round = 600 if is_mixed else 10
        self._sizes, self._round_is_over = [], asyncio.Event()
        self._gate = ManualGate()
        self._gate.close()
        self.queue = DurableQueue(storage, tasks=[self.send], gates={"open": self._gate})

    @task(requires={"open"})
    @batched(SIZE)
    async def send(self, texts: list[str], user: int) -> None:
        self._sizes.append(len(texts))
        if len(self._sizes) == self._calls_in_round:
            self._gate.close()
            self._round_is_over.set()

    async def add(self, count):
        users = range(self._added, self._added + count) if self._is_mixed else [0] * count
        self._added += count
        await self.queue.enqueue_all([self.send.bind(TEXT, user) for user in users])

    async def run_round(self):
        self._sizes, self._round_is_over = [], asyncio.Event()
        gc.collect()
        began = time.process_time()
        self._gate.open()
        await self._round_is_over.wait()
        self.times.append((time.process_time() - began) / self._calls_in_round)
        assert set(self._sizes) == {1 if self._is_mixed else SIZE}
        await self.add(sum(self._sizes))
