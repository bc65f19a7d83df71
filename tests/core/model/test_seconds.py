"""Every public argument that takes a duration takes a number of seconds."""

import asyncio
import inspect
import math
import sqlite3
from contextlib import closing
from datetime import timedelta

import pytest

import durable_queue as dq
from durable_queue import (
    BlockingQueue,
    DurableQueue,
    FakeQueueClock,
    MemoryQueueStorage,
    RetryPolicy,
    TaskContext,
)
from durable_queue.testing import FAKE_START, MemoryEffects, advance
from durable_queue_sqlite import SqliteEffects, SqliteQueueStorage

pytestmark = pytest.mark.medium


@dq.task
async def work():
    pass


@dq.task
async def hang():
    await asyncio.Event().wait()


class Bench:
    """A started queue, and ways to measure what an argument did to it."""

    def __init__(self, path):
        self.path, self.clock = path, FakeQueueClock()
        self.queue = self.new()

    def new(self, kind=DurableQueue, storage=None, **options):
        return kind(storage or MemoryQueueStorage(), tasks=[work, hang], clock=self.clock, **options)

    async def stored(self, field, call, **options):
        return (
            getattr(await self.queue.get_task(await self.queue.enqueue(call, **options)), field) - FAKE_START
        )

    async def seconds_until(self, coroutine):
        waiting = asyncio.ensure_future(coroutine)
        while True:
            for _ in range(50):
                await asyncio.sleep(0)
            if waiting.done():
                if not isinstance(waiting.exception(), TimeoutError):
                    waiting.result()
                return self.clock.now() - FAKE_START
            self.clock.advance(timedelta(seconds=0.5))

    async def hanging(self, method, **options):
        task_id = await self.queue.enqueue(hang.bind(), group="group")
        first = {"wait": [task_id], "result": [task_id], "wait_all": [[task_id]], "wait_group": ["group"]}
        await self.seconds_until(asyncio.sleep(0))
        return await self.seconds_until(getattr(self.queue, method)(*first.get(method, ()), **options))

    async def completing(self, timeout):
        task_id = await self.queue.enqueue(hang.bind())
        await self.seconds_until(asyncio.sleep(0))
        return await self.seconds_until(anext(self.queue.as_completed([task_id], timeout=timeout)))

    async def attempt(self, function, **options):
        self.queue.register(function := dq.task(function, type="once", **options))
        return await self.queue.enqueue(function.bind())

    async def timeout(self, value):
        return await self.seconds_until(self.queue.wait(await self.attempt(hang, timeout=value)))

    async def next_attempt(self, function, **options):
        task_id = await self.attempt(function, **options)
        await self.queue.drain()
        return (await self.queue.get_task(task_id)).next_attempt_at - FAKE_START

    async def schedule(self, field, **options):
        await self.queue.schedule("rule", work.bind(), **options)
        return getattr((await self.queue.get_tasks())[0], field) - FAKE_START

    async def advanced(self, move):
        await result_of(move)
        return self.clock.now() - FAKE_START

    async def ran(self, **options):
        async with self.new(**options) as queue:
            await queue.wait(await queue.enqueue(work.bind()))

    async def sqlite_purge(self, value):
        async with SqliteQueueStorage(self.path):
            with closing(sqlite3.connect(self.path)) as connection:
                connection.execute("BEGIN")
                SqliteEffects(connection).purge(older_than=value)

    def blocking(self, use, **options):
        with self.new(BlockingQueue, **options) as queue, queue.subscribe() as events:
            queue.enqueue(work.bind())
            use(queue, events)

    async def signal(self, value):
        async with dq.stop_on_signals(self.queue) as stopping:
            return await self.seconds_until(stopping.wait(timeout=value))


async def result_of(value):
    return await value if inspect.isawaitable(value) else value


async def fail():
    raise OSError


def postponing(value):
    async def postpone():
        TaskContext.current().postpone(delay=value)

    return postpone


def dask_runner(value):
    # It connects only when its queue starts.
    pytest.importorskip("durable_queue.dask").DaskRunner("inproc://unused", lost_after=value)


# By where it is and its name. These return the duration that took effect.
MEASURED = {
    "register timeout": lambda b, v: b.timeout(v),
    "enqueue delay": lambda b, v: b.stored("next_attempt_at", work.bind(), delay=v),
    "enqueue expires_in": lambda b, v: b.stored("expires_at", work.bind(), expires_in=v),
    "enqueue try_for": lambda b, v: b.stored("try_until", work.bind(), try_for=v),
    "options delay": lambda b, v: b.stored("next_attempt_at", work.bind().options(delay=v)),
    "schedule every": lambda b, v: b.schedule("next_attempt_at", every=v),
    "stop grace": lambda b, v: b.hanging("stop", grace=v),
    "close grace": lambda b, v: b.hanging("close", grace=v),
    "drain timeout": lambda b, v: b.hanging("drain", timeout=v),
    "wait timeout": lambda b, v: b.hanging("wait", timeout=v),
    "wait_all timeout": lambda b, v: b.hanging("wait_all", timeout=v),
    "as_completed timeout": lambda b, v: b.completing(v),
    "wait_group timeout": lambda b, v: b.hanging("wait_group", timeout=v),
    "result timeout": lambda b, v: b.hanging("result", timeout=v),
    "signals timeout": lambda b, v: b.signal(v),
    "fixed delay": lambda b, v: RetryPolicy.fixed(max_attempts=2, delay=v).initial_delay,
    "exponential initial_delay": lambda b, v: (
        RetryPolicy.exponential(max_attempts=2, initial_delay=v).initial_delay
    ),
    "exponential max_delay": lambda b, v: (
        RetryPolicy.exponential(max_attempts=2, initial_delay=1, max_delay=v).max_delay
    ),
    "RateLimit per": lambda b, v: dq.RateLimit(1, per=v).per,
    "AdaptiveConcurrency every": lambda b, v: dq.AdaptiveConcurrency(every=v).every,
    "ScheduleRule every": lambda b, v: dq.ScheduleRule(name="rule", every=v).every,
    "FakeQueueClock delta": lambda b, v: b.advanced(b.clock.advance(v)),
    "FakeQueueClock delay": lambda b, v: b.clock.call_later(v, list) and b.clock.next_timer_at() - FAKE_START,
    "advance delta": lambda b, v: b.advanced(advance(b.queue, b.clock, v)),
}
# An error in these does not reach the caller.
IN_ATTEMPTS = {
    "register retry_delay": lambda b, v: b.next_attempt(fail, retries=1, retry_delay=lambda _: v),
    "postpone delay": lambda b, v: b.next_attempt(postponing(v)),
}
ACCEPTED = {
    "queue storage_retry_delay": lambda b, v: b.ran(storage_retry_delay=v),
    "queue stop_grace": lambda b, v: b.ran(stop_grace=v),
    "queue retention": lambda b, v: b.ran(retention=v),
    "schedule expires_in": lambda b, v: b.schedule("expires_at", every=1, expires_in=v),
    "drain within": lambda b, v: b.queue.drain(within=v),
    "retry_group newer_than": lambda b, v: b.queue.retry_group("group", newer_than=v),
    "purge older_than": lambda b, v: b.queue.purge(older_than=v),
    "preview older_than": lambda b, v: b.queue.preview().purge(older_than=v),
    "MemoryEffects older_than": lambda b, v: MemoryEffects(MemoryQueueStorage()).purge(older_than=v),
    "SqliteEffects older_than": lambda b, v: b.sqlite_purge(v),
    "BlockingQueue stop_grace": lambda b, v: b.blocking(lambda *_: None, stop_grace=v),
    "BlockingQueue.stop grace": lambda b, v: b.blocking(lambda queue, _: queue.stop(grace=v)),
    "BlockingQueue.close grace": lambda b, v: b.blocking(lambda queue, _: queue.close(grace=v)),
    "BlockingSubscription timeout": lambda b, v: b.blocking(lambda _, events: events.get(timeout=v)),
    "signals grace": lambda b, v: dq.stop_on_signals(b.queue, grace=v),
    "PollingGate every": lambda b, v: dq.PollingGate(bool, every=v).watch(b.clock, list)(),
    "SystemQueueClock recheck": lambda b, v: dq.SystemQueueClock(recheck=v),
    "SystemQueueClock delay": lambda b, v: dq.SystemQueueClock().call_later(v, list).cancel(),
    "DaskRunner lost_after": lambda b, v: dask_runner(v),
}
ALL = MEASURED | IN_ATTEMPTS | ACCEPTED
REFUSED = {
    True: TypeError,
    "2": TypeError,
    **dict.fromkeys([math.nan, math.inf, -math.inf, 1e12, 10**400], ValueError),
}


@pytest.mark.parametrize(
    "argument", [pytest.param(name, marks=[pytest.mark.integration] * ("Dask" in name)) for name in ALL]
)
async def test_a_number_means_seconds(argument, tmp_path):
    """S22.3: an int or a float is seconds; what is no sensible number is refused by the name of the argument."""

    async def give(value):
        bench = Bench(tmp_path / "queue.db")
        await bench.queue.start()
        try:
            return await result_of(ALL[argument](bench, value))
        finally:
            await bench.queue.close(grace=timedelta(0))

    for seconds in 2, 2.5:
        effect = await give(seconds)
        assert argument in ACCEPTED or effect == timedelta(seconds=seconds)
    for value, error in {} if argument in IN_ATTEMPTS else REFUSED.items():
        with pytest.raises(error, match=f"{argument.split()[1]} .* number of seconds"):
            await give(value)
