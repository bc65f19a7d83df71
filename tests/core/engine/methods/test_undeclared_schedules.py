"""The warning about a stored schedule that the program no longer declares (S18.1)."""

import pytest

from durable_queue.testing import advance
from tests.core.engine.common import HOUR, SECOND, memory_only
from tests.core.engine.handlers import succeed
from tests.helpers.support import Work

pytestmark = memory_only


@pytest.fixture
def release(make_queue):
    """Makes a new queue on the same storage, and declares hourly schedules in it."""

    async def make(*names):
        queue = make_queue(work=succeed)
        for name in names:
            await queue.schedule(name, Work(), every=HOUR)
        return queue

    return make


async def test_a_renamed_schedule_is_named_once_for_each_start(release, clock, caplog):
    await release("old")
    queue = await release("new")

    for starts in (1, 2):
        await queue.start()
        await advance(queue, clock, 3 * HOUR + SECOND)
        await queue.stop()
        assert len(caplog.messages) == starts

    assert "has not declared: 'old'; " in caplog.messages[0]
    assert "unschedule" in caplog.messages[0]
    assert "made at run time, such as those of your users, are fine" in caplog.messages[0]


async def test_at_most_three_are_named(release, clock, caplog):
    await release(*"abcde")
    queue = await release("new")
    await queue.start()

    await advance(queue, clock, HOUR + SECOND)

    [warning] = caplog.messages
    assert ": 'a', 'b', 'c' and 2 more; " in warning


@pytest.mark.parametrize(("second", "warnings"), [("b", 0), ("renamed", 1)])
async def test_a_program_has_a_second_to_declare_overdue_schedules(release, clock, caplog, second, warnings):
    await release("a", "b")
    clock.advance(HOUR)
    queue = await release()
    await queue.start()
    await queue.drain()

    await queue.schedule("a", Work(), every=HOUR)
    await advance(queue, clock, 0.9 * SECOND)
    await queue.schedule(second, lambda _: Work(), every=HOUR)
    assert caplog.messages == []
    await advance(queue, clock, SECOND)

    assert len(caplog.messages) == warnings


async def test_a_program_that_declares_nothing_is_not_warned(release, clock, caplog):
    await release("of another program")
    queue = await release()
    await queue.start()

    await advance(queue, clock, 2 * HOUR)

    assert caplog.messages == []


@pytest.mark.parametrize("end", ["unschedule", "stop"])
async def test_no_warning_follows_the_end(release, clock, caplog, end):
    await release("old")
    queue = await release("new")
    await queue.start()
    await advance(queue, clock, HOUR)

    await (queue.unschedule("old") if end == "unschedule" else queue.stop())
    clock.advance(SECOND)

    assert caplog.messages == []


async def test_a_schedule_that_another_program_stores_meanwhile_is_not_named(
    storage, programs, clock, caplog
):
    consumer, other = await programs.open(), await programs.open()
    consumer.register(Work, succeed)
    other.register(Work, succeed)
    await consumer.schedule("own", Work(), every=HOUR)
    await consumer.start()

    await programs.answer(other.schedule("theirs", Work(), every=HOUR))
    await advance(consumer, clock, 2 * HOUR)

    assert caplog.messages == []
