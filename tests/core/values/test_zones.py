"""A datetime and a time keep their zone and their `fold`."""

from datetime import UTC, datetime, time, timedelta, timezone, tzinfo
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from freezegun import freeze_time

from tests.helpers.payload_samples import arrived, codec_of, refused, task_with, undecodable

BERLIN = ZoneInfo("Europe/Berlin")
TWO_HOURS = timedelta(hours=2)
SUMMER, SKIPPED, REPEATED = (
    datetime(2030, *day, 2, 30, tzinfo=BERLIN) for day in ((7, 1), (3, 31), (10, 27))
)


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (SUMMER, "2030-07-01T02:30:00.000000+02:00[Europe/Berlin]"),
        (SUMMER.replace(fold=1), "2030-07-01T02:30:00.000000+02:00[Europe/Berlin][_fold=1]"),
        (SKIPPED, "2030-03-31T02:30:00.000000+01:00[Europe/Berlin]"),
        (SKIPPED.replace(fold=1), "2030-03-31T02:30:00.000000+02:00[Europe/Berlin]"),
        (REPEATED, "2030-10-27T02:30:00.000000+02:00[Europe/Berlin]"),
        (REPEATED.replace(fold=1), "2030-10-27T02:30:00.000000+01:00[Europe/Berlin]"),
        (SUMMER.replace(tzinfo=None, fold=1), "2030-07-01T02:30:00.000000[_fold=1]"),
        (SUMMER.replace(tzinfo=UTC), "2030-07-01T02:30:00.000000+00:00"),
        (SUMMER.replace(tzinfo=ZoneInfo("UTC")), "2030-07-01T02:30:00.000000+00:00[UTC]"),
        (SUMMER.replace(tzinfo=timezone(TWO_HOURS)), "2030-07-01T02:30:00.000000+02:00[+02:00]"),
        (SUMMER.replace(tzinfo=timezone(TWO_HOURS, "CEST")), "2030-07-01T02:30:00.000000+02:00[_name=CEST]"),
        (
            SUMMER.replace(tzinfo=timezone(TWO_HOURS, "[a]")),
            "2030-07-01T02:30:00.000000+02:00[_name=%5Ba%5D]",
        ),
        # UTC has no such instant.
        (datetime.min.replace(tzinfo=timezone(TWO_HOURS)), "0001-01-01T00:00:00.000000+02:00[+02:00]"),
        (time(2, 30, tzinfo=BERLIN), "02:30:00[Europe/Berlin]"),
        (time(2, 30, fold=1), "02:30:00[_fold=1]"),
        (time(2, 30, tzinfo=timezone(TWO_HOURS, "CEST")), "02:30:00+02:00[_name=CEST]"),
    ],
)
def test_it_comes_back_with_its_zone_and_its_fold(value, text):
    """S1.7, S2.2: compared by repr, because ``==`` sees neither."""
    codec = codec_of(task_with(type(value)))

    assert codec.encode(codec.task_class(value)) == f'{{"field":"{text}"}}'
    assert repr(arrived(type(value), value)) == repr(arrived(Any, value)) == repr(value)


def test_the_time_on_the_clock_stays_if_the_rules_of_a_zone_have_changed():
    """S1.11."""
    task = codec_of(task_with(datetime)).decode('{"field":"2030-07-01T02:30:00.000000+01:00[Europe/Berlin]"}')

    assert repr(task.field) == repr(SUMMER)


class Seasons(tzinfo):
    def utcoffset(self, at):
        return at and timedelta(hours=2 if 4 <= at.month <= 10 else 1)


@pytest.mark.parametrize("kind", [datetime, Any])
def test_a_zone_with_rules_and_without_a_name_is_refused(kind):
    """S2.2: with only its offset, arithmetic would give other times."""
    message = refused(task_with(kind)(SUMMER.replace(tzinfo=Seasons())))

    assert message.startswith("$.field: has a time zone without a name")


@pytest.mark.parametrize("name", ["Europe/Atlantis", "Europe/../Europe/Berlin"])
def test_a_stored_zone_that_the_system_does_not_list_is_refused(name):
    """S1.11."""
    message = undecodable(task_with(datetime), f'{{"field":"2030-07-01T02:30:00.000000+02:00[{name}]"}}')

    assert message.startswith("$.field: has a time zone that this system does not know")


@pytest.mark.medium
def test_the_times_of_freezegun_come_back():
    """S2.2: it replaces the classes by subclasses, and an annotation may name either."""
    real_values = SUMMER, SUMMER.date()
    with freeze_time("2030-07-01 00:30"):
        now = datetime.now(BERLIN)

        for real, frozen in zip(real_values, (now, now.date()), strict=True):
            assert type(frozen) is not type(real)
            for kind in (type(real), type(frozen), Any):
                assert repr(arrived(kind, frozen)) == repr(frozen)
                assert repr(arrived(kind, real)) == repr(real)
