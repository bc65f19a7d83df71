"""A queue that lives all the time, and what it does in a session: everything at once, a stop in between, a rest."""

from __future__ import annotations

import asyncio
import sqlite3
import time
from array import array
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from datetime import timedelta
from pathlib import Path
from typing import Final

import attrs

from durable_queue import DurableQueue, TaskContext
from durable_queue.tasks import TERMINAL_STATUSES
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.support import fill_meter
from tests.stress.soak import gauges
from tests.stress.soak.load import Job, play_round, register

SLOTS: Final = 16
KEPT: Final = timedelta(seconds=10)
"""How long completed tasks are kept."""

ROUND_EVERY: Final = 0.2
"""Seconds from one round to the next: some 200 tasks a second, a tenth of what a slow computer can do."""

STAMP_EVERY: Final = 0.01
SLOW: Final = 0.05
"""Seconds that the slow subscriber takes for an event, of which there are more than 500 a second."""


@attrs.frozen
class Stamp:
    """A task that notes when its handler is called."""

    task_type = "stamp"


class Soak:
    """A queue over a file, with a subscriber that keeps up and one that does not.

    Args:
        file: a new one.

    Attributes:
        tasks: how many have been stored so far.
    """

    def __init__(self, file: Path) -> None:
        self.tasks = 0
        self._file = file
        self._storage = SqliteQueueStorage(file)
        self._queue = DurableQueue(self._storage, max_concurrent_tasks=SLOTS, retention=KEPT)
        fill_meter(self._queue)
        self._rounds = 0
        self._called = 0.0
        self._starts = array("d")
        register(self._queue)
        self._queue.register(Stamp, self._note_start)

    @asynccontextmanager
    async def open(self) -> AsyncIterator[None]:
        """Have the file open and the subscribers there while a block runs; afterwards the queue is closed."""
        readers = [asyncio.create_task(self._follow(wait)) for wait in (0, SLOW)]
        try:
            async with self._storage:
                yield
                await self._queue.close()
        finally:
            # One of them has still much to read.
            for reader in readers:
                reader.cancel()
            await asyncio.gather(*readers, return_exceptions=True)

    async def reopen(self) -> None:
        """Close the file and open it again, between two sessions."""
        await self._storage.close()
        await self._storage.__aenter__()

    async def session(self, seconds: float) -> gauges.Reading:
        """Work for so many seconds, with a stop in the middle of it, and measure at rest."""
        queue = self._queue
        await queue.start()
        await self._work(seconds * 0.35)
        await queue.enqueue_all([Job()] * 100)
        await queue.stop(grace=timedelta(0))
        await queue.start()
        looking = asyncio.create_task(self._look())
        await self._work(seconds * 0.35)
        await looking
        await queue.drain()
        starts = await self._stamp(seconds * 0.3)
        # The last task is still stored, and they are numbered.
        self.tasks = await self._storage.get_max_sequence()
        await queue.purge(statuses=TERMINAL_STATUSES)
        reading = gauges.read(self._file, starts)
        await queue.stop()
        return reading

    async def _work(self, seconds: float) -> None:
        """Begin a round at fixed intervals, whether those before have ended or not."""
        until = time.perf_counter() + seconds
        async with asyncio.TaskGroup() as rounds:
            while time.perf_counter() < until:
                self._rounds += 1
                rounds.create_task(play_round(self._queue, self._rounds))
                await asyncio.sleep(ROUND_EVERY)

    async def _stamp(self, seconds: float) -> array[float]:
        """Enqueue one task after the other, and return how long each took to start."""
        # An array, because it is kept, and a list of floats would look like growth.
        self._starts = array("d")
        until = time.perf_counter() + seconds
        while time.perf_counter() < until:
            self._called = time.perf_counter()
            await self._queue.enqueue(Stamp())
            await self._queue.drain()
            await asyncio.sleep(STAMP_EVERY)
        return self._starts

    async def _note_start(self, task: Stamp, context: TaskContext) -> None:
        self._starts.append(time.perf_counter() - self._called)

    async def _follow(self, wait: float) -> None:
        with self._queue.subscribe(buffer=100) as events:
            async for _ in events:
                await asyncio.sleep(wait)

    async def _look(self) -> None:
        """Read through a connection and a queue of its own, as another program would."""
        with closing(sqlite3.connect(self._file, isolation_level=None)) as plain:
            # An open snapshot keeps the log from beginning anew.
            plain.execute("BEGIN")
            plain.execute("SELECT count(*) FROM tasks").fetchall()
            async with SqliteQueueStorage(self._file) as storage:
                other = DurableQueue(storage)
                await other.get_tasks(limit=1000)
                await other.counts()
                await other.close()
