"""The stored form of arguments, or of a result, with places for the outputs of other tasks.

A template is a JSON object whose key ``$outputs`` lists each place: the id of a task, then the path to where its result
goes. The default of `output_or`, or null, stands there meanwhile. The data itself has no marks, so none of it can be
mistaken for an output; and no parameter can have the name of the key.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from durable_queue._util import envelope, json_text
from durable_queue._util.json_text import JsonText
from durable_queue.errors import PayloadError

RESULT = "value"
"""The one other key in the template of a result."""

_OUTPUTS = "$outputs"
_BEGINNING = '{"$outputs":[["'
"""Canonical JSON has sorted keys, and no name of a parameter comes before this one."""


def template_of(data: dict[str, Any], places: Sequence[Sequence[str | int]]) -> JsonText:
    """Return the template of some data; each place is an id followed by a path."""
    json_text.check(data)
    return json_text.encode({_OUTPUTS: places, **data}, checked=True)


def is_template(text: str) -> bool:
    """Whether a payload or a result has places for outputs."""
    return text.startswith(_BEGINNING) or (text.endswith("]]}") and text.startswith(envelope.BEGINNING))


def readable_part(text: str) -> dict[str, Any]:
    """Return what stays readable of a payload that is encrypted, so that `is_template` and `output_ids` work."""
    ids = output_ids(text)
    return {_OUTPUTS: [[task_id] for task_id in sorted(ids)]} if ids else {}


def output_ids(text: str) -> set[str]:
    """Return the ids of the tasks whose outputs a text has places for; none if it is not a valid template."""
    if is_template(text):
        with suppress(PayloadError, LookupError, TypeError):
            return {place[0] for place in json_text.decode(text)[_OUTPUTS]}
    return set()


def renamed(template: str, id_of: Mapping[str, str]) -> JsonText:
    """Return a template with other ids."""
    data = json_text.decode(template)
    for place in data[_OUTPUTS]:
        place[0] = id_of[place[0]]
    return json_text.encode(data, checked=True)


def filled(template: str, results: Mapping[str, str | None]) -> dict[str, Any]:
    """Return the data of a template with results in their places; the place of any other task keeps its default.

    Raises:
        PayloadError: the template or a result is damaged.
    """
    data: dict[str, Any] = json_text.decode(template)
    try:
        for task_id, *path, last in data.pop(_OUTPUTS):
            if task_id in results:
                holder = data
                for step in path:
                    holder = holder[step]
                text = results[task_id]
                holder[last] = None if text is None else json_text.decode(text)
    except PayloadError:
        raise
    except (AttributeError, LookupError, TypeError, ValueError):
        raise PayloadError("the stored places of the outputs are damaged") from None
    return data
