"""Describes values that have no declared type."""

from collections import defaultdict
from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from datetime import datetime
from decimal import Decimal
from functools import lru_cache
from pathlib import Path
from typing import Any, TypedDict, get_args

import cattrs

from durable_queue._core.util import json_text
from durable_queue._core.util.json_text import SCALARS, PlainString
from durable_queue._core.util.tables import is_numpy_scalar, plain_scalar
from durable_queue._core.values.annotations import union_of
from durable_queue._core.values.codec import encode_result

_SAMPLE = 20
"""How many members of a container `annotation_for` looks at."""

_DEPTH = 4
"""How many levels it looks at; a list that was refused may contain itself."""


def first_non_json(value: object) -> type | None:
    """Return the class of a part of a stored value that JSON has changed; None if the value is JSON already."""
    left = [value]
    while left:
        part: Any = left.pop()
        if type(part) in (list, dict):
            members = part.values() if type(part) is dict else part
            if not SCALARS.issuperset(map(type, members)):
                left += members
        elif not (type(part) in SCALARS or isinstance(part, PlainString) or is_numpy_scalar(type(part))):
            return _declarable(type(part))
    return None


def annotation_for(
    value: Any, type_of: Mapping[type, Callable[[Any], Any]] | None = None, depth: int = 0
) -> Any:
    """Return an annotation that would keep a value, as a suggestion for a message.

    Args:
        value: the value.
        type_of: for some classes, a function that returns the annotation of an instance.
        depth: how many containers are around the value.
    """
    if type_of and type(value) in type_of:
        return type_of[type(value)](value)
    if type(value) is defaultdict:
        # A bare `defaultdict` cannot be read back, because its factory comes from the type of its values.
        arguments = get_args(annotation_for(dict(value), type_of, depth))
        return defaultdict[arguments or (str, Any)]  # type: ignore[misc]  # built at run time
    if type(value) not in (list, tuple, dict) or not value or depth == _DEPTH:
        return _declarable(type(plain_scalar(value)))
    members = [
        annotation_for(each, type_of, depth + 1)
        for each in list(value.values() if type(value) is dict else value)[:_SAMPLE]
    ]
    if type(value) is dict and str in members and datetime in members and set(map(type, value)) == {str}:
        # A row of a table. Under `str | datetime` the datetime would be refused, because it comes back as text.
        return _row_type(tuple(zip(value, members, strict=False)))
    kinds: Any = union_of(members)
    if type(value) is tuple:
        return tuple[*members] if len(value) < _SAMPLE else tuple[kinds, ...]  # type: ignore[valid-type]
    return dict[str, kinds] if type(value) is dict else list[kinds]


def _declarable(kind: type) -> type:
    return next((base for base in (Path, datetime) if issubclass(kind, base)), kind)


@lru_cache(64)
def _row_type(fields: tuple[tuple[str, Any], ...]) -> Any:
    make: Any = TypedDict
    kind = make("YourTypedDict", dict(fields))
    # Python then shows it without the name of this module.
    kind.__module__ = "builtins"
    return kind


def comparable_json(converter: cattrs.Converter, value: Any) -> Any:
    """Return a JSON value that is the same for equal values, whatever the order of their dicts and sets.

    Raises:
        PayloadError: the value cannot be stored.
    """

    def text_of(part: object) -> str:
        return json_text.encode(comparable_json(converter, part), sort_keys=True)

    if isinstance(value, Mapping):
        return {str(text_of(key)): comparable_json(converter, member) for key, member in value.items()}
    if isinstance(value, AbstractSet):
        return sorted(map(str, map(text_of, value)))
    if isinstance(value, list | tuple):
        return [comparable_json(converter, member) for member in value]
    if isinstance(value, Decimal):
        value = value.normalize()
    data = json_text.decode(encode_result(converter, value) or "null")
    return int(data) if type(data) is float and data.is_integer() else data
