"""Tells whether it matters that a datetime comes back in UTC."""

from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime

type OnLostZone = Callable[[], object] | None
"""Called for each such datetime that is written. Only the caller knows which function to name in a warning."""


def differs_in_utc(value: datetime) -> bool:
    """Whether a datetime has a zone such as Europe/Berlin, or an offset that gives it another date than in UTC."""
    zone = value.tzinfo
    if zone is None or zone is UTC:
        return False
    # The application's own tzinfo may raise, and that must not refuse the value.
    with suppress(Exception):
        if value.utcoffset() is None or value.tzname() == "UTC":
            return False
        # Only a fixed offset is known without a date.
        return value.astimezone(UTC).date() != value.date() or zone.utcoffset(None) is None
    return False
