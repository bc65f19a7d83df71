"""Matches the members of a stored type with the members of another type that reads it."""

from typing import Any

from durable_queue._core.values.annotations import (
    element_types,
    field_types,
    fixed_types,
    has_fields,
    is_anything,
    is_named_tuple,
    is_typed_dict,
    value_type,
)
from durable_queue._core.values.collection_hooks import is_array, is_mapping


def is_record(kind: Any) -> bool:
    """Whether a type is stored as an object with declared keys."""
    return has_fields(kind) or is_typed_dict(kind)


def member_pairs(kind: Any, reader: Any) -> list[tuple[Any, Any]]:
    """Return, for the elements, values or fields of a stored type, their types and the types that read them."""
    takes_values = is_mapping(reader) or is_anything(reader)
    if is_record(kind) and is_record(reader):
        fields = field_types(reader)
        return [(hint, fields[name]) for name, hint in field_types(kind).items() if name in fields]
    if is_typed_dict(kind) and takes_values:
        return [(hint, value_type(reader)) for hint in field_types(kind).values()]
    if is_mapping(kind) and is_record(reader):
        return [(value_type(kind), hint) for hint in field_types(reader).values()]
    if is_mapping(kind) and takes_values:
        return [(value_type(kind), value_type(reader))]
    if _is_stored_as_array(kind) and (_is_stored_as_array(reader) or is_anything(reader)):
        length = len(fixed_types(kind) or fixed_types(reader)) or 1
        return list(zip(element_types(kind, length), element_types(reader, length), strict=False))
    return []


def _is_stored_as_array(kind: Any) -> bool:
    return is_array(kind) or is_named_tuple(kind)
