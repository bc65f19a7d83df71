"""Gives a payload or a result the form that releases up to 0.9.0 have stored for the same values.

They had no tags, kept each datetime in UTC, and converted an output to the type of its reader. Their tasks still get
their outputs in that way. Their cache entries and runs are named after that form, so it is needed to find them.
"""

import re
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from durable_queue._core.errors import PayloadError
from durable_queue._core.model.facts import (
    AS_IS,
    CLASS,
    CONVERTED,
    EXACT,
    MADE_BY,
    MAKERS,
    Facts,
    decoded,
    facts_at,
    facts_text,
    has_fact,
    members_of,
    without_facts,
)
from durable_queue._core.util import json_text
from durable_queue._core.util.json_text import JsonText
from durable_queue._core.util.tags import Tag

_OFFSET = r"[+-]\d\d:\d\d(?::\d\d(?:\.\d{6})?)?"
_TIME = (
    rf'(?<![^"])(\d{{4}}-\d\d-\d\dT)?(\d\d:\d\d:\d\d(?:\.\d{{6}})?(?:{_OFFSET})?)'
    r'(?:\[[^]["\\]+\])+(?=\\*"|\Z)'
)
"""A whole string that has the stored form of a time or a datetime with a zone or a `fold`."""


def earlier_form(text: str | None, facts: str | None) -> tuple[JsonText | None, str | None]:
    """Return a stored text and the text of its facts in that form; PayloadError if they are damaged."""
    if text is None or (facts is None and not json_text.has_tags(text)):
        return None if text is None else JsonText(text), None
    data, tree = decoded(text, facts)
    if has_fact(tree, EXACT):
        plain = json_text.unlimited_text(json_text.without_tags(data))
        text = in_utc(plain)
    try:
        return JsonText(text), facts_text(_earlier_facts(data, without_facts(tree, EXACT, AS_IS, CONVERTED)))
    except RecursionError:
        raise PayloadError("nested too deeply to decode here") from None


def _earlier_facts(data: Any, facts: Facts) -> Facts:
    """Return the facts with ``makers`` for ``madeBy``, and with a ``class`` for each tag of an object."""
    found = {key: node for key, node in facts.items() if key != MADE_BY}
    if makers := facts.get(MADE_BY):
        found[MAKERS] = makers
    if type(data) is Tag and data.is_object:
        found[CLASS] = [data.name]
    for step, member in members_of(data):
        if node := _earlier_facts(member, facts_at(facts, step)):
            found[f".{step}"] = node
        else:
            found.pop(f".{step}", None)
    return found


def in_utc(text: str) -> str:
    """Return a text in which each time has lost its zone, and each datetime that had one is in UTC."""

    def convert(found: re.Match[str]) -> str:
        day, time = found.groups()
        if day:
            with suppress(OverflowError, ValueError):
                if (instant := datetime.fromisoformat(day + time)).tzinfo is not None:
                    return instant.astimezone(UTC).isoformat(timespec="microseconds")
        return (day or "") + time

    return re.sub(_TIME, convert, text)
