"""`simulate` together with the tools that a test already uses."""

import asyncio
import subprocess
import sys
import time
import unittest
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from freezegun import freeze_time

from durable_queue import DurableQueue, MemoryQueueStorage, TaskContext, task
from durable_queue.testing import FAKE_START, advance, each_crash, simulate
from tests.testing.simulation import shop
from tests.testing.simulation.shop import HOUR, add, doze, flaky, make_queue, nap


@pytest.fixture(name="clock")
def _clock(seed):
    with simulate(seed=seed, sleeps_in=[shop]) as clock:
        yield clock


@pytest.fixture(name="queue")
async def _queue(clock, store):
    async with DurableQueue(store, tasks=shop.TASKS) as queue:
        yield queue


async def test_a_synchronous_fixture_serves_an_asynchronous_one(queue, clock):
    """S33.1: the sleeper is left to the close of the fixture."""
    assert await queue.result(await queue.enqueue(flaky.bind(2))) == 3
    await queue.enqueue(nap.bind(HOUR))
    await advance(queue, clock, 1)

    assert clock.monotonic() == 2 * HOUR + 1


class TestWithUnittest(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        self.clock = self.enterContext(simulate(seed=1, sleeps_in=[shop]))
        self.queue = await self.enterAsyncContext(DurableQueue(MemoryQueueStorage(), tasks=shop.TASKS))

    async def test_a_sleep(self):
        assert await self.queue.result(await self.queue.enqueue(doze.bind(HOUR))) == self.clock.monotonic()


WITH_ANYIO = """
import pytest

from durable_queue import DurableQueue, MemoryQueueStorage
from durable_queue.testing import simulate
from tests.testing.simulation import shop

@pytest.fixture
def anyio_backend():
    return "asyncio"

@pytest.fixture(params=[None, 1])
async def queue(request):
    with simulate(seed=request.param, sleeps_in=[shop]):
        async with DurableQueue(MemoryQueueStorage(), tasks=shop.TASKS) as queue:
            yield queue

@pytest.mark.anyio
@pytest.mark.parametrize("function", [shop.nap, shop.doze])
async def test_a_sleep(queue, function):
    assert await queue.result(await queue.enqueue(function.bind(3600))) == 3600
"""


@pytest.mark.integration
def test_the_plugin_of_anyio(tmp_path):
    (tmp_path / "test_anyio.py").write_text(WITH_ANYIO, "utf-8")
    root = Path(__file__).parents[3]
    command = [sys.executable, "-m", "pytest", "-p", "no:asyncio", "-W", "error", "-o", f"pythonpath={root}"]

    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert " 4 passed" in done.stdout, done.stdout


def test_freezegun_follows_the_clock_through_a_sleep(store, seed):
    @task
    def times() -> list[str]:
        before, began = datetime.now(UTC).isoformat(), time.monotonic()
        clock.sleep(HOUR)
        assert time.monotonic() - began == HOUR
        return [before, datetime.now(UTC).isoformat()]

    with freeze_time(real_asyncio=True) as frozen, simulate(seed=seed) as clock:
        clock.on_move(frozen.move_to)
        with make_queue(times, store=store) as queue:
            found = queue.result(queue.enqueue(times.bind(), delay=HOUR))
        clock.set(FAKE_START)
        assert datetime.now(UTC) == FAKE_START

    assert found == [(FAKE_START + timedelta(hours=hours)).isoformat() for hours in (1, 2)]


@pytest.mark.medium
@pytest.mark.parametrize("is_blocking", [False, True])
def test_each_crash_has_the_sleeps_and_the_stand_ins(is_blocking, seed):
    """S33.1."""
    effects = []

    @task(retries=1)
    def job() -> int:
        context = TaskContext.current()
        context.call(context.step("effect", effects.append, 1))
        nap(HOUR)
        if context.attempt == 1:
            raise ConnectionError
        return add.bind(1).output

    def make(storage, _clock):
        return make_queue(job, store=storage) if is_blocking else DurableQueue(storage, tasks=[job, add])

    counts = []
    with simulate(seed=seed, sleeps_in=[shop], stand_ins={add: lambda _: 7}):
        for record in each_crash(make, job.bind()):
            assert record.result == 7
            counts.append(len(effects))
            effects.clear()

    assert (len(counts) > 10, counts.count(2), set(counts)) == (True, 1, {1, 2})


def test_each_crash_raises_the_assertion_of_a_task(seed):
    def check(_):
        raise AssertionError("in the task")

    with simulate(seed=seed, stand_ins={add: check}), pytest.raises(AssertionError, match="in the task"):
        list(each_crash(lambda storage, _: make_queue(store=storage), add.bind(1)))


def test_a_wait_can_be_cancelled_from_outside(seed):
    async def main():
        async with DurableQueue(MemoryQueueStorage(), tasks=[held]) as queue:
            task_id = await queue.enqueue(held.bind())
            waiting = asyncio.create_task(queue.result(task_id))
            await barrier.wait()
            waiting.cancel()
            await barrier.wait()
            return await queue.result(task_id), waiting.cancelled()

    @task
    async def held() -> int:
        await barrier.wait()
        await barrier.wait()
        return 1

    barrier = asyncio.Barrier(2)
    with simulate(seed=seed):
        assert asyncio.run(main()) == (1, True)


@pytest.mark.skipif(sys.platform == "win32", reason="the system clock reads another source there")
@pytest.mark.parametrize(("real_asyncio", "count"), [(False, 1), (True, 0)])
def test_a_frozen_event_loop_gets_a_warning(caplog, real_asyncio, count):
    with freeze_time(real_asyncio=real_asyncio), simulate(), make_queue() as queue:
        assert queue.result(queue.enqueue(flaky.bind(1))) == 2

    assert ["real_asyncio=True" in message for message in caplog.messages] == [True] * count
