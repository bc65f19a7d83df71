"""The first handler thread of a round runs short jobs alone, and long ones are not held up by that (S3.8)."""

import asyncio
import os
import threading
from functools import partial
from itertools import count

import pytest

from durable_queue._core.engine import threads
from tests.helpers.waiting import DEADLINE, eventually


@pytest.fixture
async def pool(monkeypatch):
    """Four idle threads, whose rounds always seem to be long apart."""
    monkeypatch.setattr(threads, "MAX_HEAD_START", 0.005)
    pool = threads.HandlerThreads()
    pool._head_start._now = lambda: 0.0
    await meet(pool)
    pool._head_start._now = count(10 * DEADLINE, 10 * DEADLINE).__next__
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


@pytest.mark.parametrize("has_lone_jobs", [False, True])
async def test_jobs_that_wait_are_seldom_kept_for_a_head_start(pool, has_lone_jobs):
    """A job that is alone in its round does not show that a head start is of use."""
    misses, note = [], pool._head_start.note_too_short
    pool._head_start.note_too_short = lambda: misses.append(note())

    for _ in range(30):
        assert sorted(await meet(pool)) == [0, 1, 2, 3]
        if has_lone_jobs:
            await pool.run(lambda: None)
            await eventually(lambda: pool._idle == 4)

    assert 3 <= len(misses) <= 8


async def test_an_outcome_arrives_while_the_next_job_of_its_thread_waits(pool):
    submitted, over = threading.Event(), threading.Event()
    short, long = (asyncio.ensure_future(pool.run(partial(one.wait, DEADLINE))) for one in (submitted, over))
    await asyncio.sleep(0)
    submitted.set()

    assert await short
    over.set()
    assert await long
