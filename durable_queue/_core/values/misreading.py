"""Compares the return annotation of a function with the annotation that reads its output.

An output is stored as JSON by the first annotation, and decoded by the second. The functions here find the values that
would come back as something else without any error.
"""

from collections.abc import Iterator
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from pathlib import PurePath
from typing import Any, NamedTuple, get_args
from uuid import UUID

from durable_queue._core.util.json_text import SCALARS
from durable_queue._core.util.tables import is_numpy_scalar
from durable_queue._core.values.annotations import (
    alternatives,
    class_of,
    field_types,
    has_fields,
    is_anything,
    is_literal,
    is_named_tuple,
    is_subclass,
    key_type,
    required_fields,
    type_name,
    value_type,
)
from durable_queue._core.values.collection_hooks import is_mapping
from durable_queue._core.values.pairs import is_record, member_pairs
from durable_queue._core.values.pydantic import without_arguments
from durable_queue._core.values.union_hooks import write_enum

_STORED_AS_TEXT = (bytes, date, time, Decimal, PurePath, UUID)


class _Place(NamedTuple):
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
    for kind, readers, is_converted, _ in _places(made, read):
        if (wrong := _misread_as(kind, readers, wants_text=is_converted)) is str:
            return f"this output's {type_name(kind)} would come back as a str; annotate it without str"
        if wrong is not None:
            name = type_name(kind)
            return f"this output's {name} would be misread as {type_name(wrong)}; annotate it as {name}, and convert it"
    return None


def changed_by_json(made: Any, read: Any) -> Any:
    """Return a type in the annotation `made` that arrives as JSON because `read` declares none for it; or None."""
    for kind, readers, _, is_key in _places(made, read):
        takes_json = any(map(is_anything, readers))
        if is_key:
            # The member of a plain enum does not equal its text.
            stays_equal = _classes_of(kind) == {str} and not (takes_json and _is_stored_as_text(kind))
            is_changed = (takes_json or readers == [str]) and not is_anything(kind) and not stays_equal
        else:
            is_bare = any(each in (dict, list) for each in readers) and kind not in readers
            is_changed = (takes_json or is_bare) and not _is_json(kind)
        if is_changed:
            return kind
    return None


def unrelated_classes(made: Any, read: Any) -> tuple[Any, Any] | None:
    """Return a class in `made`, and the unrelated class of the same sort that reads its values; or None."""
    for kind, readers, _, _ in _places(made, read):
        if not any(is_anything(each) or is_subclass(kind, without_arguments(each)) for each in readers):
            for is_sort in (has_fields, is_named_tuple, partial(is_subclass, bases=Enum)):
                if is_sort(kind) and (reader := next(filter(is_sort, readers), None)):
                    return kind, reader
    return None


def guessed_from_json(made: Any, read: Any) -> Any:
    """Return `bytes` or `timedelta` if `read` makes one from a text or a number that `made` has no type for."""
    found = (each for one in _places(made, read) if is_anything(one.kind) for each in one.readers)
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
    if is_subclass(tuple, kind) and not is_anything(kind):
        # An abstract type, such as `Sequence`, admits a tuple.
        return False
    return (
        any(is_subclass(each, kind) for each in (list, dict))
        or is_anything(kind)
        or class_of(kind) in SCALARS
        or is_numpy_scalar(kind)
    )


def _places(made: Any, read: Any) -> Iterator[_Place]:
    """Yield the places at which the two annotations differ; each only once, because a type may name itself."""
    left, seen = [(made, read, False, False)], []
    while left:
        made, read, is_converted, is_key = step = left.pop()
        if made == read or step in seen:
            continue
        seen.append(step)
        readers = alternatives(read)
        for kind in alternatives(made):
            yield _Place(kind, readers, is_converted, is_key)
            for reader in [] if kind in readers else readers:
                converts = (
                    is_converted or is_record(kind) or is_record(reader) or not is_subclass(kind, reader)
                )
                if is_mapping(kind) and (is_mapping(reader) or is_anything(reader)):
                    left.append((key_type(kind), key_type(reader), converts, True))
                left += [(one, other, converts, False) for one, other in reversed(_sure_pairs(kind, reader))]


def _sure_pairs(kind: Any, reader: Any) -> list[tuple[Any, Any]]:
    """Return the `member_pairs` that certainly meet. A dict may lack an optional field, or have a type for each key."""
    if not (is_mapping(kind) and is_record(reader)):
        return member_pairs(kind, reader)
    values, fields = value_type(kind), field_types(reader)
    is_one_type = len(alternatives(values)) == 1 and not is_anything(values)
    return [(values, fields[name]) for name in required_fields(reader) if is_one_type and name in fields]
