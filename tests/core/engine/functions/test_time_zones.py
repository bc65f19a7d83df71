"""The warning about a datetime that is not the same in UTC."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo

import pytest

from durable_queue import task
from durable_queue.serialization import make_converter
from tests.core.engine.common import memory_only
from tests.core.engine.handlers import succeed

pytestmark = memory_only

ONE_HOUR = timezone(timedelta(hours=1), "CET")
NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
AFTER_MIDNIGHT = datetime(2030, 1, 1, 0, 30, tzinfo=ONE_HOUR)


class Strict(tzinfo):
    def utcoffset(self, at):
        return timedelta(hours=at.year - 2029)

    def dst(self, at):
        return timedelta(0)


@dataclass
class Meeting:
    task_type = "meeting"
    times: list[datetime]


@task
async def take(moment: datetime, other: datetime | None = None) -> None: ...


@task
async def give() -> datetime:
    return AFTER_MIDNIGHT


def warned(caplog):
    return [record.task_type for record in caplog.records if "arrives in UTC" in record.message]


@pytest.mark.parametrize(
    ("zone", "hour", "is_warned"),
    [
        ("Europe/Berlin", 12, True),
        ("Europe/London", 12, True),
        (ONE_HOUR, 0, True),
        (ONE_HOUR, 12, False),
        ("UTC", 0, False),
        ("Etc/UTC", 0, False),
        (UTC, 0, False),
        (None, 0, False),
        (Strict(), 12, False),
    ],
)
async def test_a_named_zone_or_another_date_gets_one_warning(make_queue, caplog, zone, hour, is_warned):
    moment = NOON.replace(hour=hour, tzinfo=ZoneInfo(zone) if isinstance(zone, str) else zone)
    queue = make_queue(tasks=[take])

    await queue.enqueue_all([take.bind(moment), take.bind(moment)])

    assert len(caplog.messages) == len(warned(caplog)) == is_warned
    assert "2030" not in caplog.text


async def test_results_fields_and_arguments_beside_outputs_are_warned_of(make_queue, caplog):
    async with make_queue(tasks=[take, give]) as queue:
        queue.register(Meeting, succeed)
        await queue.enqueue(Meeting([NOON, AFTER_MIDNIGHT]))
        await queue.result(await queue.enqueue(take.bind(AFTER_MIDNIGHT, give.bind().output)))

    assert warned(caplog) == ["meeting", "take", "give"]


async def test_a_hook_that_keeps_the_offset_gets_no_warning(make_queue, caplog):
    converter = make_converter()
    converter.register_unstructure_hook(datetime, datetime.isoformat)
    converter.register_structure_hook(datetime, lambda text, _: datetime.fromisoformat(text))

    await make_queue(tasks=[take], converter=converter).enqueue(take.bind(AFTER_MIDNIGHT))

    assert caplog.messages == []
