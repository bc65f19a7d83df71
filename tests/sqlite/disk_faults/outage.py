"""What has to be true while a fault of the file lasts, with work of every kind under way, and when it is over.

In a module of its own because some faults need a process, or a disk, of their own.
"""

import asyncio
import logging
import re
from contextlib import asynccontextmanager

from durable_queue import DurableQueue, FakeQueueClock, StorageError
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.fault_support import come_to_rest
from tests.sqlite.disk_faults.load import CALLS, SECOND, SLOTS, Load
from tests.sqlite.support import on_connection

LASTS = 30
"""Seconds on the queue's clock; each is an attempt for what could not be written."""

MOST_STATEMENTS = 37 * LASTS
"""Each second one refused outcome and the chores are decided, written and read back: up to 16 statements each."""

MOST_LINES = 12


class Outage:
    """A queue at work, the time that passes for it, and what it does meanwhile.

    Attributes:
        load: the work.
        lines: what has been logged so far, by any logger, except about tasks that have failed.
        statements: how many statements the storage has executed so far.
    """

    def __init__(self, storage):
        self.clock = FakeQueueClock()
        self.queue = DurableQueue(storage, clock=self.clock, max_concurrent_tasks=SLOTS)
        self.load = Load(self.queue, self.clock)
        self.lines = []
        self.statements = 0
        self._storage = storage

    @asynccontextmanager
    async def watched(self):
        """Count lines and statements while a block runs."""
        log, handler = logging.getLogger(), logging.Handler(logging.INFO)
        # Not the lines about tasks that have failed, as some of the load are meant to.
        handler.addFilter(lambda record: not record.getMessage().startswith("task "))
        handler.emit = lambda record: self.lines.append(record.getMessage())
        level = log.level
        log.addHandler(handler)
        log.setLevel(logging.INFO)
        try:
            await on_connection(self._storage, lambda database: database.set_trace_callback(self._count))
            yield
            await on_connection(self._storage, lambda database: database.set_trace_callback(None))
        finally:
            log.removeHandler(handler)
            log.setLevel(level)

    def _count(self, statement):
        # After a lock it surrounds every operation, also those by which a test waits for the queue.
        self.statements += not statement.startswith("PRAGMA busy_timeout")

    async def pass_seconds(self, seconds):
        """Let time pass; between two seconds the queue has to come to rest."""
        for _ in range(seconds):
            self.clock.advance(SECOND)
            await come_to_rest(self._storage, lambda: self.statements)

    async def answer(self, call):
        """Await a call while time passes."""
        answering = asyncio.ensure_future(call)
        while not answering.done():
            await self.pass_seconds(1)
        return await answering


async def check_outage(file, fault):
    """Say that a fault costs nothing but time."""
    async with SqliteQueueStorage(file) as storage:
        outage = Outage(storage)
        load = outage.load
        await load.begin()
        before = await load.stored()
        async with outage.watched():
            async with fault.lasts(storage, file):
                refused = await _check_during(outage, before, fault)
            await outage.pass_seconds(1)
            for name in refused:
                await outage.answer(load.call(name))
            await load.check_ends()
        assert "works again" in outage.lines[-1]
        assert len(outage.lines) <= MOST_LINES
        assert await on_connection(storage, _integrity) == [("ok",)]
        await outage.queue.close()


async def _check_during(outage, before, fault):
    """Let the work go on and call everything that can be called; return which calls were refused."""
    load = outage.load
    calls = {name: asyncio.ensure_future(load.call(name)) for name in CALLS}
    load.release()
    await outage.pass_seconds(LASTS)
    assert outage.statements < MOST_STATEMENTS, outage.statements
    answers = await asyncio.gather(*calls.values(), return_exceptions=True)
    refused = {name: answer for name, answer in zip(calls, answers, strict=True) if answer is not None}
    if fault.hits_all_writes:
        assert list(refused) == list(CALLS)
    for error in refused.values():
        assert isinstance(error, StorageError)
        assert re.search(fault.says, str(error))
        assert error.kind == fault.kind
    if not fault.hits_reads:
        stored = await outage.answer(load.stored())
        assert {name: stored.get(name) for name in refused} == {name: before.get(name) for name in refused}
    return list(refused)


def _integrity(database):
    return database.execute("PRAGMA integrity_check").fetchall()
