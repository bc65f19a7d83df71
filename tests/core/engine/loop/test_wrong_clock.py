"""Schedules and retries after the clock was ahead (S12.5) or the local time zone has changed (S18.5)."""

import time
from datetime import datetime

import pytest

from durable_queue import Capability, RetryPolicy, ScheduleRule, TaskStatus
from durable_queue.testing import FAKE_START, advance
from tests.core.engine.common import (
    DAY,
    HOUR,
    MINUTE,
    NOW,
    SECOND,
    assert_task,
    memory_only,
    next_times,
    run_all,
    tries,
)
from tests.core.engine.handlers import Counting, fail, succeed
from tests.helpers.support import Other, Work

YEAR = 365 * DAY


async def run_ahead(queue, clock, by=YEAR):
    """Run a queue while the clock is ahead, and put the clock right once the queue is closed."""
    before = clock.now()
    clock.set(before + by)
    await run_all(queue)
    await queue.close()
    clock.set(before)


@pytest.mark.parametrize("is_told_again", [False, True])
@pytest.mark.parametrize("rule", [{"every": HOUR}, {"cron": "0 * * * *"}])
async def test_a_schedule_goes_on_at_the_next_start_or_call(
    queue, make_queue, clock, notes, rule, is_told_again
):
    """S12.5: it would be silent until the date that the clock has shown."""
    ahead = make_queue(work=succeed)
    await ahead.schedule("hourly", Work(1), **rule, expires_in=MINUTE)
    await run_ahead(ahead, clock)
    queue.register(Work, notes)
    if is_told_again:
        await queue.schedule("hourly", Work(1), **rule, expires_in=MINUTE)
        assert await next_times(queue) == {"hourly": 1.0}
    await queue.start()
    await advance(queue, clock, 2 * HOUR)

    assert notes.ran == [(1.0, 1), (2.0, 1)]
    [run] = await queue.get_tasks(status=TaskStatus.PENDING)
    assert run.created_at == FAKE_START + 2 * HOUR
    assert run.expires_at == FAKE_START + 3 * HOUR + MINUTE


@memory_only
async def test_a_function_makes_the_task_of_the_new_time(queue, clock, notes):
    """S12.5, S18.7: it gets the time that the run has now."""
    queue.register(Work, notes)
    await queue.schedule("hourly", lambda at: Work((at - FAKE_START) // HOUR), every=HOUR)
    clock.set(FAKE_START + 5 * HOUR)
    await run_all(queue)
    await queue.stop()
    clock.set(FAKE_START)
    await queue.start()
    await advance(queue, clock, HOUR)
    assert notes.ran[5:] == [(1.0, 1)]


@memory_only
async def test_a_clock_that_was_a_little_ahead_repeats_no_time(make_queue, clock):
    """S12.5, S18.4: a nightly run that came a second early does not come again."""
    ahead = make_queue(work=succeed)
    await ahead.schedule("hourly", Work(1), cron="0 * * * *")
    clock.set(FAKE_START + HOUR - SECOND)
    await run_ahead(ahead, clock, 2 * SECOND)
    queue = make_queue(work=succeed)
    await run_all(queue)
    assert await next_times(queue) == {"hourly": 2.0}


@memory_only
async def test_a_run_that_was_cancelled_stays_left_out(queue):
    """S12.5, S18.6: that the next time is far away is no sign of a wrong clock."""
    queue.register(Work, succeed)
    for _ in range(3):
        await queue.cancel((await queue.schedule("hourly", Work(1), every=HOUR)).task_id)
    await run_all(queue)
    assert await next_times(queue) == {"hourly": 4.0}


async def enqueue_failing(queue, count):
    """Store tasks that are tried again after a minute."""
    queue.register(Other, fail)
    policy = tries(2, MINUTE)
    return await queue.enqueue_all([Other(n) for n in range(count)], retry_policy=policy)


async def test_retries_come_after_their_wait(make_queue, storage, flaky, clock):
    """S12.5: counted from the next start, however many there are and though the first write fails."""
    ahead = make_queue(max_concurrent_tasks=16)
    ids = await enqueue_failing(ahead, 110)
    await run_ahead(ahead, clock)
    queue = make_queue(storage=flaky, max_concurrent_tasks=16, storage_retry_delay=NOW, other=succeed)
    await queue.start()
    flaky.fail("apply" if Capability.ATOMIC in storage.capabilities else "update")
    await advance(queue, clock, 3 * MINUTE)
    assert {(await queue.get_task(task_id)).status for task_id in ids} == {TaskStatus.COMPLETED}


async def test_a_running_queue_notices_that_the_clock_is_set_back(queue, clock, notes):
    """S12.5: it need not be started again."""
    queue.register(Work, notes)
    [task_id] = await enqueue_failing(queue, 1)
    await queue.schedule("hourly", Work(1), every=HOUR)
    clock.set(FAKE_START + YEAR)
    await run_all(queue)
    clock.set(FAKE_START)
    await advance(queue, clock, HOUR)
    assert notes.ran[1:] == [(1.0, 1)]
    assert_task(await queue.get_task(task_id), "failed")


async def test_a_rule_that_was_changed_while_the_clock_was_ahead(queue, clock):
    """S12.5: its run is older than the wrong time, and was planned by it all the same."""
    queue.register(Work, succeed)
    await queue.schedule("job", Work(), every=YEAR)
    clock.set(FAKE_START + YEAR / 2)
    await queue.schedule("job", Work(), every=HOUR)
    clock.set(FAKE_START)
    await queue.schedule("job", Work(), every=HOUR)
    assert await next_times(queue) == {"job": 1.0}


BERLIN = "CET-1CEST,M3.5.0,M10.5.0/3"


@pytest.fixture
def move_to():
    if not hasattr(time, "tzset"):
        pytest.skip("a process cannot set its own zone here")
    with pytest.MonkeyPatch.context() as patch:
        yield lambda zone: (patch.setenv("TZ", zone), time.tzset())
    time.tzset()


@pytest.mark.parametrize(
    ("cron", "after", "expected"),
    [
        ("0 3 * * *", "2030-01-01T12:00Z", "2030-01-02T02:00Z"),
        ("0 3 1 7 *", "2030-01-01T12:00Z", "2030-07-01T01:00Z"),
        ("30 2 * * *", "2030-03-30T12:00Z", "2030-03-31T01:00Z"),
        ("30 2 * * *", "2030-10-26T12:00Z", "2030-10-27T00:30Z"),
        ("30 2 * * *", "2030-10-27T00:30Z", "2030-10-28T01:30Z"),
        ("30 * * * *", "2030-10-27T00:30Z", "2030-10-27T01:30Z"),
    ],
)
def test_local_time_follows_the_rules_of_the_system(move_to, cron, after, expected):
    """S18.5: winter, summer, the hour that is skipped and the one that comes twice."""
    move_to(BERLIN)
    rule = ScheduleRule(name="job", cron=cron, timezone="local")
    assert rule.next_after(datetime.fromisoformat(after)) == datetime.fromisoformat(expected)


async def test_a_computer_in_another_zone_plans_anew(queue, clock, move_to):
    """S18.5: the file of a laptop that has travelled."""
    clock.set(datetime.fromisoformat("2030-01-01T12:00Z"))
    queue.register(Work, succeed)
    move_to(BERLIN)
    await queue.schedule("nightly", Work(), cron="0 3 * * *", timezone="local")
    move_to("EST5")
    await run_all(queue)
    assert [one.next_at for one in await queue.schedules()] == [datetime.fromisoformat("2030-01-02T08:00Z")]


async def test_a_retry_is_planned_anew_once_also_after_a_hold(make_queue, clock):
    """S12.5: a change of the record does not hide the wrong time, and a second start does not shorten the wait."""
    queue = make_queue(work=Counting({0: 1}))
    task_id = await queue.enqueue(Work(), retry_policy=RetryPolicy.fixed(max_attempts=2, delay=HOUR))
    await run_ahead(queue, clock)
    queue = make_queue(work=succeed)
    await queue.hold(task_id)
    for _ in range(2):
        await queue.start()
        await queue.drain()
        await queue.stop()

    assert (await queue.get_task(task_id)).next_attempt_at == FAKE_START + HOUR
