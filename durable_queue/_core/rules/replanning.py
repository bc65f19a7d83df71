"""The new time of a planned run after a change of the clock, of the local zone or of the rule (S18.2, S18.4, S18.5)."""

from contextlib import suppress
from datetime import datetime, time, timedelta

import attrs

from durable_queue._core.model.schedules import ScheduleRule, zone_named
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.rules.missed_times import latest_times

_SECOND = timedelta(seconds=1)

_ALMOST_A_DAY = timedelta(hours=22)
"""The times of a daily rule are further apart than this, also when daylight saving time begins."""

_WESTMOST_ZONE, _EASTMOST_ZONE = -11, 14
"""In hours from UTC. Hardly anybody lives in these zones, and nobody beyond."""


# A program declares the schedule again


def declared_again(rule: ScheduleRule, run: StoredTask, now: datetime) -> tuple[ScheduleRule, datetime]:
    """Return the rule and the time of a planned run whose schedule a program declares with a rule, new or not."""
    old, at = run.schedule, run.next_attempt_at
    if old is not None and old == rule:
        checked, at = corrected(old, run, now)
        return attrs.evolve(rule, set_back_from=checked.set_back_from), at or rule.next_after(now)
    if old is not None and old.makes_up and at is not None and at <= now:
        # New times often come with the first start after an absence, whose calls are still wanted.
        return rule, _first_after_change(rule, old, at)
    return rule, rule.next_after(now)


def _first_after_change(rule: ScheduleRule, old: ScheduleRule, missed: datetime) -> datetime:
    """Return the time of a new rule that stands for the first time that the old one has missed."""
    if rule.cron is None:
        return missed
    try:
        since = _start_of_turn(old, missed, rule.timezone)
    except ValueError:
        # The new rule may be the repair of a zone that this computer does not know.
        since = missed
    first = rule.next_after(since - _SECOND)
    return latest_times(rule, first, missed, 1)[0] if first <= missed else first


def _start_of_turn(old: ScheduleRule, missed: datetime, new_zone: str) -> datetime:
    """Return the instant from which a new time belongs to a missed run, and not to the run before it."""
    old_zone = zone_named(new_zone if old.cron is None else old.timezone)
    date = missed.astimezone(old_zone).date()
    reach = min(missed - _ALMOST_A_DAY, datetime.combine(date, time.min, old_zone) - _SECOND)
    if old.every is None:
        earlier = latest_times(old, old.next_after(reach), missed - _SECOND, 1)
    else:
        earlier = [missed - old.every] if missed - old.every > reach else []
    if earlier:
        return missed - (missed - earlier[0]) / 2
    # A daily run belongs to its date, however far its hour moves.
    return datetime.combine(date, time.min, zone_named(new_zone))


# The clock or the local zone has changed


def corrected(rule: ScheduleRule, run: StoredTask, now: datetime) -> tuple[ScheduleRule, datetime | None]:
    """Return the rule and the time of a planned run, after any change of the clock or of the local zone."""
    if (at := run.next_attempt_at) is None:
        return rule, None
    with suppress(ImportError, ValueError):
        # More than two times away, because the first may have run just before the clock was set back a little.
        if max(run.created_at, run.updated_at) > now and at > rule.next_after(now, rule.next_after(now)):
            return _marked_as_set_back(rule, run, at, now), rule.next_after(now)
        if rule.timezone == "local" and (nearest := _nearest_time(rule, at)) != at:
            return rule, _on_same_date(rule, nearest, at)
    return rule, at


def _marked_as_set_back(rule: ScheduleRule, run: StoredTask, at: datetime, now: datetime) -> ScheduleRule:
    """Return a rule that remembers how far it had got, in case the clock is wrong now, as after a flat battery."""
    # An interval goes on one period after this instant, which therefore has to be one of its times.
    last = min(run.created_at, at - _SECOND) if rule.every is None else at - rule.every
    reached = max(last, rule.set_back_from or now)
    return attrs.evolve(rule, set_back_from=reached if rule.has_function else None)


def _on_same_date(rule: ScheduleRule, nearest: datetime, at: datetime) -> datetime:
    """Return the local time of a rule on the date that `at` has had in the zone that the computer has left."""
    # After a flight across more than twelve hours, the nearest time would imply a zone that does not exist.
    hours = ((nearest.astimezone().utcoffset() or timedelta(0)) + (nearest - at)) / timedelta(hours=1)
    days = 1 if hours <= _WESTMOST_ZONE else -1 if hours >= _EASTMOST_ZONE else 0
    return _nearest_time(rule, nearest + timedelta(days=days))


def _nearest_time(rule: ScheduleRule, at: datetime) -> datetime:
    """Return the time of a cron rule that is nearest to one that was planned in another zone, which is not stored."""
    following = rule.next_after(at - _SECOND)
    # An earlier time counts only if it is nearer, and may be of the same day.
    earlier = latest_times(rule, rule.next_after(at - min(abs(following - at), timedelta(days=1))), at, 1)
    return earlier[0] if earlier else following
