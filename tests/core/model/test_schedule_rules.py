"""The times of a schedule: intervals, cron expressions, and the days the clocks change."""

import re
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from durable_queue import ScheduleRule

MINUTE, HOUR, DAY = timedelta(minutes=1), timedelta(hours=1), timedelta(days=1)
NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)


@pytest.mark.parametrize(
    ("now", "planned", "expected"),
    [
        (NOON, None, NOON + HOUR),
        (NOON, NOON, NOON + HOUR),
        (NOON + 7 * MINUTE, NOON, NOON + HOUR),
        (NOON + 59 * MINUTE, NOON, NOON + HOUR),
        (NOON + HOUR, NOON, NOON + 2 * HOUR),
        (NOON + 30 * DAY + MINUTE, NOON, NOON + 30 * DAY + HOUR),
        (NOON - MINUTE, NOON, NOON + HOUR),
        (NOON - 30 * DAY, NOON, NOON + HOUR),
    ],
)
def test_an_interval_counts_from_the_planned_time(now, planned, expected):
    """S18.4: late starts do not move it, missed times are left out, and a clock set back repeats none."""
    assert ScheduleRule(name="job", every=HOUR).next_after(now, planned) == expected


def test_missed_times_of_a_cron_expression_are_left_out():
    """S18.3, S18.4: the next time comes after now, and after the planned one when the clock was set back."""
    rule = ScheduleRule(name="job", cron="0 * * * *")

    assert rule.next_after(NOON + 5 * HOUR + MINUTE, NOON) == NOON + 6 * HOUR
    assert rule.next_after(NOON - 5 * HOUR, NOON) == NOON + HOUR


BERLIN, NEW_YORK, LORD_HOWE = "Europe/Berlin", "America/New_York", "Australia/Lord_Howe"


@pytest.mark.parametrize(
    ("cron", "zone", "after", "expected"),
    [
        ("0 3 * * *", BERLIN, "01-01T12:00", ["01-02T03:00+01", "01-03T03:00+01"]),
        ("0 3 * * *", BERLIN, "07-01T12:00", ["07-02T03:00+02"]),
        ("0 3 * * *", "UTC", "07-01T12:00", ["07-02T03:00+00"]),
        # A fixed time that is skipped in spring comes at the end of the gap.
        ("30 2 * * *", BERLIN, "03-28T12:00", ["03-29T03:00+02", "03-30T02:30+02"]),
        ("30 2 * * *", NEW_YORK, "03-07T12:00", ["03-08T03:00-04", "03-09T02:30-04"]),
        # A fixed time that is repeated in autumn counts the first time. Lord Howe shifts by half an hour.
        ("30 2 * * *", BERLIN, "10-24T12:00", ["10-25T02:30+02", "10-26T02:30+01"]),
        ("30 1 * * *", NEW_YORK, "10-31T12:00", ["11-01T01:30-04", "11-02T01:30-05"]),
        ("45 1 * * *", LORD_HOWE, "04-04T12:00", ["04-05T01:45+11", "04-06T01:45+10:30"]),
        # A star for the minute or hour matches nothing in the gap, and a repeated hour twice.
        ("30 * * * *", BERLIN, "03-29T00:00", ["03-29T01:30+01", "03-29T03:30+02", "03-29T04:30+02"]),
        ("30 * * * *", BERLIN, "10-25T00:00", ["10-25T02:30+02", "10-25T02:30+01", "10-25T03:30+01"]),
        ("0 * * * *", NEW_YORK, "11-01T04:30", ["11-01T01:00-04", "11-01T01:00-05", "11-01T02:00-05"]),
        ("*/30 2 * * *", BERLIN, "03-28T12:00", ["03-30T02:00+02", "03-30T02:30+02"]),
    ],
)
def test_a_cron_expression_follows_the_clock_of_its_zone(cron, zone, after, expected):
    """S18.5: in winter, in summer, and on the days of 2026 on which the clocks change."""
    rule = ScheduleRule(name="job", cron=cron, timezone=zone)
    now = datetime.fromisoformat(f"2026-{after}Z")
    for time in expected:
        now = rule.next_after(now, now)
        assert now == datetime.fromisoformat(f"2026-{time}")
        assert now.tzinfo is UTC


def test_a_schedule_made_in_the_second_of_two_equal_hours_begins_the_next_day():
    """S18.5: 02:30 has been when the clocks show 02:10 for the second time."""
    second = datetime(2026, 10, 25, 2, 10, tzinfo=ZoneInfo("Europe/Berlin"), fold=1)

    next_at = ScheduleRule(name="job", cron="30 2 * * *", timezone="Europe/Berlin").next_after(second)

    assert next_at == datetime(2026, 10, 26, 1, 30, tzinfo=UTC)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({}, "a schedule needs every= or cron=, one of them"),
        ({"every": HOUR, "cron": "0 3 * * *"}, "a schedule needs every= or cron=, one of them"),
        ({"every": timedelta(0)}, "every must be above zero and at most 365 days"),
        ({"every": 366 * DAY}, "every must be above zero and at most 365 days"),
        ({"every": HOUR, "name": ""}, "the name of a schedule must have 1 to 500 characters"),
        ({"every": HOUR, "name": "x" * 501}, "the name of a schedule must have 1 to 500 characters"),
    ],
)
def test_a_rule_that_says_nothing_is_refused(options, message):
    """S18.1: one interval or one expression, and a name."""
    with pytest.raises(ValueError, match=message):
        ScheduleRule(**{"name": "job", **options})


@pytest.mark.parametrize(
    ("cron", "timezone", "message"),
    [
        ("61 3 * * *", "UTC", "cron '61 3 * * *' is not valid: Bad minute"),
        ("@daily", "UTC", "cron '@daily' must have five fields: minute, hour"),
        ("0 0 3 * * *", "UTC", "must have five fields"),
        ("* * */20 * 1L", "UTC", "matches no time in the next 50 years"),
        ("0 3 * * *", "Europe/Atlantis", "timezone 'Europe/Atlantis' is not known; names look like"),
        ("0 3 * * *", "Europe", "timezone 'Europe' is not known"),
        ("0 3 * * *", "../secret", "timezone '../secret' is not known"),
        ("0 3 * * *", "", "timezone '' is not known"),
    ],
)
def test_an_expression_or_a_zone_that_makes_no_sense_is_refused(cron, timezone, message):
    """S18.5: the error names what is wrong."""
    with pytest.raises(ValueError, match=re.escape(message)):
        ScheduleRule(name="job", cron=cron, timezone=timezone).next_after(NOON)


@pytest.mark.parametrize(
    ("absent", "timezone", "message"),
    [
        (
            "cronsim",
            "UTC",
            'ImportError: cron= needs the package cronsim; install it with: pip install "durable-',
        ),
        (
            "tzdata",
            "Europe/Berlin",
            "ValueError: timezone 'Europe/Berlin' cannot be looked up: this computer has no time zone data; install",
        ),
    ],
)
@pytest.mark.slow
def test_what_is_not_installed_is_named_with_the_way_to_get_it(absent, timezone, message):
    """S18.9: without the extra, or without time zone data, the error says what to install; `every` needs neither."""
    program = f"""
import sys
sys.modules[{absent!r}] = None
from datetime import datetime, timedelta, timezone
from durable_queue import ScheduleRule
now = datetime(2030, 1, 1, tzinfo=timezone.utc)
ScheduleRule(name="job", every=timedelta(hours=1)).next_after(now)
ScheduleRule(name="job", cron="0 3 * * *", timezone={timezone!r}).next_after(now)
"""
    env = {"PYTHONTZPATH": "", "PYTHONPATH": ":".join(sys.path)}
    done = subprocess.run(
        [sys.executable, "-c", program], env=env, capture_output=True, text=True, check=False
    )

    assert done.stderr.splitlines()[-1].startswith(message)
