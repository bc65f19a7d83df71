"""Which of the times that a schedule has missed get a run (S18.3).

Each call runs once, under the latest time that gives it. So a schedule of one fixed call makes up only its latest time.
"""

from bisect import bisect_left
from collections.abc import Callable, Hashable
from datetime import datetime, timedelta
from hashlib import blake2b

from durable_queue._core.model.schedules import ScheduleRule
from durable_queue._core.model.tasks import StoredTask

MOST_MISSED = 1000
"""How many of its latest missed times the function of a schedule is asked about."""


class ScheduleFunction:
    """The application's function that makes the call of each run.

    Args:
        make: returns the record of the call for a planned time, or raises.
        on_left_out: called with the first time that `MOST_MISSED` leaves out, and the first that it does not.
    """

    def __init__(
        self, make: Callable[[datetime], StoredTask], on_left_out: Callable[[datetime, datetime], object]
    ) -> None:
        self.make = make
        self._on_left_out = on_left_out
        # The answer for the missed times from `_first` on. Otherwise each run would ask about all later ones again.
        self._first: datetime | None = None
        self._wanted: list[datetime] = []

    def first_wanted(self, rule: ScheduleRule, first: datetime, now: datetime) -> datetime:
        """Return the earliest of the missed times from `first` on whose call no later one gives."""
        if self._first is None or not self._first <= first < self._wanted[-1] <= now:
            times = latest_times(rule, first, now, MOST_MISSED)
            if times[0] != first:
                self._on_left_out(first, times[0])
            self._first, self._wanted = first, sorted({self._call_at(at): at for at in times}.values())
        return self._wanted[bisect_left(self._wanted, first)]

    def _call_at(self, at: datetime) -> Hashable:
        try:
            made = self.make(at)
        except Exception:  # noqa: BLE001 - this time gets a run of its own, which asks again
            return at
        # The digest is in place of the arguments, which may be large.
        return made.type, blake2b(
            f"{made.payload_text}{made.payload_facts}".encode(errors="surrogatepass")
        ).digest()


def time_to_run(
    rule: ScheduleRule, function: ScheduleFunction | None, first: datetime, now: datetime
) -> datetime:
    """Return the time of a schedule's next run, given the first time that has had no run and has not expired.

    Raises:
        ImportError, ValueError: as `ScheduleRule.next_after` does.
    """
    if rule.set_back_from is not None and first < rule.set_back_from <= now:
        # The clock is right again. The times that it has jumped over were not missed, and some have had their runs.
        first = rule.next_after(rule.set_back_from)
    if not has_missed_more(rule, first, now):
        return first
    if function is not None:
        return function.first_wanted(rule, first, now)
    return first if rule.has_function else latest_times(rule, first, now, 1)[0]


def has_missed_more(rule: ScheduleRule, first: datetime, now: datetime) -> bool:
    """Whether a time after `first` has passed too, and may get a run."""
    return rule.makes_up and first <= now and rule.next_after(first, first) <= now


def latest_times(rule: ScheduleRule, first: datetime, now: datetime, most: int) -> list[datetime]:
    """Return the last `most` of the times of a rule from `first` until now."""
    # A rule only tells its next time, and a long absence may have millions. So the search widens backwards.
    span = (rule.every or timedelta(minutes=1)) * most
    while True:
        reaches_first = span >= now - first
        at, times = first if reaches_first else rule.next_after(now - span, first), []
        while at <= now:
            times.append(at)
            at = rule.next_after(at, at)
        if reaches_first or len(times) >= most:
            return times[-most:]
        span *= 2
