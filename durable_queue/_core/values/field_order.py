"""Gives the JSON objects of an output the order of the fields that they were written from.

The fields of a class are stored sorted, because the stored text names cache entries and runs. A reader that takes such
an object as a dict expects the order of the class, as `dataclasses.asdict` gives it.
"""

from collections.abc import Iterator
from typing import Any, get_args

from durable_queue._core.values.annotations import (
    alternatives,
    cached,
    element_types,
    field_types,
    has_fields,
    is_anything,
    is_named_tuple,
    is_typed_dict,
    required_fields,
    value_type,
)
from durable_queue._core.values.collection_hooks import is_array, is_mapping
from durable_queue._core.values.pairs import is_record
from durable_queue._core.values.pydantic import is_root_model
from durable_queue._core.values.round_trip import cached_alternatives, cached_field_types

_MOST_TYPES = 1000
"""How many types of one annotation are looked at. A generic type may name ever new forms of itself."""


def in_field_order(data: Any, returns: Any) -> Any:
    """Return the JSON of a result with this annotation, with the keys of each class in the order of its fields."""
    if type(data) not in (dict, list) or not _has_class(returns):
        return data
    kinds = cached_alternatives(returns)
    if type(data) is dict:
        fitting = [kind for kind in kinds if _has_keys_of(data, kind)]
        if fitting:
            # Of a class and its base, only the class has all the keys.
            return _record(data, max(fitting, key=lambda kind: len(data.keys() & cached_field_types(kind))))
        for kind in filter(is_mapping, kinds):
            return {key: in_field_order(member, value_type(kind)) for key, member in data.items()}
    for kind in kinds:
        if is_root_model(kind):
            return in_field_order(data, cached_field_types(kind)["root"])
        is_list = type(data) is list and (is_array(kind) or is_named_tuple(kind))
        if is_list and len(hints := element_types(kind, len(data))) == len(data):
            return list(map(in_field_order, data, hints))
    return data


def _has_keys_of(data: dict[str, Any], kind: Any) -> bool:
    """Whether an object may have been written from a class or a typed dict."""
    if not is_record(kind) or is_root_model(kind):
        return False
    if is_typed_dict(kind):
        return data.keys() <= cached_field_types(kind).keys()
    # Keys that are not sorted come from a dict, or from a hook of the application, and keep their order.
    stored = [key for key in data if key in cached_field_types(kind)]
    return stored == sorted(stored) and set(_required_fields(kind)).issubset(stored)


def _record(data: dict[str, Any], kind: Any) -> dict[str, Any]:
    hints = cached_field_types(kind)
    keys = data if is_typed_dict(kind) else [*filter(data.__contains__, hints), *data]
    return {key: in_field_order(data[key], hints.get(key, Any)) for key in dict.fromkeys(keys)}


def _types_in(annotation: Any, *, in_classes: bool = True) -> Iterator[Any]:
    """Yield the types at every depth of an annotation; `in_classes`, also those of fields."""
    left = [annotation]
    seen: list[Any] = []
    while left and len(seen) < _MOST_TYPES:
        for kind in alternatives(left.pop()):
            if kind not in seen:
                seen.append(kind)
                yield kind
                if is_record(kind) or is_named_tuple(kind):
                    left += field_types(kind).values() if in_classes else ()
                elif is_array(kind) or is_mapping(kind):
                    left += get_args(kind) or [Any]


def takes_dict(annotation: Any, *, in_classes: bool = True) -> bool:
    """Whether a value that is read with an annotation may have a dict in it."""
    kinds = _types_in(annotation, in_classes=in_classes)
    return any(is_anything(kind) or is_mapping(kind) or is_typed_dict(kind) for kind in kinds)


_has_class = cached(lambda annotation: any(map(has_fields, _types_in(annotation))))
_required_fields = cached(required_fields)
