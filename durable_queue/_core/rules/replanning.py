"""The new time of a planned run after a change of the clock, of the local zone or of the rule (S18.2, S18.4, S18.5)."""

from contextlib import suppress
from datetime import datetime, timedelta

import attrs

from durable_queue._core.model.schedules import ScheduleRule
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.rules.missed_times import latest_times

_SECOND = timedelta(seconds=1)

_WESTMOST_ZONE, _EASTMOST_ZONE = -11, 14
"""In hours from UTC. Hardly anybody lives in these zones, and nobody beyond."""


def corrected(rule: ScheduleRule, run: StoredTask, now: datetime) -> tuple[ScheduleRule, datetime | None]:
    """Return the rule and the time of a planned run, after any change of the clock or of the local zone."""
    if (at := run.next_attempt_at) is None:
        return rule, None
    with suppress(ImportError, ValueError):
        # The first time from now on may have been run just before the clock was set back a little.
        if max(run.created_at, run.updated_at) > now and at > rule.next_after(now, rule.next_after(now)):
            # Nobody can tell whether the clock was wrong then or is wrong now, as after a flat battery.
            reached = max(min(run.created_at, at - _SECOND), rule.set_back_from or now)
            return attrs.evolve(rule, set_back_from=reached if rule.has_function else None), rule.next_after(
                now
            )
        if rule.timezone == "local" and (nearest := _nearest_time(rule, at)) != at:
            return rule, _on_same_date(rule, nearest, at)
    return rule, at


def _on_same_date(rule: ScheduleRule, nearest: datetime, at: datetime) -> datetime:
    """Return the local time of a rule on the date that `at` has had in the zone that the computer has left."""
    # After a flight across more than twelve hours, the nearest time would imply a zone that does not exist.
    hours = ((nearest.astimezone().utcoffset() or timedelta(0)) + (nearest - at)) / timedelta(hours=1)
    days = 1 if hours <= _WESTMOST_ZONE else -1 if hours >= _EASTMOST_ZONE else 0
    return _nearest_time(rule, nearest + timedelta(days=days))


def _nearest_time(rule: ScheduleRule, at: datetime) -> datetime:
    """Return the time of a rule that stands for one of another rule or zone, so that no day is skipped or repeated."""
    if rule.cron is None:
        return at
    following = rule.next_after(at - _SECOND)
    # An earlier time counts only if it is nearer, and may be of the same day.
    earlier = latest_times(rule, rule.next_after(at - min(abs(following - at), timedelta(days=1))), at, 1)
    return earlier[0] if earlier else following


def first_after_change(rule: ScheduleRule, old: ScheduleRule, missed: datetime) -> datetime:
    """Return the time of a new rule that takes the place of the first one that the old rule has missed."""
    nearest = _nearest_time(rule, missed)
    has_had_run = nearest < missed and old.cron is not None and old.next_after(nearest - _SECOND) == nearest
    return rule.next_after(missed) if has_had_run else nearest
