"""Writes a time with its zone, as RFC 9557 does: ``2030-07-01T09:00:00.000000+02:00[Europe/Berlin]``.

A fixed offset is repeated as such a zone, ``[+02:00]``, so that the text differs from the times that applications keep
as strings. Two notes of our own may follow: ``[_name=CEST]`` for a fixed offset that has a name, and ``[_fold=1]``
where the offset does not show the `fold`.
"""

from contextlib import suppress
from contextvars import ContextVar
from datetime import UTC, datetime, timezone
from functools import cache
from typing import Any
from urllib.parse import quote, unquote
lazy import zoneinfo

from durable_queue._core.util.times import check_instant
from durable_queue._core.values.hooks import Refusal
from durable_queue._core.values.passage import reads_exactly

_FOLD, _NAME = "_fold=1", "_name="

writes_utc = ContextVar("durable_queue_writes_utc", default=False)
"""Whether only the instant counts, as in a key."""


def write_time(value: Any) -> str | Refusal:
    """Return the text of a datetime or a time, or why it has none."""
    has_zone = value.tzinfo is not None and value.tzinfo is not UTC
    if (has_zone or value.fold) and writes_utc.get():
        is_instant = isinstance(value, datetime) and value.utcoffset() is not None
        return _iso_text(value.astimezone(UTC) if is_instant else value)
    text = _iso_text(value)
    if isinstance(zone := _note_on(value.tzinfo) if has_zone else None, Refusal):
        return zone
    if zone is None and has_zone and isinstance(value, datetime) and value.utcoffset():
        zone = value.strftime("%:z")
    if zone is not None:
        text += f"[{zone}]"
    if value.fold and value.replace(fold=0).utcoffset() == value.utcoffset():
        text += f"[{_FOLD}]"
    return text


def _iso_text(value: Any) -> str:
    text: str = value.isoformat(timespec="microseconds") if isinstance(value, datetime) else value.isoformat()
    return text


def _note_on(zone: Any) -> str | Refusal | None:
    """Return what a time zone has beyond one offset."""
    # pytz has the name in `zone`.
    if name := getattr(zone, "key", None) or getattr(zone, "zone", None):
        return str(name)
    offset = None
    with suppress(Exception):  # the application's own tzinfo may need a date
        offset = zone.utcoffset(None)
    if offset is None:
        return Refusal(
            "has a time zone without a name, whose rules cannot be stored; "
            "convert it with .astimezone(zoneinfo.ZoneInfo(...)), or with .astimezone() to keep only its offset"
        )
    if type(zone) is timezone and zone.tzname(None) != timezone(offset).tzname(None):
        return _NAME + quote(zone.tzname(None))
    return None


def read_time(kind: Any, text: str) -> Any:
    """Undo `write_time`. If the rules of a zone have changed meanwhile, the time on the clock stays."""
    if not text.endswith("]"):
        value = kind.fromisoformat(text)
        is_kept = value.tzinfo is None or value.tzinfo is UTC or not isinstance(value, datetime)
        return value if is_kept or reads_exactly() else check_instant(value, "datetime")
    # The answer does not matter, because release 0.9.0 has stored no notes.
    reads_exactly()
    text, *notes = text.replace("]", "").split("[")
    value = kind.fromisoformat(text)
    offset = value.utcoffset()
    for note in notes:
        if note == _FOLD:
            value = value.replace(fold=1)
        elif note.startswith(_NAME):
            value = value.replace(tzinfo=timezone(offset, unquote(note.removeprefix(_NAME))))
        elif not note.startswith(("+", "-")):
            value = value.replace(tzinfo=_zone(note))
    is_second_reading = value.utcoffset() != offset and value.replace(fold=1).utcoffset() == offset
    return value.replace(fold=1) if is_second_reading else value


def _zone(name: str) -> Any:
    # For any other name, `ZoneInfo` would open a path or import a package that the stored text names.
    if name not in _zone_names():
        raise Refusal("has a time zone that this system does not know; install or update the package tzdata")
    return zoneinfo.ZoneInfo(name)


@cache
def _zone_names() -> set[str]:
    return zoneinfo.available_timezones()
