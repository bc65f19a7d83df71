"""The computer's clock: leaps in both directions, early wake-ups, freezegun."""

import asyncio
import ctypes
import sys
import time
from datetime import UTC, datetime, timedelta, timezone
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest
from freezegun import freeze_time

from durable_queue import SystemQueueClock
from durable_queue._core.clock import _windows_time_awake
from durable_queue._core.util.times import check_instant, later
from durable_queue.testing import FAKE_START

MINUTE = timedelta(minutes=1)


def seconds(number):
    return timedelta(seconds=number)


class SteppedClock(SystemQueueClock):
    """The system clock with a wall clock that the test sets; the loop's own time goes on as it does."""

    def __init__(self):
        super().__init__(recheck=seconds(0.001))
        self.wall = FAKE_START
        self.looks = 0
        self.looked_thrice = asyncio.Event()

    def now(self):
        self.looks += 1
        if self.looks == 3:
            self.looked_thrice.set()
        return self.wall


def test_the_system_clock_shows_aware_utc():
    """S12.1: the wall clock is aware UTC, the monotonic clock is the computer's."""
    clock = SystemQueueClock()
    before, shown, after = datetime.now(UTC), clock.now(), datetime.now(UTC)

    assert before <= shown <= after
    assert shown.tzinfo is UTC
    assert sys.platform == "win32" or time.monotonic() <= clock.monotonic() <= time.monotonic()


@pytest.mark.parametrize("recheck", [seconds(0), seconds(-1), seconds(30.001)])
def test_the_system_clock_looks_again_at_least_every_30_seconds(recheck):
    """S12.2: a longer interval between two looks is refused."""
    with pytest.raises(ValueError, match="recheck must be above zero and at most 30 seconds"):
        SystemQueueClock(recheck=recheck)


async def test_a_wall_timer_fires_when_the_clock_leaps_forward():
    """S12.2: a timer for tomorrow fires once, within one look, when the clock leaps past it."""
    clock = SteppedClock()
    fired = []
    done = asyncio.Event()
    clock.call_at(FAKE_START + timedelta(days=1), lambda: (fired.append(clock.wall), done.set()))
    await asyncio.sleep(0)
    assert clock.looks == 1
    assert fired == []

    clock.wall = FAKE_START + timedelta(days=1, seconds=5)
    await asyncio.wait_for(done.wait(), 10)

    assert fired == [FAKE_START + timedelta(days=1, seconds=5)]


async def test_a_wall_timer_waits_longer_when_the_clock_is_set_back():
    """S12.2: a timer whose time has gone away again waits for it, and fires once."""
    clock = SteppedClock()
    done = asyncio.Event()
    clock.call_at(FAKE_START + seconds(0.01), done.set)
    clock.wall = FAKE_START - timedelta(days=1)
    await asyncio.wait_for(clock.looked_thrice.wait(), 10)
    assert not done.is_set()

    clock.wall = FAKE_START + seconds(0.01)
    await asyncio.wait_for(done.wait(), 10)


async def test_a_wall_timer_is_not_early_and_does_not_spin():
    """S12.2: a timer fires at its time or a little later, after a handful of looks."""
    clock = SystemQueueClock()
    clock.now = Mock(wraps=clock.now)
    done = asyncio.get_running_loop().create_future()
    when = datetime.now(UTC) + seconds(0.05)
    clock.call_at(when, lambda: done.set_result(datetime.now(UTC)))
    fired_at = await asyncio.wait_for(done, 10)

    assert fired_at >= when
    assert clock.now.call_count <= 3


async def test_a_wall_timer_for_the_past_fires_soon_but_not_at_once():
    """S12.1: a timer never fires inside the call that arms it."""
    fired = []
    SystemQueueClock().call_at(FAKE_START - timedelta(days=9999), lambda: fired.append(1))
    assert fired == []
    await asyncio.sleep(0)

    assert fired == [1]


async def test_timers_of_the_system_clock_can_be_cancelled():
    """S12.1: a cancelled timer of either kind does not fire, before or after its first look."""
    clock = SteppedClock()
    fired = []
    soon = clock.call_at(FAKE_START, lambda: fired.append("soon"))
    armed = clock.call_at(FAKE_START + seconds(60), lambda: fired.append("armed"))
    after = clock.call_later(seconds(0), lambda: fired.append("after"))
    soon.cancel()
    after.cancel()
    await asyncio.sleep(0)
    armed.cancel()
    clock.wall = FAKE_START + seconds(61)
    done = asyncio.Event()
    clock.call_later(seconds(0.005), done.set)
    await asyncio.wait_for(done.wait(), 10)

    assert fired == []


async def test_a_duration_does_not_follow_the_wall_clock():
    """S12.4: `call_later` measures by the monotonic clock; a negative duration is none."""
    clock = SteppedClock()
    done = asyncio.Event()
    began = clock.monotonic()
    clock.call_later(seconds(0.02), done.set)
    clock.wall = FAKE_START + timedelta(days=1)
    await asyncio.wait_for(done.wait(), 10)
    assert clock.monotonic() - began >= 0.019

    at_once = asyncio.Event()
    clock.call_later(seconds(-5), at_once.set)
    await asyncio.wait_for(at_once.wait(), 10)


@pytest.mark.parametrize(
    ("library", "function"),
    [("kernelbase", "QueryUnbiasedInterruptTimePrecise"), ("kernel32", "QueryUnbiasedInterruptTime")],
)
async def test_a_suspend_on_windows_counts_towards_no_duration(monkeypatch, library, function):
    """S12.4: the loop's time passes, while the simulated system call reports that the computer was not awake."""
    ticks = 70_000_000

    @ctypes.CFUNCTYPE(None, ctypes.POINTER(ctypes.c_uint64))
    def query(result):
        result[0] = ticks

    libraries = {library: SimpleNamespace(**{function: query})}
    with patch("sys.platform", "win32"), patch("ctypes.WinDLL", libraries.get, create=True):
        monkeypatch.setattr("durable_queue._core.clock._time_awake", _windows_time_awake())
    clock, fired, cancelled = SystemQueueClock(), asyncio.Event(), Mock()
    timer = clock.call_later(seconds(0.01), cancelled)
    clock.call_later(seconds(0.01), fired.set)
    await asyncio.sleep(0.03)
    assert (clock.monotonic(), fired.is_set()) == (7, False)

    timer.cancel()
    ticks += 110_000
    await asyncio.wait_for(fired.wait(), 10)

    cancelled.assert_not_called()


async def test_the_time_that_the_loop_was_blocked_counts():
    """S12.4: an overdue timer fires before any that is armed after the block."""
    fired = Mock()
    SystemQueueClock().call_later(seconds(0.05), fired)
    time.sleep(0.08)  # noqa: ASYNC251
    await asyncio.sleep(0.001)

    fired.assert_called_once()


async def test_a_duration_passes_while_freezegun_stops_the_time():
    """S12.4: with `real_asyncio=True` durations follow the loop."""
    with freeze_time("2030-01-01", real_asyncio=True):
        fired = asyncio.Event()
        SystemQueueClock().call_later(seconds(0.01), fired.set)
        await asyncio.wait_for(fired.wait(), 10)


async def test_the_system_clock_follows_freezegun():
    """S12.2, S12.4: under `freeze_time(real_asyncio=True)` a timer of an hour fires when an hour is ticked."""
    with freeze_time("2030-01-01", real_asyncio=True) as frozen:
        clock = SystemQueueClock(recheck=seconds(0.001))
        assert clock.now() == datetime(2030, 1, 1, tzinfo=UTC)
        done = asyncio.Event()
        clock.call_at(clock.now() + timedelta(hours=1), done.set)
        await asyncio.sleep(0)
        assert not done.is_set()

        frozen.tick(timedelta(hours=1))
        await asyncio.wait_for(done.wait(), 10)

        assert clock.now() == datetime(2030, 1, 1, 1, tzinfo=UTC)


def test_an_instant_is_checked_and_turned_to_utc():
    """S1.7: an aware datetime becomes UTC; anything else is refused with its name."""
    east = datetime(2030, 1, 1, 2, tzinfo=timezone(timedelta(hours=2)))

    assert check_instant(east, "when") == FAKE_START
    assert check_instant(east, "when").tzinfo is UTC
    with pytest.raises(ValueError, match=r"^when is a naive datetime; give it a time zone, for example"):
        check_instant(datetime(2030, 1, 1), "when")  # noqa: DTZ001  # this is the point
    with pytest.raises(TypeError, match=r"^when must be a datetime, not str$"):
        check_instant("2030-01-01", "when")
    with pytest.raises(ValueError, match=r"^when is out of the range of datetimes in UTC$"):
        check_instant(datetime.max.replace(tzinfo=timezone(timedelta(hours=-1))), "when")
    with pytest.raises(ValueError, match=r"^when is out of the range of datetimes in UTC$"):
        check_instant(datetime.min.replace(tzinfo=timezone(timedelta(hours=1))), "when")


def test_the_end_of_time_is_not_passed():
    """S5.3: an instant beyond the last one is the last one."""
    assert later(FAKE_START, MINUTE) == FAKE_START + MINUTE
    assert later(datetime.max.replace(tzinfo=UTC), MINUTE) == datetime.max.replace(tzinfo=UTC)
