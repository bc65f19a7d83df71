"""Equal cached calls run once: the later ones wait for the one that runs."""

import asyncio
from random import Random

import pytest

from durable_queue import TaskStatus, task
from durable_queue.testing import crash, run_until_idle
from tests.core.engine.common import HOUR, MINUTE, assert_task, atomic_only, memory_only
from tests.helpers.settling import settle
from tests.helpers.unseen import unseen
from tests.helpers.waiting import eventually


class Desk:
    """Has a cached function whose calls wait for the test, and notes the rows that have run."""

    def __init__(self, **options):
        self.begun, self.running = [], {}
        self.has_overlapped = False
        get_desk = unseen(self)

        @task(cache=True, **options)
        async def ask(row: int) -> int:
            return await get_desk().serve(row)

        self.ask = ask

    async def serve(self, row):
        self.begun.append(row)
        self.has_overlapped |= row in self.running
        self.running[row] = asyncio.get_running_loop().create_future()
        try:
            return await self.running[row]
        finally:
            del self.running[row]

    async def answer(self, row, *, fails=False):
        """End the call for a row, once that is running."""
        await eventually(lambda: row in self.running and not self.running[row].done())
        call = self.running[row]
        call.set_exception(ValueError()) if fails else call.set_result(row)


async def begin(make_queue, desk, count=3):
    """Return a queue in which each of some equal calls has a slot, and their ids."""
    queue = make_queue(tasks=[desk.ask], max_concurrent_tasks=4)
    ids = await queue.enqueue_all([desk.ask.bind(1) for _ in range(count)])
    await queue.start()
    await eventually(queue.counts, lambda counts: counts[TaskStatus.RUNNING] == count and desk.begun)
    await settle()
    return queue, ids


@atomic_only
@pytest.mark.parametrize("slots", [1, 4])
async def test_equal_calls_run_once_however_they_meet(make_queue, slots):
    """S29.13: with one slot, the second call is looked up in the write that stores the result of the first."""
    calls = []

    @task(cache=True)
    async def locate(address: int) -> int:
        calls.append(address)
        await asyncio.sleep(0)
        return address

    addresses = sorted(3 * list(range(5)))
    queue = make_queue(tasks=[locate], max_concurrent_tasks=slots)
    ids = await queue.enqueue_all([locate.bind(address) for address in addresses])
    await queue.start()

    assert [await queue.result(task_id) for task_id in ids] == addresses
    assert sorted(calls) == list(range(5))


@memory_only
async def test_after_a_failure_one_of_the_waiting_calls_runs(make_queue):
    """S29.13."""
    queue, ids = await begin(make_queue, desk := Desk())

    await desk.answer(1, fails=True)
    await desk.answer(1)
    await run_until_idle(queue)

    tasks = [await queue.get_task(task_id) for task_id in ids]
    assert [(one.status.value, one.skipped) for one in tasks] == [
        ("failed", False),
        ("completed", False),
        ("completed", True),
    ]


@memory_only
async def test_the_wait_does_not_count_towards_the_timeout(make_queue, clock):
    """S29.13."""
    queue, [first, second] = await begin(make_queue, desk := Desk(timeout=HOUR), 2)

    clock.advance(HOUR)
    assert (await queue.wait(first)).status is TaskStatus.FAILED
    await eventually(lambda: len(desk.begun) == 2)
    clock.advance(HOUR - MINUTE)
    await desk.answer(1)

    assert await queue.result(second) == 1


@memory_only
@pytest.mark.parametrize("force", [False, True])
async def test_a_waiting_call_is_cancelled_at_once(make_queue, force):
    """S29.13."""
    queue, [first, second] = await begin(make_queue, desk := Desk(), 2)

    await queue.cancel(second, force=force)

    assert (await queue.wait(second)).status is TaskStatus.CANCELLED
    await desk.answer(1)
    assert (await queue.result(first), desk.begun) == (1, [1])


@memory_only
async def test_a_waiting_call_does_not_start_in_a_paused_queue(make_queue):
    """S29.13."""
    queue, [_, second] = await begin(make_queue, desk := Desk(), 2)
    await queue.pause()

    await desk.answer(1, fails=True)

    task = await eventually(lambda: queue.get_task(second), lambda one: one.status is not TaskStatus.RUNNING)
    assert_task(task, "pending", attempts=0)
    assert desk.begun == [1]


@memory_only
async def test_a_stop_requeues_a_waiting_call_at_once(make_queue):
    """S29.13."""
    queue, [_, second] = await begin(make_queue, desk := Desk(), 2)

    stopping = asyncio.create_task(queue.stop())

    task = await eventually(lambda: queue.get_task(second), lambda one: one.status is not TaskStatus.RUNNING)
    assert_task(task, "pending", attempts=0)
    await desk.answer(1)
    await stopping
    await queue.start()
    assert (await queue.wait(second)).skipped


@pytest.mark.medium
@memory_only
@pytest.mark.parametrize("seed", range(20))
async def test_a_random_walk_never_runs_equal_calls_at_once_and_leaves_none_waiting(make_queue, seed):
    """S29.13: with failures, cancels, holds, pauses, stops and crashes."""
    dice, desk, rows = Random(seed), Desk(), {}

    async def new_queue():
        queue = make_queue(tasks=[desk.ask], max_concurrent_tasks=3, max_interruptions=100)
        await queue.start()
        return queue

    queue = await new_queue()
    for _ in range(40):
        step = dice.choice(
            ["enqueue"] * 4 + ["fail"] * 2 + ["return", "cancel", "hold", "pause", "stop", "crash"]
        )
        active = [one.id for one in await queue.get_tasks() if not one.status.is_terminal]
        if step == "enqueue":
            row = len(rows) // 4
            rows[await queue.enqueue(desk.ask.bind(row))] = row
        elif step in ("fail", "return") and desk.running:
            await desk.answer(dice.choice(sorted(desk.running)), fails=step == "fail")
        elif step == "cancel" and active:
            await queue.cancel(dice.choice(active), force=dice.random() < 0.5)
        elif step == "hold" and active:
            await queue.hold(held := dice.choice(active), interrupt=True)
            await settle()
            await queue.release(held)
        elif step == "pause":
            await dice.choice([queue.pause, queue.resume])()
        elif step in ("stop", "crash"):
            await (queue.stop(grace=0) if step == "stop" else crash(queue))
            queue = await new_queue()
        await settle()

    await queue.resume()
    await settle()
    while desk.running:
        await desk.answer(min(desk.running))
        await settle()

    tasks = await queue.get_tasks()
    assert not desk.has_overlapped
    assert all(one.status.is_terminal for one in tasks)
    completed = [one for one in tasks if one.status is TaskStatus.COMPLETED]
    assert all(one.result == rows[one.id] for one in completed)
    paid = [one.result for one in completed if not (one.skipped or one.cancel_requested)]
    assert len(paid) == len(set(paid))
