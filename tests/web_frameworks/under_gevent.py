"""A program that gevent patches before or after its imports: ``under_gevent.py early|late ADDRESS [SCHEMA]``."""

import sys

from gevent import monkey

if sys.argv[1] == "early":
    monkey.patch_all()

import asyncio
import os
import signal

import aiosqlite
import gevent

import durable_queue._runners.process.pool  # noqa: F401 - or it would be imported after the late patch
from durable_queue import BlockingQueue, DurableQueue, RunState, TaskContext, task
from durable_queue_sqlite import SqliteQueueStorage

AIOSQLITE = dict(vars(aiosqlite.core))

if sys.argv[1] == "late":
    monkey.patch_all()


@task
def at_once() -> str:
    return "done"


@task
def with_step() -> str:
    context = TaskContext.current()
    context.report_progress(0.5)
    return context.call(context.step("only", lambda: "done"))


@task
def with_own_loop() -> str:
    # It has to take time, so that other greenlets run while this loop does.
    return asyncio.run(asyncio.sleep(0.01, "done"))


@task
async def switching() -> str:
    """Other greenlets run their loops in the middle of this task's step."""
    before = asyncio.current_task()
    gevent.sleep(0.02)
    assert asyncio.current_task() is before
    return await asyncio.to_thread(lambda: "done")


@task(run_in="process")
def elsewhere(text: str) -> tuple[int, str]:
    return os.getpid(), TaskContext.current().call(asyncio.sleep(0, text))


HERE = [at_once, with_step, with_own_loop, switching]


def storage():
    if len(sys.argv) == 3:
        return SqliteQueueStorage(sys.argv[2])
    from durable_queue.postgres import PostgresQueueStorage  # noqa: PLC0415 - slow to import

    return PostgresQueueStorage(sys.argv[2], schema=sys.argv[3])


def run_together(queue, calls):
    callers = [gevent.spawn(lambda call: queue.result(queue.enqueue(call)), call) for call in calls]
    return [caller.get() for caller in callers]


def check_blocking_queues():
    first, second = (BlockingQueue(storage(), tasks=[*HERE, elsewhere], standby=True) for _ in range(2))
    with first, second:
        assert second.run_state is RunState.STANDBY
        # Django refuses every query where it sees a running loop.
        assert asyncio._get_running_loop() is None
        for queue in first, second:
            assert run_together(queue, [function.bind() for function in HERE * 2]) == ["done"] * 8
        if len(sys.argv) == 3:
            check_processes(first)
        else:
            check_heartbeats(first)


def check_processes(queue):
    large = "x" * 1_000_000
    answers = run_together(queue, [elsewhere.bind(large), elsewhere.bind(large)])
    assert [text for _, text in answers] == [large, large]
    assert queue.result(queue.enqueue(elsewhere.bind("")))[0] in dict(answers)
    assert not signal.pthread_sigmask(signal.SIG_BLOCK, [])


def check_heartbeats(queue):
    """The loop that keeps the consumer lock goes on while no greenlet does."""
    [background] = queue._storage._opened._backgrounds
    has_run = monkey.get_original("_thread", "allocate_lock")()
    has_run.acquire()
    background.loop.call_soon_threadsafe(has_run.release)
    assert has_run.acquire(timeout=30)


async def use_async_queue():
    async with storage() as opened, DurableQueue(opened, tasks=HERE) as queue:
        return [await queue.result(await queue.enqueue(function.bind())) for function in HERE]


if __name__ == "__main__":
    if sys.argv[1] == "early":
        # A loop of the application that was there first has to survive the first queue.
        may_end = asyncio.Event()
        loop = asyncio.new_event_loop()
        application = gevent.spawn(loop.run_until_complete, asyncio.wait_for(may_end.wait(), 600))
        gevent.sleep(0)
        check_blocking_queues()
        loop.call_soon_threadsafe(may_end.set)
        assert application.get()
        loop.close()
    assert asyncio.run(use_async_queue()) == ["done"] * 4
    if sys.argv[1] == "late":
        check_blocking_queues()
    assert vars(aiosqlite.core) == AIOSQLITE, "the application may use aiosqlite too"
