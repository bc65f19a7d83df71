"""Which missed times of a schedule get a run, and with which call (S18.3, S18.7)."""

import math
from datetime import timedelta
from unittest.mock import Mock

import pytest

from durable_queue import Recurring
from durable_queue._core.engine.queue_base import engine_of
from durable_queue._core.rules.missed_times import MOST_MISSED
from durable_queue.testing import FAKE_START, WRITES, advance
from tests.core.engine.common import (
    DAY,
    HOUR,
    MINUTE,
    SECOND,
    assert_task,
    atomic_only,
    memory_only,
    next_times,
    pending,
    run_all,
    tries,
)
from tests.core.engine.handlers import fail
from tests.encryption.support import old
from tests.helpers.support import Work
from tests.helpers.waiting import eventually

DAILY = pytest.mark.parametrize("times", [{"every": DAY}, {"cron": "0 0 * * *"}], ids=["every", "cron"])


def of_day(at):
    return Work(at.day)


def days_and_keys(notes):
    """Return the number of each call, and the day in its idempotency key."""
    return [
        (number, int(key.partition("T")[0][-2:]))
        for (_, number), key in zip(notes.ran, notes.keys, strict=True)
    ]


@pytest.fixture
def come_back(make_queue, clock, notes):
    """Stores a schedule, switches the computer off for a while, and returns the next program's queue."""

    async def run(call, after, handler=notes, queue_options=None, **options):
        def program():
            schedules = [Recurring("job", call, **options)]
            return make_queue(
                work=handler, schedules=schedules, max_concurrent_tasks=3, **queue_options or {}
            )

        async with program():
            pass
        clock.advance(after)
        return program()

    return run


@DAILY
async def test_each_missed_call_runs_in_order(come_back, notes, times):
    """S18.3."""
    queue = await come_back(of_day, 4 * DAY + HOUR, **times)

    await run_all(queue)

    assert days_and_keys(notes) == [(2, 2), (3, 3), (4, 4), (5, 5)]
    assert await next_times(queue) == {"job": 5 * 24}


@DAILY
@pytest.mark.parametrize(
    ("call", "runs"),
    [
        (Work(7), [(7, 7)]),
        (lambda at: Work(at.day // 3), [(0, 2), (1, 5), (2, 7)]),
        (lambda at: Work(at.day % 2), [(0, 6), (1, 7)]),
    ],
    ids=["fixed", "in a row", "in turns"],
)
async def test_equal_calls_run_once_under_the_latest_time(come_back, notes, times, call, runs):
    """S18.3."""
    await run_all(await come_back(call, 6 * DAY + HOUR, **times))

    assert days_and_keys(notes) == runs


@DAILY
@pytest.mark.parametrize("limit", ["expires_in", "try_for"])
async def test_a_limit_bounds_how_far_back_runs_are_made_up(come_back, notes, times, limit):
    """S18.3: only the stored run leaves a dead letter."""
    queue = await come_back(of_day, 9 * DAY + HOUR, **times, **{limit: 2 * DAY})

    await run_all(queue)

    assert days_and_keys(notes) == [(9, 9), (10, 10)]
    assert len(await queue.dead_letters()) == 1


@memory_only
@pytest.mark.parametrize("old_line", ["0 1 * * *", "0 6 * * *", "0 22 * * *"])
@pytest.mark.parametrize(
    "times", [{"cron": "0 0 * * *"}, {"cron": "0 9 * * *"}, {"cron": "0 23 * * *"}, {"every": DAY}]
)
async def test_new_times_after_an_absence_run_each_day_once(
    come_back, make_queue, clock, notes, old_line, times
):
    """S18.2."""
    await run_all(first := await come_back(of_day, DAY - MINUTE, cron=old_line))
    await first.close()
    clock.advance(3 * DAY)

    await run_all(make_queue(work=notes, schedules=[Recurring("job", of_day, **times)]))

    assert days_and_keys(notes) == [(1, 1), (2, 2), (3, 3), (4, 4)]


@memory_only
@pytest.mark.parametrize("times", [{"every": HOUR}, {"cron": "0 * * * *"}], ids=["every", "cron"])
async def test_new_times_after_an_absence_repeat_no_time_of_the_last_day(
    come_back, make_queue, clock, notes, times
):
    """S18.2."""
    await run_all(first := await come_back(of_day, 9.5 * HOUR, **times))
    await first.close()
    clock.advance(DAY)

    await run_all(make_queue(work=notes, schedules=[Recurring("job", of_day, cron="0 9 * * *")]))

    assert notes.keys == [f"job@2030-01-0{day}T09:00:00.000000+00:00" for day in (1, 2)]


@memory_only
@pytest.mark.parametrize(
    ("old_line", "zone", "new_line", "first_hour"),
    [
        ("0 * * * *", "Europe/Berlin", "0 * * * *", 0),
        ("0 * * * *", "America/New_York", "0 * * * *", 0),
        ("0 6 * * *", "UTC", "0 * * * *", 6),
    ],
)
async def test_new_times_after_an_absence_begin_with_the_one_that_stands_for_the_missed_run(
    come_back, make_queue, clock, notes, old_line, zone, new_line, first_hour
):
    """S18.2: all runs of the first day have run."""
    await run_all(first := await come_back(Work(), DAY - MINUTE, cron=old_line))
    await first.close()
    clock.advance(DAY)
    changed = Recurring("job", lambda at: Work(at.hour), cron=new_line, timezone=zone)

    await run_all(make_queue(work=notes, schedules=[changed]))

    assert notes.keys[1] == f"job@2030-01-02T{first_hour:02}:00:00.000000+00:00"


@memory_only
@pytest.mark.parametrize(
    ("old_hours", "new_hours", "runs"),
    [
        ("6,18", "5,17", [6, 17]),
        ("6,18", "7,19", [6, 19]),
        ("1,23", "1,22", [1, 22]),
        ("0,22", "0,23", [0, 23]),
    ],
)
async def test_new_times_replace_only_the_missed_one_of_two_runs_a_day(
    come_back, make_queue, clock, notes, old_hours, new_hours, runs
):
    """S18.2."""
    async with await come_back(lambda at: Work(at.hour), HOUR, cron=f"30 {old_hours} * * *") as queue:
        await advance(queue, clock, 11 * HOUR)
    clock.advance(12 * HOUR)
    changed = Recurring("job", lambda at: Work(at.hour), cron=f"30 {new_hours} * * *")

    await run_all(make_queue(work=notes, schedules=[changed]))

    assert [hour for _, hour in notes.ran] == runs


@memory_only
async def test_a_zone_that_this_computer_has_lost_can_be_replaced(come_back, make_queue, notes, monkeypatch):
    """S18.2."""
    await come_back(Work(7), 2 * DAY, cron="0 6 * * *", timezone="Asia/Tokyo")
    monkeypatch.setattr("durable_queue._core.model.schedules.ZoneInfo", Mock(side_effect=KeyError))

    await run_all(make_queue(work=notes, schedules=[Recurring("job", Work(7), cron="0 21 * * *")]))

    assert notes.ran == [(48, 7)]


@memory_only
async def test_a_new_zone_after_an_absence_keeps_the_date(come_back, make_queue, notes):
    """S18.2: the first missed time is on the second in Tokyo."""
    await come_back(of_day, 2 * DAY, cron="0 23 * * *", timezone="UTC")
    in_tokyo = Recurring("job", of_day, cron="0 23 * * *", timezone="Asia/Tokyo")

    await run_all(make_queue(work=notes, schedules=[in_tokyo]))

    assert notes.keys == [f"job@2030-01-0{day}T14:00:00.000000+00:00" for day in (1, 2)]


@memory_only
@pytest.mark.parametrize("times", [{"cron": "0 3 * * *"}, {"cron": "0 9 * * *"}, {"every": 2 * DAY}])
async def test_new_times_after_an_absence_keep_the_missed_run_of_a_fixed_call(
    come_back, make_queue, notes, times
):
    """S18.2."""
    await come_back(Work(7), 1.5 * DAY, cron="0 6 * * *")

    await run_all(make_queue(work=notes, schedules=[Recurring("job", Work(7), **times)]))

    assert notes.ran == [(36, 7)]


@memory_only
@pytest.mark.parametrize(
    ("old_line", "new_line", "later_days"),
    [
        ("0 9 * * 1-5", "0 8 * * 1-5", [4]),
        ("0 9 * * *", "0 9 1 * *", []),
        ("0 */12 * * *", "0 12 * * *", [4, 5]),
    ],
)
async def test_new_times_after_an_absence_repeat_no_day(
    come_back, make_queue, clock, notes, old_line, new_line, later_days
):
    """S18.2: the first missed day is Friday, the fourth."""
    async with await come_back(of_day, SECOND, cron=old_line) as queue:
        await advance(queue, clock, 3 * DAY - HOUR)
    clock.advance(2 * DAY)
    notes.ran.clear()

    await run_all(make_queue(work=notes, schedules=[Recurring("job", of_day, cron=new_line)]))

    assert [day for _, day in notes.ran] == later_days


@atomic_only
@DAILY
@pytest.mark.parametrize("is_restarted", [False, True])
async def test_a_clock_that_is_years_behind_for_a_while_brings_no_flood(
    come_back, clock, notes, times, is_restarted
):
    """S18.4: as after a flat battery, until the computer is online."""
    queue = await come_back(of_day, 2 * DAY + 5 * HOUR, **times)
    await run_all(queue)
    for jump in -9000 * DAY, 9000 * DAY + HOUR:
        if is_restarted:
            await queue.stop()
        clock.set(clock.now() + jump)
        await (run_all(queue) if is_restarted else queue.drain())
        await queue.drain()

    await advance(queue, clock, 2 * DAY)

    assert days_and_keys(notes) == [(2, 2), (3, 3), (4, 4), (5, 5)]
    assert await next_times(queue) == {"job": 5 * 24}


async def test_try_for_ends_the_retries_of_each_run(come_back, clock):
    """S18.3, S8.4: so that the next run does not wait for ever."""
    queue = await come_back(
        Work(), HOUR, fail, every=HOUR, try_for=30 * MINUTE, retry_policy=tries(math.inf, 7 * MINUTE)
    )
    await queue.start()

    await advance(queue, clock, 2 * HOUR - MINUTE)

    assert [one.task.try_until for one in await queue.dead_letters()] == [
        FAKE_START + hours * HOUR for hours in (1.5, 2.5)
    ]


@memory_only
@pytest.mark.medium
@pytest.mark.parametrize(("times", "step"), [({"every": SECOND}, SECOND), ({"cron": "* * * * *"}, MINUTE)])
async def test_a_year_of_missed_times_asks_the_function_only_about_the_latest(
    come_back, clock, notes, caplog, times, step
):
    """S18.3."""
    asked = []

    def hundreds(at):
        asked.append(at)
        return Work((at - FAKE_START) // (100 * step))

    await run_all(await come_back(hundreds, 365 * DAY, **times))

    assert len(asked) < MOST_MISSED + 20
    assert len(notes.ran) == 11
    first_kept = f"{clock.now() - (MOST_MISSED - 1) * step:%Y-%m-%d %H:%M:%S} UTC"
    [line] = caplog.messages
    assert line.endswith(f"those from {FAKE_START + step:%Y-%m-%d %H:%M:%S} UTC until before {first_kept}")


@memory_only
async def test_a_year_of_a_fixed_call_is_one_run_without_a_word(come_back, notes, caplog):
    """S18.3."""
    await run_all(await come_back(Work(), 365 * DAY, every=timedelta(milliseconds=1)))

    assert (notes.keys, caplog.messages) == (["job@2031-01-01T00:00:00.000000+00:00"], [])


@pytest.mark.parametrize("call", [of_day, Work(4)], ids=["function", "fixed"])
async def test_a_failed_write_neither_loses_nor_repeats_a_missed_run(come_back, flaky, clock, notes, call):
    """S18.3, S10.1."""
    queue = await come_back(call, 3 * DAY, queue_options={"storage": flaky}, every=DAY)
    await queue.start(paused=True)
    flaky.fail(WRITES)
    await queue.resume()
    await eventually(lambda: engine_of(queue).faults.is_failing and engine_of(queue).writer.is_idle)

    clock.advance(SECOND)
    await queue.drain()

    assert days_and_keys(notes) == ([(2, 2), (3, 3), (4, 4)] if call is of_day else [(4, 4)])


@atomic_only
@pytest.mark.parametrize("keys", [None, old], ids=["plain", "encrypted"])
@pytest.mark.parametrize(
    ("call", "days", "runs"),
    [(of_day, 1, [(2, 2)]), (of_day, 3, [(2, 2), (3, 3), (4, 4)]), (lambda _: Work(7), 3, [(7, 4)])],
    ids=["one time", "different calls", "equal calls"],
)
async def test_a_function_that_is_passed_after_the_start_gets_the_same_runs(
    make_queue, clock, notes, keys, call, days, runs
):
    """S18.3, S18.7."""
    await make_queue(work=notes, encryption=keys).schedule("job", call, every=DAY)
    clock.advance(days * DAY)
    queue = make_queue(work=notes, encryption=keys)
    await run_all(queue)

    await queue.schedule("job", call, every=DAY)
    await queue.drain()

    assert days_and_keys(notes) == runs


@atomic_only
@pytest.mark.parametrize("keys", [None, old], ids=["plain", "encrypted"])
async def test_a_run_that_another_program_skips_does_not_hand_on_its_call(make_queue, clock, notes, keys):
    """S18.7: that program has neither the function nor the key."""
    queue = make_queue(work=notes, encryption=keys)
    planned = await queue.schedule("job", of_day, every=DAY)
    await make_queue().cancel(planned.task_id)

    await queue.start()
    await advance(queue, clock, 2 * DAY)

    assert days_and_keys(notes) == [(3, 3)]


class Prices:
    """The function of a schedule, which raises for some days."""

    def __init__(self, *missing):
        self.missing = set(missing)

    def __call__(self, at):
        if at.day in self.missing:
            raise ConnectionError("no prices")
        return Work(at.day)


@atomic_only
@pytest.mark.parametrize("keys", [None, old], ids=["plain", "encrypted"])
async def test_a_run_fails_if_its_function_raises_and_a_retry_asks_again(come_back, clock, notes, keys):
    """S18.7."""
    prices = Prices(3)
    queue = await come_back(prices, HOUR, queue_options={"encryption": keys}, every=DAY)
    await queue.start()
    await advance(queue, clock, 3 * DAY)
    [letter] = await queue.dead_letters()
    assert_task(letter.task, "failed", error_type="ConnectionError", error="no prices")

    await queue.retry(letter.task.id)
    assert_task(await queue.wait(letter.task.id), "failed")
    prices.missing.clear()
    await queue.retry(letter.task.id)
    await queue.drain()

    assert days_and_keys(notes) == [(2, 2), (4, 4), (3, 3)]
    assert len(await pending(queue)) == 1


@memory_only
async def test_an_error_that_is_over_when_the_run_is_due_fails_nothing(come_back, clock, notes):
    """S18.7: the function is first asked a day ahead."""
    prices = Prices(3)
    queue = await come_back(prices, DAY, every=DAY)
    await run_all(queue)
    prices.missing.clear()

    await advance(queue, clock, DAY)

    assert days_and_keys(notes) == [(2, 2), (3, 3)]


@memory_only
async def test_a_function_that_raises_for_the_stored_time_does_not_keep_the_program_from_starting(
    come_back, notes
):
    """S18.7."""
    prices = Prices()
    queue = await come_back(prices, 2 * DAY, every=DAY)
    prices.missing.add(2)

    await run_all(queue)

    assert (days_and_keys(notes), len(await queue.dead_letters())) == ([(3, 3)], 1)


@memory_only
async def test_a_retried_run_without_a_call_waits_for_a_program_with_the_function(
    come_back, make_queue, notes
):
    """S18.7."""
    first = await come_back(Prices(3), 2 * DAY, every=DAY)
    await run_all(first)
    [letter] = await first.dead_letters()
    await first.close()
    queue = make_queue(work=notes)
    await queue.retry(letter.task.id)
    assert (await run_all(queue)).held == 1

    await queue.schedule("job", of_day, every=DAY)
    await queue.drain()

    assert days_and_keys(notes) == [(2, 2), (3, 3)]
