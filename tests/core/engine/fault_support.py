"""Storages that refuse single records or give one head at a time, and a clock that goes on while a storage fails."""

import asyncio
from collections.abc import Callable
from contextlib import asynccontextmanager

from durable_queue import (
    Capability,
    MemoryQueueStorage,
    QueueStorage,
    QueueStorageFailure,
    Save,
    StorageError,
    StoredTask,
    TaskStatus,
    Update,
)
from tests.core.engine.common import SECOND, settle
from tests.helpers.support import ThirteenMethodStorage
from tests.sqlite.support import on_connection

Refusal = Callable[[StoredTask], bool]


class RefusingMemory(MemoryQueueStorage):
    """An atomic storage that refuses every write with a record for which `refuses` is true."""

    refuses: Refusal | None = None

    async def save(self, task):
        self._check_refusal([Save(task)])
        await super().save(task)

    async def update(self, task):
        self._check_refusal([Update(task)])
        await super().update(task)

    async def apply(self, changes):
        self._check_refusal(changes)
        await super().apply(changes)

    def _check_refusal(self, changes):
        for change in changes:
            if isinstance(change, (Save, Update)) and self.refuses is not None and self.refuses(change.task):
                raise StorageError("a record was refused")


class OneHead(RefusingMemory):
    """An atomic storage that tells of one ready task at a time."""

    capabilities = MemoryQueueStorage.capabilities & ~Capability.READ_AHEAD

    async def get_ready(self, now, limit, *, types=None):
        return await QueueStorage.get_ready(self, now, limit, types=types)


class DefaultHead(RefusingMemory):
    """The same, by leaving the default in place."""

    capabilities = MemoryQueueStorage.capabilities & ~Capability.READ_AHEAD
    get_ready = QueueStorage.get_ready  # type: ignore[assignment]  # taken from the base on purpose


class RefusingThirteen(ThirteenMethodStorage):
    """An adapter of thirteen methods that refuses every write with a record for which `refuses` is true."""

    refuses: Refusal | None = None

    async def save(self, task):
        self._check_refusal(task)
        await super().save(task)

    async def update(self, task):
        self._check_refusal(task)
        await super().update(task)

    def _check_refusal(self, task):
        if self.refuses is not None and self.refuses(task):
            raise StorageError("a record was refused")


def ends_of(task_id):
    """Refuse the completion of a task."""
    return lambda task: task.id == task_id and task.status is TaskStatus.COMPLETED


def starts_of(task_id):
    """Refuse the claim of a task."""
    return lambda task: task.id == task_id and task.status is TaskStatus.RUNNING


REFUSING = [RefusingMemory, DefaultHead, RefusingThirteen]


@asynccontextmanager
async def time_goes_on(queue, clock):
    """Let a second pass after every failure of the storage, while a block runs; collects the failures."""
    failures: list[QueueStorageFailure] = []

    async def follow():
        with queue.subscribe(QueueStorageFailure, buffer=100_000) as events:
            async for event in events:
                assert isinstance(event, QueueStorageFailure)
                failures.append(event)
                clock.advance(SECOND)

    following = asyncio.create_task(follow())
    await asyncio.sleep(0)
    try:
        yield failures
    finally:
        following.cancel()
        await asyncio.gather(following, return_exceptions=True)


async def come_to_rest(storage, executed):
    """Return when nothing more happens unless time passes; `executed` counts the storage's statements."""
    before = -1
    while before != executed():
        before = executed()
        # Twice: the first answer may be that of a statement counted above, and lead to the next one.
        for _ in range(2):
            await settle()
            # The storage's thread answers in the order of the questions.
            await on_connection(storage, lambda database: None)
            await settle()
