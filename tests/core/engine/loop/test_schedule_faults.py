"""Schedules over storages that fail, or are left in the middle of a write (S18.1, S10.1)."""

import asyncio
from datetime import timedelta

import pytest

from durable_queue import QueueStorageFailure, TaskStatus
from durable_queue.testing import FAKE_START, advance, crash, run_until_idle
from tests.core.engine.fault_support import RefusingMemory, RefusingThirteen, starts_of, time_goes_on
from tests.core.engine.handlers import Counting
from tests.helpers.support import ThirteenMethodStorage, Work

MINUTE, HOUR = timedelta(minutes=1), timedelta(hours=1)

pytestmark = pytest.mark.parametrize("storage", ["memory"], indirect=True)


@pytest.mark.parametrize("kind", [RefusingMemory, RefusingThirteen])
async def test_a_start_that_cannot_be_written_for_a_while_has_one_successor(make_queue, clock, kind):
    """S18.1, S10.1: a refused claim is decided again after each delay, past later planned times, and runs once."""
    refusing = kind()
    counting = Counting()
    queue = make_queue(storage=refusing, work=counting)
    run = await queue.schedule("job", Work(1), every=MINUTE)
    refusing.refuses = starts_of(run.task_id)
    await queue.start()
    async with time_goes_on(queue, clock):
        with queue.subscribe(QueueStorageFailure) as failures:
            clock.advance(MINUTE)
            for _ in range(150):
                await anext(failures)
        assert clock.now() > FAKE_START + 3 * MINUTE
        assert counting.starts == []
        refusing.refuses = None
        await queue.wait(run.task_id)
    await run_until_idle(queue)

    assert counting.starts == [1]
    [planned] = await queue.get_tasks(status=TaskStatus.PENDING)
    assert planned.next_attempt_at == FAKE_START + 4 * MINUTE


class CutShort(ThirteenMethodStorage):
    """An adapter of thirteen methods that never answers once a task is to be claimed, as when its process ends."""

    ends = True

    async def update(self, task):
        if self.ends and task.status is TaskStatus.RUNNING:
            self.reached.set()
            await asyncio.Event().wait()
        await super().update(task)

    def __init__(self):
        super().__init__()
        self.reached = asyncio.Event()


@pytest.fixture
async def cut_short(make_queue, clock):
    """A storage left by a crash after the next run was stored, and before the claim of the due one was."""
    storage = CutShort()
    queue = make_queue(storage=storage, work=Counting())
    await queue.schedule("job", Work(1), every=HOUR)
    await queue.start()
    clock.advance(HOUR)
    await storage.reached.wait()
    await crash(queue)
    storage.ends = False
    assert len(await storage.get_pending()) == 2
    return storage


async def test_a_crash_in_the_middle_of_a_start_doubles_no_run(make_queue, clock, cut_short):
    """S18.1, S10.7: after a partial write, the run that is due runs once and its successor is found."""
    counting = Counting()
    queue = make_queue(storage=cut_short, work=counting)
    assert [one.next_at for one in await queue.schedules()] == [FAKE_START + 2 * HOUR]
    # Later than the time that the successor has.
    clock.advance(1.5 * HOUR)

    await queue.start()
    await run_until_idle(queue)

    assert counting.starts == [1, 1]
    assert [one.next_at for one in await queue.schedules()] == [FAKE_START + 3 * HOUR]
    assert len(await cut_short.get_pending()) == 1


async def test_a_schedule_that_is_changed_after_such_a_crash_is_still_one(make_queue, clock, cut_short):
    """S18.2, S10.7: the run that was to start still does; the changed rule has one next run."""
    counting = Counting()
    queue = make_queue(storage=cut_short, work=counting)

    await queue.schedule("job", Work(2), every=2 * HOUR)
    await queue.start()
    await advance(queue, clock, 2 * HOUR)

    assert counting.starts == [1, 2]
    assert [one.next_at for one in await queue.schedules()] == [FAKE_START + 5 * HOUR]
    assert len(await cut_short.get_pending()) == 1


async def test_a_schedule_that_is_ended_after_such_a_crash_is_gone(make_queue, cut_short):
    """S18.6, S10.7: nothing is left that could run."""
    queue = make_queue(storage=cut_short)

    assert await queue.unschedule("job")

    assert await cut_short.get_pending() == []


class LosesAnAnswer(ThirteenMethodStorage):
    """Stores the first update and raises all the same."""

    has_lost = False

    async def update(self, task):
        await super().update(task)
        if not self.has_lost:
            self.has_lost = True
            raise OSError("connection reset")


@pytest.mark.parametrize("expires_in", [None, MINUTE])
async def test_a_lost_answer_does_not_end_the_schedule(make_queue, clock, expires_in):
    """S18.1: the next run stays when the start or the expiry of the one before it is stored."""
    queue = make_queue(storage=LosesAnAnswer(), storage_retry_delay=timedelta(0), work=Counting())
    run = await queue.schedule("job", Work(1), every=HOUR, expires_in=expires_in)
    clock.advance(1.5 * HOUR)
    await queue.start()
    await queue.wait(run.task_id)

    assert [one.next_at for one in await queue.schedules()] == [FAKE_START + 2 * HOUR]
