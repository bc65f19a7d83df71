"""Storages whose fault shows only with a second process, which imports them, and a right one with a lease."""

import asyncio
import math
import os
import threading
import time
from contextlib import suppress
from typing import ClassVar

from docs.examples.json_file_storage import AtomicJsonFileStorage, SharedJsonFileStorage
from durable_queue import QueueInUseError, Update
from durable_queue.storage import Capability, ForgetSteps, ForwardingStorage, SaveEntry, SetLimitNotes
from durable_queue_sqlite import SqliteQueueStorage


class RenewsItsLease(SharedJsonFileStorage):
    """The consumer lock is a file that counts for some time after it was last touched."""

    seconds = 2
    _is_released = None

    @property
    def _lease(self):
        return self._path.with_suffix(".lease")

    async def acquire_consumer(self):
        with suppress(FileNotFoundError):
            if time.time() < self._lease.stat().st_mtime + self.seconds:
                raise QueueInUseError("the lease has not ended")
        self._lease.touch()
        self._is_new_consumer, self._is_released = True, threading.Event()
        self._renewer = threading.Thread(target=self._renew, args=[self._is_released])
        self._renewer.start()

    def _renew(self, is_released):
        while not is_released.wait(0.1):
            self._lease.touch()

    async def release_consumer(self):
        if self._is_released is not None:
            self._is_released.set()
            self._renewer.join()
            self._is_released = None
            self._lease.unlink(missing_ok=True)


class HasALockWithoutEnd(RenewsItsLease):
    seconds = math.inf


class DoesNotRenew(RenewsItsLease):
    seconds = 0.5

    def _renew(self, is_released):
        pass


class LeasesByLocalTime(DoesNotRenew):
    seconds = 0.1

    async def acquire_consumer(self):
        await super().acquire_consumer()
        local_now = time.time() + time.localtime().tm_gmtoff
        os.utime(self._lease, (local_now, local_now))


class LocksOnlyItsProcess(SharedJsonFileStorage):
    holders: ClassVar = {}

    async def acquire_consumer(self):
        if self._path in self.holders:
            raise QueueInUseError("this process has the lock")
        self.holders[self._path] = self

    async def release_consumer(self):
        if self.holders.get(self._path) is self:
            del self.holders[self._path]


class DeletesTheLockInClose(SharedJsonFileStorage):
    async def close(self):
        await super().close()
        self._path.with_name(f"{self._path.name}.consumer").unlink(missing_ok=True)


class WritesOnlyInClose(SharedJsonFileStorage):
    def _commit(self, change):
        return change(self._contents)

    async def close(self):
        await self._in_thread(lambda: SharedJsonFileStorage._commit(self, lambda contents: None))
        await super().close()


class _AroundSqlite(ForwardingStorage):
    def __init__(self, path):
        super().__init__(SqliteQueueStorage(path))


class HasNoTransaction(_AroundSqlite):
    """Nobody may look while it writes, because it is not `SHARED`."""

    capabilities = Capability.ATOMIC

    async def apply(self, changes):
        for change in changes:
            await super().apply([change])
            await asyncio.sleep(0.002)  # the way to a server and back


class SendsAPipeline(_AroundSqlite):
    """A list that fits into the buffer of a socket arrives whole. The rest of a larger one is still to be sent."""

    async def apply(self, changes):
        if sum(len(change.task.payload_text) for change in changes) > 4_000_000:
            await super().apply(changes[:1])
            await asyncio.Event().wait()
        await super().apply(changes)


class RefusesUpdates(_AroundSqlite):
    async def apply(self, changes):
        if isinstance(changes[0], Update):
            raise OSError("no update is taken")
        await super().apply(changes)


class _InTwoTransactions:
    """Writes the two parts that `split` returns one after the other."""

    async def apply(self, changes):
        tasks = [change for change in changes if not isinstance(change, SaveEntry)]
        entries = [change for change in changes if isinstance(change, SaveEntry)]
        for index, part in enumerate(filter(None, self.split(tasks, entries))):
            if index:
                # On a busy machine, the second part could otherwise be stored before the kill.
                await asyncio.Event().wait()
            await super().apply(part)


class StoresEntriesLast(_InTwoTransactions, _AroundSqlite):
    def split(self, tasks, entries):
        return tasks, entries


class StoresEntriesFirst(_InTwoTransactions, _AroundSqlite):
    def split(self, tasks, entries):
        return entries, tasks


class DeletesStepsFirst(_InTwoTransactions, _AroundSqlite):
    def split(self, tasks, entries):
        completed = [one.task for one in tasks if isinstance(one, Update) and one.task.status == "completed"]
        return [ForgetSteps(task.id) for task in completed], tasks + entries


class StoresNotesLast(_InTwoTransactions, _AroundSqlite):
    def split(self, tasks, entries):
        notes = [change for change in tasks if isinstance(change, SetLimitNotes)]
        return [change for change in tasks if change not in notes] + entries, notes


class StoresEntriesLastUnseen(_InTwoTransactions, AtomicJsonFileStorage):
    """Nobody may look while it writes."""

    split = StoresEntriesLast.split


class KeepsOnlySteps(_AroundSqlite):
    capabilities = Capability.ATOMIC | Capability.STEPS


class KeepsOnlyEntries(_AroundSqlite):
    capabilities = Capability.ATOMIC | Capability.CACHE
