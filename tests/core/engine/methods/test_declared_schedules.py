"""The option `schedules` of a queue, and the time zone of a cron expression (S18.5, S18.11)."""

import time
from itertools import permutations

import pytest

from durable_queue import DurableQueue, MemoryQueueStorage, Recurring, RunState, UnknownTaskTypeError
from durable_queue.testing import advance
from tests.core.engine.common import DAY, HOUR, SECOND, memory_only, next_times, run_all, with_mailbox
from tests.core.engine.handlers import succeed
from tests.helpers.platforms import needs_posix
from tests.helpers.support import Other, Work
from tests.helpers.waiting import eventually


def daily(*names):
    return [Recurring(name, Work(), every=DAY) for name in names]


@pytest.fixture
def release(make_queue, notes):
    """Starts and closes a program with an option `schedules`, and returns the next times."""

    async def run(schedules):
        async with make_queue(work=notes, schedules=schedules) as queue:
            await queue.drain()
            return await next_times(queue)

    return run


async def test_a_renamed_schedule_ends_before_its_overdue_run_starts(release, clock, notes):
    """S18.11: the others keep their times."""
    await release(daily("digest", "backup"))
    clock.advance(DAY + HOUR)

    assert await release(daily("daily digest", "backup")) == {"backup": 48, "daily digest": 49}
    assert [key.partition("@")[0] for key in notes.keys] == ["backup"]


async def test_only_a_list_ends_schedules_and_only_those_of_a_list(release, make_queue):
    """S18.11."""
    await release(daily("digest"))
    await make_queue(work=succeed).schedule("of a user", Work(), every=HOUR)

    assert await release(None) == {"of a user": 1, "digest": 24}
    assert await release([]) == {"of a user": 1}


async def test_a_schedule_of_a_call_joins_the_list_under_its_name(release, make_queue, clock):
    """S18.11: with its time."""
    await make_queue(work=succeed).schedule("digest", Work(), every=DAY)
    clock.advance(HOUR)

    assert await release(daily("digest")) == {"digest": 24}
    assert await release([]) == {}


@with_mailbox
async def test_a_standby_stores_its_list_when_it_takes_over(make_queue, clock):
    """S18.11: as in a deployment, where old and new code overlap."""
    old = make_queue(work=succeed, schedules=daily("old"))
    await old.start()
    new = make_queue(work=succeed, schedules=daily("new"), standby=True)
    await new.start()
    assert await next_times(new) == {"old": 24}

    await old.close()
    await eventually(lambda: clock.advance(SECOND) or new.run_state is RunState.RUNNING)

    assert list(await next_times(new)) == ["new"]


@with_mailbox
async def test_a_standby_with_a_function_takes_over_a_fixed_call(make_queue, clock, notes):
    """S18.7: only the run that is planned already has the old call."""
    old = make_queue(work=succeed, schedules=daily("job"))
    await old.start()
    new = make_queue(work=notes, standby=True)
    await new.start()
    await new.schedule("job", lambda at: Work(at.day), every=DAY)

    await old.close()
    await eventually(lambda: clock.advance(SECOND) or new.run_state is RunState.RUNNING)
    await advance(new, clock, 3 * DAY)

    assert [day for _, day in notes.ran] == [0, 3, 4]


@memory_only
@pytest.mark.parametrize("standby", [False, True])
async def test_a_wrong_call_fails_the_start_and_changes_nothing(make_queue, standby):
    """S18.11."""
    first = make_queue(work=succeed, schedules=daily("old"))
    await run_all(first)
    if not standby:
        await first.close()
    queue = make_queue(
        work=succeed, schedules=[*daily("new"), Recurring("bad", Other(), every=DAY)], standby=standby
    )

    with pytest.raises(UnknownTaskTypeError):
        await queue.start()

    assert await next_times(queue) == {"old": 24}


@pytest.mark.parametrize(
    ("schedules", "error", "message"),
    [
        (daily("one")[0], TypeError, "must be a list such as"),
        ({"one": Work()}, TypeError, "must be a list such as"),
        (daily("one", "one"), ValueError, "has the name 'one' twice"),
    ],
)
def test_a_wrong_list_is_refused_at_once(schedules, error, message):
    """S18.11."""
    with pytest.raises(error, match=message):
        DurableQueue(MemoryQueueStorage(), schedules=schedules)


@pytest.fixture
def fly_to(monkeypatch):
    """Changes the time zone of this process."""

    def fly(zone):
        patch.setenv("TZ", zone)
        time.tzset()

    with monkeypatch.context() as patch:
        yield fly
    time.tzset()


@needs_posix
@memory_only
@pytest.mark.parametrize(
    "zones", list(permutations(["PST8", "UTC0", "JST-9", "NZDT-13"], 2)), ids=" to ".join
)
@pytest.mark.parametrize("hours", [3, 30])
async def test_a_flight_neither_skips_a_day_nor_repeats_one(fly_to, make_queue, clock, notes, zones, hours):
    """S18.5: the laptop is shut after the first run."""
    nine = Recurring("job", lambda at: Work(at.astimezone().day), cron="0 9 * * *", timezone="local")
    fly_to(zones[0])
    async with make_queue(work=notes, schedules=[nine]) as queue:
        await advance(queue, clock, (await queue.schedules())[0].next_at - clock.now())
    fly_to(zones[1])
    clock.advance(hours * HOUR)

    async with make_queue(work=notes, schedules=[nine]) as queue:
        await advance(queue, clock, 5 * DAY)

    days = [day for _, day in notes.ran]
    assert days[:4] == list(range(days[0], days[0] + 4))


@needs_posix
@memory_only
@pytest.mark.parametrize(("line", "days"), [("0 9 1 * *", [1]), ("0 9 * * 1-5", [1, 2, 3, 4])])
async def test_a_short_flight_repeats_no_run_of_a_line_with_uneven_gaps(
    fly_to, make_queue, clock, notes, line, days
):
    """S18.5: the first of the month is a Tuesday."""
    schedule = Recurring("job", lambda at: Work(at.astimezone().day), cron=line, timezone="local")
    for zone, length in ("UTC0", 2.5 * DAY), ("CET-1", 3 * DAY):
        fly_to(zone)
        async with make_queue(work=notes, schedules=[schedule]) as queue:
            await advance(queue, clock, length)

    assert [day for _, day in notes.ran] == days


@needs_posix
@memory_only
async def test_a_cron_expression_is_in_local_time_unless_the_clock_is_fake(fly_to, make_queue, clock, notes):
    """S18.5."""
    fly_to("PST8")
    real = make_queue(work=succeed, clock=None, storage=MemoryQueueStorage())
    planned = await real.schedule("nightly", Work(), cron="0 2 * * *")
    assert (planned.rule.timezone, planned.next_at.astimezone().hour) == ("local", 2)

    async with make_queue(work=notes, schedules=[Recurring("nightly", Work(), cron="0 2 * * *")]) as queue:
        await advance(queue, clock, DAY)
    assert notes.ran == [(2, 0)]


async def test_a_stored_schedule_keeps_its_zone_while_its_line_stays(release):
    """S18.5."""
    assert await release([Recurring("job", Work(), cron="0 12 * * *", timezone="Asia/Tokyo")]) == {"job": 3}
    assert await release([Recurring("job", Work(), cron="0 12 * * *")]) == {"job": 3}
    assert await release([Recurring("job", Work(), cron="0 13 * * *")]) == {"job": 13}
