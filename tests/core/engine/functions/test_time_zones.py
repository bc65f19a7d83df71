"""A datetime keeps its time zone and its fold."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from durable_queue import PayloadError, task
from tests.core.engine.common import memory_only
from tests.core.engine.functions.samples import calls, making, reading

pytestmark = memory_only

BERLIN, NEW_YORK = ZoneInfo("Europe/Berlin"), ZoneInfo("America/New_York")
AFTER_MIDNIGHT = datetime(2030, 7, 1, 0, 30, tzinfo=BERLIN)
ONE_INSTANT = [AFTER_MIDNIGHT.astimezone(zone) for zone in (BERLIN, NEW_YORK, UTC)]


class Drifting(tzinfo):
    def utcoffset(self, at):
        return timedelta(hours=at.year - 2029)

    def dst(self, at):
        return timedelta(0)


@dataclass
class Meeting:
    task_type = "meeting"
    times: list[datetime]


@pytest.mark.parametrize("declared", [datetime, Any])
@pytest.mark.parametrize(
    "moment",
    [
        AFTER_MIDNIGHT,
        AFTER_MIDNIGHT.replace(tzinfo=ZoneInfo("UTC")),
        AFTER_MIDNIGHT.replace(tzinfo=timezone(timedelta(hours=1))),
        AFTER_MIDNIGHT.replace(tzinfo=timezone(timedelta(hours=1), "CET")),
        AFTER_MIDNIGHT.replace(tzinfo=None, fold=1),
        datetime(2030, 10, 27, 2, 30, tzinfo=BERLIN),
        datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=BERLIN),
        datetime(2030, 3, 31, 2, 30, tzinfo=BERLIN),
    ],
    ids=["zone", "named UTC", "offset", "named offset", "naive", "first", "second", "skipped"],
)
async def test_a_datetime_arrives_with_its_zone_and_its_fold(make_queue, declared, moment):
    """S22.13: as an argument, a result and an output, beside an output, and in a task class."""
    make, read = making(declared, moment), reading(list[declared])
    async with make_queue(tasks=[make, read]) as queue:
        queue.register(Meeting, lambda meeting, context: meeting.times)
        argument, beside_output, result, field = [
            await queue.result(await queue.enqueue(call))
            for call in (
                read.bind([moment]),
                read.bind([moment, make.bind().output]),
                make.bind(),
                Meeting([moment]),
            )
        ]

    assert argument == repr([result]) == repr(field) == repr([moment])
    assert beside_output == repr([moment, moment])


async def test_a_day_later_is_the_same_time_on_the_clock_after_summer_time(result_of):
    @task
    async def next_day(at: datetime) -> datetime:
        return at + timedelta(days=1)

    later = await result_of(next_day.bind(datetime(2030, 10, 26, 9, tzinfo=BERLIN)))

    assert later.isoformat() == "2030-10-27T09:00:00+01:00"


async def test_a_zone_whose_rules_have_no_name_is_refused(result_of):
    with pytest.raises(PayloadError, match=r"^\$\.value: has a time zone without a name.*\.astimezone\("):
        await result_of(reading(datetime).bind(AFTER_MIDNIGHT.replace(tzinfo=Drifting())))


@pytest.mark.parametrize("cache", [True, "arguments"])
async def test_the_cache_tells_one_instant_in_two_zones_apart(make_queue, cache):
    """S29.1."""

    @task(cache=cache)
    async def month_of(at: datetime) -> int:
        return at.month

    async with make_queue(tasks=[month_of]) as queue:
        records = [await queue.wait(await queue.enqueue(month_of.bind(at))) for at in ONE_INSTANT * 2]

    assert [record.result for record in records] == [7, 6, 6] * 2
    assert [record.skipped for record in records] == [False] * 3 + [True] * 3


@pytest.mark.parametrize(
    "values",
    [
        ONE_INSTANT,
        [("ada", at) for at in ONE_INSTANT],
        [Meeting([at]) for at in ONE_INSTANT],
        [(1, 2), [1, 2]],
    ],
    ids=["alone", "in a tuple", "in a dataclass", "a tuple and a list"],
)
async def test_cache_by_ignores_the_zone_and_the_kind_of_sequence(make_queue, values):
    """S29.13: otherwise an effect would be repeated."""
    read = reading(Any, cache_by=lambda value: value)
    async with make_queue(tasks=[read]) as queue:
        results = {await queue.result(await queue.enqueue(read.bind(value))) for value in values}

    assert (results, calls) == ({repr(values[0])}, ["read"])
