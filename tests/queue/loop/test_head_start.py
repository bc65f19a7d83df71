"""The first handler thread of a round runs short jobs alone, and long ones are not held up by that (S3.8)."""

import asyncio
import os
import threading
from itertools import count

import pytest

from durable_queue._engine import threads
from tests.waiting import DEADLINE, eventually


@pytest.fixture
async def pool():
    """Four idle threads, whose rounds always seem to be long apart."""
    pool = threads.HandlerThreads()
    pool._now = lambda: 0.0
    await meet(pool)
    pool._now = count(10 * DEADLINE, 10 * DEADLINE).__next__
    return pool


async def in_one_round(pool, function):
    """Submit four jobs before any of them can begin, and return their values once all threads are idle."""
    submitted = threading.Event()
    jobs = [
        asyncio.ensure_future(pool.run(lambda: submitted.wait(DEADLINE) and function())) for _ in range(4)
    ]
    await asyncio.sleep(0)
    submitted.set()
    values = await asyncio.gather(*jobs)
    await eventually(lambda: pool._idle == 4)
    return values


def meet(pool):
    return in_one_round(pool, threading.Barrier(4, timeout=DEADLINE).wait)


async def test_short_jobs_with_system_calls_share_a_thread(pool, monkeypatch):
    monkeypatch.setattr(threads, "MAX_HEAD_START", DEADLINE)

    def look():
        for _ in range(200):
            os.listdir()  # noqa: PTH208 - only to release the GIL
        return threading.get_ident()

    assert len(set(await in_one_round(pool, look))) == 1


async def test_jobs_that_wait_are_seldom_kept_for_a_head_start(pool):
    """Each time that it is of no use, the pause until the next one is about twice as long."""
    rounds_with_one, begin_round = [], pool._begin_round

    def note_round():
        begin_round()
        rounds_with_one.append(pool._head_start > 0)

    pool._begin_round = note_round
    for _ in range(20):
        assert sorted(await meet(pool)) == [0, 1, 2, 3]

    assert [number for number, has_one in enumerate(rounds_with_one) if has_one] == [0, 1, 3, 7, 15]
