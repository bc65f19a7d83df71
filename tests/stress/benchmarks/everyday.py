"""What most programs do all day: enqueue and run beside huey, and call a consumer in another process."""

import asyncio
import multiprocessing
import random
import time
from contextlib import closing, contextmanager
from dataclasses import dataclass
from datetime import timedelta
from functools import partial

from huey import SqliteHuey

from durable_queue import BlockingQueue, DurableQueue, TaskStatus
from durable_queue_sqlite import SqliteQueueStorage
from tests.stress.benchmarks.background import in_background
from tests.stress.benchmarks.filling import nothing
from tests.stress.benchmarks.measuring import (
    Row,
    Table,
    alternate,
    duration,
    fresh_folder,
    median,
    rate_row,
    seconds,
)

TEXT = "x" * 80
LONGEST_ANSWER = 0.02
PAUSE = (2, 2.5)
"""Seconds before a call: enough for the consumer to fall idle, and random, to meet no polling interval."""


@dataclass
class Message:
    task_type = "noop"
    text: str = TEXT


def plain_nothing(task, context):
    pass


def tables(quick):
    count, times, calls = (200, 1, 1) if quick else (2_000, 5, 7)
    yield Table(
        title="Enqueue and run beside huey, FULL",
        rows=list(_rate_rows(count, times)),
        notes=(f"{count:,} tasks. Medians of {times}.",),
    )
    yield Table(
        title="An idle consumer in another process, FULL",
        rows=list(_answer_rows(calls)),
        notes=(f"Medians of {calls}.",),
    )


def _rate_rows(count, times):
    enqueues = {
        "enqueue, 1 async caller": (0.45, partial(_enqueue_async, callers=1)),
        "enqueue, 100 async callers": (4, partial(_enqueue_async, callers=100)),
        "enqueue, 1 blocking caller": (0.5, _enqueue_blocking),
    }
    runs = {
        "run coroutines, 1 slot": (0.6, partial(_run, handler=nothing, slots=1)),
        "run coroutines, 16 slots": (2.5, partial(_run, handler=nothing, slots=16)),
        "run a chain of coroutines": (0.45, partial(_run, handler=nothing, slots=1, is_chain=True)),
        "run plain functions, 1 slot": (0.45, partial(_run, handler=plain_nothing, slots=1)),
        "run plain functions, 4 slots": (1, partial(_run, handler=plain_nothing, slots=4)),
        "run plain functions, 16 slots": (1.8, partial(_run, handler=plain_nothing, slots=16)),
    }
    for huey, cases in ((_huey_enqueue, enqueues), (_huey_run, runs)):
        rates = alternate(
            times,
            huey=partial(_rate, huey, count),
            **{measure: partial(_rate, timed, count) for measure, (_, timed) in cases.items()},
        )
        for measure, (bound, _) in cases.items():
            yield rate_row(measure, rates[measure], "huey", rates["huey"], bound=bound, section="everyday")


def _rate(timed, count):
    with fresh_folder() as folder:
        return count / timed(folder / "queue.db", count)


def _repeat(call, count):
    """Return the seconds that so many calls take."""
    began = time.perf_counter()
    for _ in range(count):
        call()
    return time.perf_counter() - began


def _blocking_queue(path, handler=None, slots=1):
    queue = BlockingQueue(SqliteQueueStorage(path), max_concurrent_tasks=slots)
    queue.register(Message, handler)
    return queue


def _enqueue_async(path, count, *, callers):
    async def call(queue):
        for _ in range(count // callers):
            await queue.enqueue(Message())

    async def timed():
        async with SqliteQueueStorage(path) as storage:
            queue = DurableQueue(storage)
            queue.register(Message)
            began = time.perf_counter()
            await asyncio.gather(*(call(queue) for _ in range(callers)))
            return time.perf_counter() - began

    return asyncio.run(timed())


def _enqueue_blocking(path, count):
    with closing(_blocking_queue(path)) as queue:
        # The first call opens the file.
        queue.counts()
        took = _repeat(lambda: queue.enqueue(Message()), count)
        assert queue.counts()[TaskStatus.PENDING] == count
    return took


def _run(path, count, *, handler, slots, is_chain=False):
    with closing(_blocking_queue(path, handler, slots)) as queue:
        enqueue = queue.enqueue_chain if is_chain else queue.enqueue_all
        enqueue([Message()] * count)
        took = seconds(queue.start) + seconds(queue.drain)
        assert queue.counts()[TaskStatus.COMPLETED] == count
    return took


@contextmanager
def _huey(path):
    """Give a huey that syncs every commit, and a call that enqueues a task in it."""
    huey = SqliteHuey(filename=str(path), journal_mode="wal", fsync=True, results=False)

    @huey.task(name="noop")
    def job(text):
        pass

    with closing(huey.storage):
        yield huey, partial(job, TEXT)


def _huey_enqueue(path, count):
    with _huey(path) as (_, enqueue):
        return _repeat(enqueue, count)


def _huey_run(path, count):
    with _huey(path) as (huey, enqueue):
        _repeat(enqueue, count)
        return _repeat(lambda: huey.execute(huey.dequeue()), count)


def _answer_rows(times):
    with fresh_folder() as folder:
        path = folder / "queue.db"
        with in_background(_consume, path), closing(_blocking_queue(path)) as queue:
            delayed = queue.enqueue_all([Message()] * times, delay=timedelta(days=1))
            for measure, call in (
                ("from another process: enqueue to result", lambda: queue.result(queue.enqueue(Message()))),
                ("from another process: cancel", lambda: queue.cancel(delayed.pop())),
            ):
                took = median([_after_a_pause(call) for _ in range(times)])
                yield Row(
                    measure=measure,
                    ours=duration(took),
                    wanted=f"at most {duration(LONGEST_ANSWER)}",
                    met=took <= LONGEST_ANSWER,
                    section="everyday",
                )


def _after_a_pause(call):
    time.sleep(random.uniform(*PAUSE))
    return seconds(call)


def _consume(ready, path):
    with _blocking_queue(path, plain_nothing):
        ready.set()
        multiprocessing.parent_process().join()
