"""The classes that count in a value of `cache_by` (S29.21).

``Order(7)`` and ``Refund(7)`` have the same data, and are two calls. But renaming a class should repeat no call. So a
class counts by its name, unless a parameter declares it, as for the tags of a stored value.
"""

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from enum import Enum
from typing import Any, get_args

from durable_queue._core.errors import PayloadError
from durable_queue._core.values.annotations import (
    alternatives,
    cached,
    compared_fields,
    field_types,
    has_fields,
    is_named_tuple,
    is_record,
    is_subclass,
    origin_of,
)
from durable_queue._core.values.fitting import cached_field_types
from durable_queue._core.values.functions import FunctionCodec
from durable_queue._core.values.pydantic import field_value, is_model, without_arguments


def classes_in(value: object) -> set[type]:
    """Return the classes of those parts of a value that are not equal to their data: records and plain enums."""
    if isinstance(value, str | int | float):
        return set()
    if isinstance(value, Enum):
        return {type(value)}
    if has_fields(type(value)):
        # The other fields may refer back to the value.
        names = cached_field_types(type(value)) if is_model(type(value)) else compared_fields(type(value))
        return {without_arguments(type(value)), *classes_in([field_value(value, name) for name in names])}
    if isinstance(value, Mapping):
        value = [*value, *value.values()]
    return set().union(*map(classes_in, value)) if isinstance(value, list | tuple | AbstractSet) else set()


def declared_classes(codec: FunctionCodec, parameters: Iterable[str]) -> set[type]:
    """Return the classes that the annotations of some parameters name, at any depth."""
    classes: set[type] = set()
    for name in parameters:
        # A parameter with a default may have any type.
        with suppress(PayloadError):
            classes |= _declared_by(codec.type_of(name))
    return classes


@cached
def _declared_by(annotation: Any) -> set[type]:
    classes, seen, left = set(), [], [annotation]
    while left:
        if (hint := left.pop()) in seen:
            continue
        seen.append(hint)
        kinds = alternatives(hint)
        # The members of two enums may have one value. The records of a union always differ in their data.
        has_enums = sum(is_subclass(kind, Enum) for kind in kinds) > 1
        for kind in kinds:
            left += [type(each) if isinstance(each, Enum) else each for each in get_args(kind)]
            if is_record(kind) or is_named_tuple(kind):
                left += field_types(kind).values()
            if has_fields(kind) or (is_subclass(kind, Enum) and not has_enums):
                classes.add(without_arguments(origin_of(kind)))
    return classes
