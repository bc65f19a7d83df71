"""Compares the return annotation of a function with the annotation that reads its output.

An output is stored as JSON by the first annotation, and decoded by the second. The functions here find the values that
would come back as something else without any error.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any, NamedTuple, get_args
from uuid import UUID

from durable_queue._util.json_text import SCALARS
from durable_queue.serialization._annotations import (
    alternatives,
    class_of,
    element_types,
    field_types,
    fixed_types,
    has_fields,
    is_anything,
    is_literal,
    is_named_tuple,
    is_subclass,
    is_typed_dict,
    key_type,
    type_name,
    value_type,
)
from durable_queue.serialization._collection_hooks import is_array, is_mapping
from durable_queue.serialization._union_hooks import write_enum

_STORED_AS_TEXT = (bytes, date, time, Decimal, PurePath, UUID)

DEPTH = 8
"""How far containers and fields are followed, because a type may name itself."""


class _Meeting(NamedTuple):
    """One place in an output.

    Attributes:
        kind: a type that the function may return there.
        readers: the types that the reader admits there.
        is_converted: whether the reader declares another container or class around this place than the function does.
        is_key: whether the place is the key of a mapping.
    """

    kind: Any
    readers: list[Any]
    is_converted: bool
    is_key: bool


def misreading(made: Any, read: Any) -> str | None:
    """Return why the annotation `read` must not take an output of the annotation `made`; None if it may."""
    for kind, readers, is_converted, _ in _meetings(made, read):
        if (wrong := _misread_as(kind, readers, wants_text=is_converted)) is str:
            return f"this output's {type_name(kind)} would come back as a str; annotate it without str"
        if wrong is not None:
            name = type_name(kind)
            return f"this output's {name} would be misread as {type_name(wrong)}; annotate it as {name}, and convert it"
    return None


def changed_by_json(made: Any, read: Any) -> Any:
    """Return a type in the annotation `made` that arrives as JSON because `read` declares none for it; or None."""
    for kind, readers, _, is_key in _meetings(made, read):
        takes_json = any(map(is_anything, readers))
        if is_key:
            is_changed = (
                (takes_json or readers == [str]) and not is_anything(kind) and _classes_of(kind) != {str}
            )
        else:
            is_bare = any(each in (dict, list) for each in readers) and kind not in readers
            is_changed = (takes_json or is_bare) and not _is_json(kind)
        if is_changed:
            return kind
    return None


def guessed_from_json(made: Any, read: Any) -> Any:
    """Return `bytes` or `timedelta` if `read` makes one from a text or a number that `made` has no type for."""
    found = (each for one in _meetings(made, read) if is_anything(one.kind) for each in one.readers)
    return next((each for each in found if each in (bytes, timedelta)), None)


def _misread_as(kind: Any, readers: list[Any], *, wants_text: bool) -> Any:
    """Return the type among the readers that would take a value of this type for one of its own."""
    classes = _classes_of(kind)
    if is_subclass(kind, timedelta):
        return next((each for each in readers if each in (int, float)), None)
    if _is_stored_as_text(kind) and str in readers:
        # A reader that converts a container may well want the text of a path. Nobody wants base64.
        return None if wants_text and not is_subclass(kind, bytes) else str
    if any(is_anything(each) or each == kind or is_subclass(kind, each) for each in readers):
        return None
    if is_subclass(kind, bytes):
        return next((each for each in readers if is_subclass(each, (PurePath, Decimal))), None)
    if classes & {int, float} and not {int, float}.intersection(map(class_of, readers)):
        return next((each for each in readers if is_subclass(each, timedelta)), None)
    if (str in classes or _is_stored_as_text(kind)) and str not in readers:
        return next((each for each in readers if is_subclass(each, bytes)), None)
    return None


def _classes_of(kind: Any) -> set[type]:
    """Return the classes of the JSON scalars that stand for the values of a literal, an enum or a scalar type."""
    if is_literal(kind) or is_subclass(kind, Enum):
        return {type(write_enum(each)) for each in get_args(kind) or kind}
    return {each for each in (str, int, float) if is_subclass(kind, each)}


def _is_stored_as_text(kind: Any) -> bool:
    if is_subclass(kind, Enum):
        return not issubclass(kind, str) and str in _classes_of(kind)
    return is_subclass(kind, _STORED_AS_TEXT)


def _is_json(kind: Any) -> bool:
    """Whether JSON keeps the class of a value of this type, whatever it does to the members."""
    if is_literal(kind):
        return SCALARS.issuperset(map(type, get_args(kind)))
    return (
        any(is_subclass(each, kind) for each in (list, dict))
        or is_anything(kind)
        or class_of(kind) in SCALARS
    )


def _meetings(
    made: Any, read: Any, depth: int = DEPTH, *, is_converted: bool = False, is_key: bool = False
) -> Iterator[_Meeting]:
    if made == read or not depth:
        return
    readers = alternatives(read)
    for kind in alternatives(made):
        yield _Meeting(kind, readers, is_converted, is_key)
        for reader in [] if kind in readers else readers:
            converts = is_converted or is_record(kind) or not is_subclass(kind, reader)
            if is_mapping(kind) and (is_mapping(reader) or is_anything(reader)):
                yield from _meetings(
                    key_type(kind), key_type(reader), depth - 1, is_converted=converts, is_key=True
                )
            for inner, inner_reader in member_pairs(kind, reader):
                yield from _meetings(inner, inner_reader, depth - 1, is_converted=converts)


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
    if is_mapping(kind) and takes_values:
        return [(value_type(kind), value_type(reader))]
    if _is_stored_as_array(kind) and (_is_stored_as_array(reader) or is_anything(reader)):
        length = len(fixed_types(kind) or fixed_types(reader)) or 1
        return list(zip(element_types(kind, length), element_types(reader, length), strict=False))
    return []


def _is_stored_as_array(kind: Any) -> bool:
    return is_array(kind) or is_named_tuple(kind)
