"""The one clock of rates and pauses: it counts a sleep of the computer, and never goes back (S14.20).

A server's time goes on while a laptop sleeps, but the monotonic clock stops. The wall clock goes on, but may be set
back. So this clock is the monotonic one, plus every jump by which the wall clock has got ahead of it.
"""

import threading
from collections.abc import Callable
from datetime import datetime, timedelta

from durable_queue._core.clock import QueueClock
from durable_queue._core.model.tasks import to_micros
from durable_queue._core.util.times import later

_SMALLEST_JUMP = 1_000_000
"""The two clocks are not read at the same instant, so a difference of fewer microseconds means nothing."""


class SteadyClock:
    """Tells *steady time*, in whole microseconds. Only differences mean anything.

    With floats, rounding could put a deadline just after its timer, which would then fire forever without reaching it.

    Args:
        clock: that of the queue.
        on_set_back: called, in any thread, when the wall clock turns out to have been set back.
    """

    def __init__(self, clock: QueueClock, on_set_back: Callable[[], object]) -> None:
        self._clock = clock
        self._on_set_back = on_set_back
        # By how much the wall clock is ahead of the monotonic one; None before the first reading.
        self._lead: int | None = None
        self._slept = 0
        self._following = threading.Lock()

    def now(self) -> int:
        """Return the steady time, after following any jump of the wall clock; safe to call from any thread."""
        wall, monotonic = to_micros(self._clock.now()), self._monotonic()
        if self._lead is None or abs(wall - monotonic - self._lead) >= _SMALLEST_JUMP:
            self._follow_jump()
        return monotonic + self._slept

    def wall_time(self, steady: int) -> datetime:
        """Return what the wall clock shows at a steady time, if it is not set meanwhile."""
        return later(self._clock.now(), timedelta(microseconds=steady - self.now()))

    def wall_lead(self) -> int:
        """Return what has to be added to a steady time to get the microseconds since 1970."""
        return to_micros(self._clock.now()) - self.now()

    def _follow_jump(self) -> None:
        with self._following:
            # The wall clock is read between two readings of the other, so a thread that is held up sees no jump.
            before, wall, after = self._monotonic(), to_micros(self._clock.now()), self._monotonic()
            if self._lead is None:
                self._lead = wall - before
            elif wall - after - self._lead >= _SMALLEST_JUMP:
                self._slept += wall - after - self._lead
                self._lead = wall - after
            elif self._lead - (wall - before) >= _SMALLEST_JUMP:
                self._lead = wall - before
                self._on_set_back()

    def _monotonic(self) -> int:
        return round(self._clock.monotonic() * 1_000_000)
