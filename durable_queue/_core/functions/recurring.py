"""`Recurring`: a schedule as a program declares it."""

from collections.abc import Callable, Iterable
from datetime import datetime, timedelta
from typing import Any

import attrs

from durable_queue._core.functions.calls import Call
from durable_queue._core.model.retry import RetryPolicy
from durable_queue._core.model.schedules import ScheduleRule
from durable_queue._core.util.checks import check_kind, check_name, check_optional_delay
from durable_queue._core.util.times import EPOCH, Duration, check_span
lazy from durable_queue._core.values.codec import Task


def _expires_in(value: Duration | None) -> timedelta | None:
    return check_optional_delay(value, "expires_in")


def _try_for(value: Duration | None) -> timedelta | None:
    return None if value is None else check_span(value, "try_for")


@attrs.frozen
class Recurring:
    """One schedule in a queue's ``schedules=``, such as ``Recurring("backup", back_up.bind(), cron="0 2 * * *")``.

    It takes the arguments of `DurableQueue.schedule`.

    Raises:
        ImportError: `cron` needs a package that is not installed. The message says how to install it.
        TypeError: an argument has the wrong type.
        ValueError: an argument has an impossible value, or not exactly one of `every` and `cron` is given.
    """

    name: str
    task: Task | Call[Any] | Callable[[datetime], Task | Call[Any]] = attrs.field(repr=False)
    every: Duration | None = attrs.field(default=None, kw_only=True)
    cron: str | None = attrs.field(default=None, kw_only=True)
    timezone: str | None = attrs.field(default=None, kw_only=True)
    retry_policy: RetryPolicy | None = attrs.field(default=None, kw_only=True)
    priority: int = attrs.field(default=0, kw_only=True)
    expires_in: timedelta | None = attrs.field(default=None, kw_only=True, converter=_expires_in)
    try_for: timedelta | None = attrs.field(default=None, kw_only=True, converter=_try_for)

    def __attrs_post_init__(self) -> None:
        check_name(self.name, "name")
        check_kind(self.cron, str, "cron", "a string")
        check_kind(self.timezone, str, "timezone", "the name of a time zone")
        if self.timezone is not None and self.cron is None:
            raise ValueError("timezone= says how cron= is read; every= needs none")
        # A stored schedule keeps its time, so nothing else would read the cron expression before the next run.
        rule_of(self, default_zone="UTC").next_after(EPOCH)


def rule_of(schedule: Recurring, *, default_zone: str) -> ScheduleRule:
    """Return the name and the times of a schedule."""
    zone = "UTC" if schedule.cron is None else schedule.timezone or default_zone
    return ScheduleRule(name=schedule.name, every=schedule.every, cron=schedule.cron, timezone=zone)


def checked_schedules(given: Iterable[Recurring]) -> tuple[Recurring, ...]:
    """Return the option `schedules` of a queue as a tuple.

    Raises:
        TypeError: it is not a list of `Recurring`.
        ValueError: it has a name twice.
    """
    listed = tuple(given) if isinstance(given, Iterable) else None
    if listed is None or not all(isinstance(one, Recurring) for one in listed):
        raise TypeError('schedules must be a list such as [Recurring("name", function.bind(), every=60)]')
    names: set[str] = set()
    for one in listed:
        if one.name in names:
            raise ValueError(f"schedules has the name {one.name!r} twice; give each schedule its own")
        names.add(one.name)
    return listed
