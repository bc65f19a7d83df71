"""What all hooks have in common: their errors, their measures, and their two rules.

A write hook writes only the very class that is declared. It passes any other value on, which then gets a tag.
A read hook checks the type of its JSON, because cattrs would coerce: ``int("7")``, ``bool(1)`` (S1.11). It accepts a
value that a tag has built if that value is of the declared type.
"""

import math
from collections.abc import Callable, Collection
from functools import partial
from typing import Any, get_args

import cattrs

from durable_queue._core.errors import PayloadError
from durable_queue._core.util import json_text
from durable_queue._core.util.tables import FOR_MISSING
from durable_queue._core.values.annotations import type_name
from durable_queue._core.values.fitting import fits, wrong_class, wrong_type
from durable_queue._core.values.passage import Dropping, dropping

type Read = Callable[[Any, Any], Any]
type Write = Callable[[Any], Any]

IS_STORED = "is stored, but"
"""Begins the reason for refusing an argument or a field that would be dropped."""

JSON_NAMES: dict[type, str] = {
    str: "a string",
    int: "an integer",
    float: "a number",
    bool: "a boolean",
    type(None): "null",
    list: "a list",
    dict: "an object",
}


class Refusal(ValueError):  # noqa: N818  # never leaves the package; PayloadError does
    """A value that a hook refuses; the text is safe to show, because it contains no value.

    A write hook returns it in place of its JSON, because cattrs would not say where the error was raised.
    """


class Inside(Exception):  # noqa: N818  # a wrapper that locates another error
    """Wraps the error of a collection element with its key and declared type. An ellipsis adds no key."""

    def __init__(self, step: object, expected: Any, error: Exception) -> None:
        super().__init__()
        self.step = step
        self.expected = expected
        self.error = error


def mismatch(expected: str, value: object) -> Refusal:
    """Return the error for a JSON value of the wrong type."""
    kind = type(value)
    if isinstance(value, float) and math.isnan(value):
        # This is how a table gives an empty cell, also in a column of texts.
        return Refusal(f"must be {expected}, not NaN; {FOR_MISSING}")
    if isinstance(value, float) and value.is_integer() and JSON_NAMES[int] in expected:
        # One empty cell makes floats of a whole column of integers.
        return Refusal(
            f"must be {expected}, not a number with a point; declare float, or convert it with int()"
        )
    return Refusal(f"must be {expected}, not {JSON_NAMES.get(kind, kind.__qualname__)}")


def is_built(value: object, kind: Any) -> bool:
    """Whether a value is no JSON any more, and is of a declared type."""
    return type(value) not in JSON_NAMES and fits(value, kind)


def as_built(value: Any, kind: Any, expected: str) -> Any:
    """Return a value that is not the JSON which a read hook has expected; raise unless it `is_built`."""
    if is_built(value, kind):
        return value
    if type(value) in JSON_NAMES or isinstance(value, float):
        raise mismatch(expected, value)
    reason, path = wrong_type(value, kind) or (wrong_class(value, kind), "$")
    raise PayloadError(reason, path)


def write_exactly(kind: type, write: Write, value: Any) -> Any:
    """Write a value of this very class, and pass any other on."""
    return write(value) if type(value) is kind else value


class Writer(partial[Any]):
    """A write hook that can measure a value first, so that a huge one is refused before it is copied.

    Attributes:
        measure: returns a lower bound of the bytes of JSON that the hook makes of a value, or raises PayloadError as
            soon as they pass the limit. Strings are not copied, and are left to `json_text.check`.
    """

    measure: Callable[[Any], int]

    @classmethod
    def of(cls, write: Write, measure: Callable[[Any], int]) -> Writer:
        writer = cls(write)
        writer.measure = measure
        return writer


def size_with(hook: Write, value: Any) -> int:
    """Measure a value for a hook; 0 for a hook of the application, which may store a huge value as a short name."""
    return hook.measure(value) if type(hook) is Writer else 0


def size_of_all(hook: Write, values: Collection[Any]) -> int:
    """Measure the members of a list or an object."""
    size = json_text.check_size(json_text.ITEM_SIZE * len(values))
    if type(hook) is Writer:
        # A measure includes the first byte of its value, which has just been counted.
        size -= len(values)
        for value in values:
            size = json_text.check_size(size + (hook.measure(value) or 1))
    return size


def chosen_writer(choose: Callable[[Any], Write]) -> Writer:
    """Return a hook that writes each value with the hook that `choose` returns for it."""
    return Writer.of(lambda value: choose(value)(value), lambda value: size_with(choose(value), value))


def check_dropped(
    converter: cattrs.Converter,
    kind: Any,
    stored: Collection[str],
    fields: Collection[str],
    derived: Collection[str] = (),
) -> None:
    """Refuse a JSON object with the keys `stored` if its type does not declare them all, as far as `dropping` says.

    `fields` are the names that the type reads, and `derived` those that it computes itself.
    """
    when = dropping.get()
    unknown = next((name for name in stored if name not in fields and name not in derived), None)
    if unknown is None or when is Dropping.ALWAYS:
        return
    may_drop = when is Dropping.UNLESS_RENAMED or _may_get_extra_keys(converter, kind)
    if not (may_drop and all(name in stored for name in fields)):
        raise Inside(unknown, Any, Refusal(f"{IS_STORED} {type_name(kind)} has no such field"))


def _may_get_extra_keys(converter: Any, kind: Any) -> bool:
    """Whether the application has a hook that may add keys to a type on purpose, such as the tag of a union."""
    is_tagged = any(kind in get_args(union) for union in converter.union_readers)
    return is_tagged or type(converter.get_unstructure_hook(kind)) is not Writer
