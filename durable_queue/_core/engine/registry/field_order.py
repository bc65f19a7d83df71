"""Gives the JSON objects of a result the order of the fields that they were written from.

Fields are stored sorted by their names. Whoever converts such an object to a dict expects the order of its class, as
`dataclasses.asdict` gives it. That is `as_type`, and a task that release 0.9.0 has stored.
"""

from contextlib import suppress
from typing import Any

from durable_queue._core.errors import PayloadError
from durable_queue._core.model.facts import decoded
from durable_queue._core.model.templates import Results
from durable_queue._core.util import json_text
from durable_queue._core.values.annotations import field_types, has_fields, is_anything
from durable_queue._core.values.pydantic import field_value, is_root_model
from durable_queue._core.values.values import ReturnsOf, ValueCodecs


def in_field_order(results: Results, codecs: ValueCodecs, returns_of: ReturnsOf) -> Results:
    """Return results with their objects in that order. One that its function cannot read stays as it is."""
    found = dict(results)
    for task_id, (text, facts, maker) in results.items():
        with suppress(PayloadError):
            if text and "{" in text and not is_anything(returns := returns_of(maker)):
                data, tree = decoded(text, facts)
                value = codecs.read(data, returns, tree, returns_of)
                found[task_id] = json_text.unlimited_text(_ordered(data, value)), facts, maker
    return found


def _ordered(data: Any, value: Any) -> Any:
    if is_root_model(type(value)):
        return _ordered(data, value.root)
    if type(data) is list and isinstance(value, list | tuple) and len(value) == len(data):
        return list(map(_ordered, data, value))
    if type(data) is dict and isinstance(value, dict) and len(value) == len(data):
        return dict(zip(data, map(_ordered, data.values(), value.values()), strict=True))
    if type(data) is dict and has_fields(type(value)):
        names = [name for name in field_types(type(value)) if name in data]
        # Keys that are not sorted come from a hook of the application, and keep their order.
        if [key for key in data if key in names] == sorted(names):
            fields = {name: _ordered(data[name], field_value(value, name)) for name in names}
            return fields | {key: member for key, member in data.items() if key not in fields}
    return data
