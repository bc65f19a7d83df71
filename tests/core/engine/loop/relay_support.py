"""A queue on a real file and a real clock, whose relays do not depend on the speed of the machine."""

import inspect
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest

from durable_queue import DurableQueue, ForwardingStorage, TaskContext, task
from durable_queue._core.engine.loop import joining, relay
from durable_queue.storage import RelayLog
from durable_queue_sqlite import SqliteQueueStorage


@pytest.fixture(autouse=True)
def long_window(monkeypatch):
    """Every task is quick, and only a transaction or the end of the tasks closes a relay."""
    monkeypatch.setattr(relay, "WINDOW", 3600)
    monkeypatch.setattr(joining, "_QUICK", timedelta(hours=1))


class _CountingLog(RelayLog):
    def __init__(self, inner):
        self.inner, self.passes = inner, 0

    def append(self, entry, *, is_first):
        is_taken = self.inner.append(entry, is_first=is_first)
        self.passes += is_taken
        return is_taken

    def read(self):
        return self.inner.read()

    def clear(self):
        self.inner.clear()


class Watched(ForwardingStorage):
    """Counts the writes and the entries of the log. `around_write` may make a write fail."""

    def __init__(self, path):
        super().__init__(SqliteQueueStorage(path))
        self.relay_log = _CountingLog(self.inner.relay_log)
        self.writes = 0
        self.around_write = None

    async def apply(self, changes):
        self.writes += 1
        await (self.around_write(self.inner.apply, changes) if self.around_write else super().apply(changes))


class Track:
    """A queue with one task function of a number.

    Attributes:
        ran: the numbers in the order of their calls.
        scenes: by number, what that call does and returns instead of the number. It gets the `TaskContext`, and may
            return an awaitable.
    """

    def __init__(self, storage, kind, queue_options, options):
        self.storage, self.ran, self.scenes, self.ids = storage, [], {}, []

        def begin(number):
            self.ran.append(number)
            return self.scenes[number](TaskContext.current()) if number in self.scenes else number

        def plain(number: int):
            value = begin(number)
            return TaskContext.current().call(value) if inspect.iscoroutine(value) else value

        async def coroutine(number: int):
            value = begin(number)
            return await value if inspect.iscoroutine(value) else value

        self.work = task(type="work", **options)({"plain": plain, "coroutine": coroutine}[kind])
        self.queue = DurableQueue(storage, tasks=[self.work], **queue_options)

    @property
    def passes(self):
        return self.storage.relay_log.passes

    async def fill(self, count, **options):
        self.ids += await self.queue.enqueue_all([self.work.bind(one) for one in range(count)], **options)

    async def finish(self):
        """Run all tasks, and return their records."""
        await self.queue.start()
        await self.queue.drain()
        return await self.queue.wait_all(self.ids)


@pytest.fixture(params=["plain", "coroutine"])
def kind(request):
    return request.param


@pytest.fixture
def new_track(tmp_path, kind):
    @asynccontextmanager
    async def new_track(count, *, queue=None, **options):
        async with Watched(tmp_path / "queue.db") as storage:
            track = Track(storage, kind, queue or {}, options)
            try:
                await track.fill(count)
                yield track
            finally:
                await track.queue.close(grace=0)

    return new_track
