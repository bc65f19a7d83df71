"""Types of fields that people declare and then expect to work."""

from __future__ import annotations

import json
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Mapping
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, NamedTuple, NotRequired, Required, TypedDict, TypeVar
from uuid import UUID

import pytest
import typing_extensions

from tests.helpers.payload_samples import (
    FIVE,
    Level,
    Point,
    Rights,
    UserId,
    arrived,
    codec_of,
    refusal,
    refused,
    round_trip,
    task_with,
    undecodable,
)
from tests.helpers.platforms import IS_WINDOWS, needs_windows, not_on_windows


class Noted(TypedDict):
    sizes: list[Annotated[int, {"unit": "px"}]]


@pytest.mark.parametrize(
    ("kind", "value", "text"),
    [
        (dict[int, str], {-2: "b", 1: "a"}, '{"-2":"b","1":"a"}'),
        (Mapping[Level, int], {Level.HIGH: 1}, '{"3":1}'),
        (dict[Rights, int], {Rights.READ | Rights.WRITE: 1}, '{"3":1}'),
        (dict[timedelta, int], {timedelta(seconds=1): 1}, '{"1000000":1}'),
        (dict[float, int], {0.5: 1, 2.0: 1}, '{"0.5":1,"2.0":1}'),
        (dict[bool, int], {True: 1}, '{"true":1}'),
        (dict[int | None, int], {None: 2, 1: 1}, '{"null":2,"1":1}'),
        (dict[UUID | int, int], {FIVE: 1, 5: 1}, '{"00000000-0000-0000-0000-000000000005":1,"5":1}'),
        (dict[Literal[1, 2], int], {2: 1}, '{"2":1}'),
        (dict[UserId, int], {UserId(9): 1}, '{"9":1}'),
        (dict[tuple[int, str], int], {(1, "a"): 1}, r'{"[1,\"a\"]":1}'),
        (dict[Point, int], {Point(1): 1}, r'{"{\"x\":1,\"y\":0.0}":1}'),
        (dict[int, dict[int, str]], {1: {2: "a"}}, '{"1":{"2":"a"}}'),
        (defaultdict[int, int | None], defaultdict(None, {1: None}), '{"1":null}'),
        (dict[int, Noted], {1: {"sizes": [2]}}, '{"1":{"sizes":[2]}}'),
        (Counter[int], Counter([7, 7]), '{"7":2}'),
        (OrderedDict[int, int], OrderedDict({1: 1}), '{"1":1}'),
        (defaultdict[int, list], defaultdict(list, {1: [1]}), '{"1":[1]}'),
    ],
    ids=str,
)
def test_keys_of_every_type_come_back(kind, value, text):
    """S2.2: JSON has keys of text alone; a key of another type is stored as text and comes back as it was."""
    codec = codec_of(task_with(kind))
    stored = codec.encode(codec.task_class(value))

    assert stored == f'{{"field":{text}}}'
    again = codec.decode(stored).field
    assert again == value
    assert type(again) is type(value)
    assert {type(key) for key in again} == {type(key) for key in value}


@pytest.mark.parametrize(
    ("kind", "value", "message"),
    [
        (dict[int, int], {True: 1}, "$.field.true: is not a valid int (ValueError)"),
        (dict[int, int], {1.5: 1}, "$.field.*: is not a valid int (ValueError)"),
        (dict[int, int], {"1": 1}, "$.field.*: comes back as int instead of str"),
        (dict[str, int], {1: 1}, "$.field.*: must be a string, not an integer"),
        (dict[float, int], {float("nan"): 1, float("-nan"): 2}, "$.field: has several NaN"),
    ],
    ids=str,
)
def test_a_key_that_would_change_is_refused(kind, value, message):
    """S2.2: where the text of a key would be read as another one, nothing is stored."""
    assert refused(task_with(kind)(value)).startswith(message)


@pytest.mark.parametrize("kind", [int | str, Any], ids=str)
@pytest.mark.parametrize("value", [{1: 1}, {"1": 1}, {1: 1, "1": 2}], ids=str)
def test_keys_with_the_same_text_are_told_apart(kind, value):
    """S2.2."""
    assert arrived(dict[kind, int], value) == value


class Size(NamedTuple):
    width: int
    height: int = 100


class Frame(NamedTuple):
    size: Size
    more: tuple[Size, ...] = ()


class Box(TypedDict):
    size: Size
    weight: NotRequired[int]


@pytest.mark.parametrize(
    ("kind", "stored", "value"),
    [
        (Size, "[5]", Size(5, 100)),
        (Size | None, "[5]", Size(5, 100)),
        (Frame, "[[5]]", Frame(Size(5, 100))),
        (Frame, "[[5],[[6],[7,8]]]", Frame(Size(5, 100), (Size(6, 100), Size(7, 8)))),
        (dict[Size, Size], '{"[1]":[2]}', {Size(1, 100): Size(2, 100)}),
        (Box, '{"size":[5]}', {"size": Size(5, 100)}),
        (Point, '{"x":1}', Point(1, 0.0)),
    ],
    ids=str,
)
def test_what_has_grown_takes_its_defaults(kind, stored, value):
    """S1.11: a field with a default is new; payloads of the release before take the default, at any depth."""
    assert codec_of(task_with(kind)).decode(f'{{"field":{stored}}}').field == value


@pytest.mark.parametrize("stored", ["[]", "[1,2,3]"])
def test_a_named_tuple_of_another_length_is_refused(stored):
    """S1.11: a value without a default is needed, and one too many belongs to no field."""
    message = f"$.field: must be a list of 2 values, not of {len(json.loads(stored))}"

    assert undecodable(task_with(Size), f'{{"field":{stored}}}') == message


def subclass(base):
    return type(f"Derived{base.__name__.title()}", (base,), {})


class Span(timedelta):
    def __floordiv__(self, other):
        raise AssertionError  # what a class does with its operators is its own business


class Hidden(str):
    __slots__ = ()

    def __str__(self):
        return "***"


class Holiday(date, Enum):
    NEW_YEAR = 2030, 1, 1


@pytest.mark.parametrize(
    "value",
    [
        subclass(datetime)(2030, 1, 1, 12, 0, 0, 5, tzinfo=UTC),
        subclass(date)(2030, 1, 1),
        subclass(time)(12, 30),
        Span(days=1, microseconds=5),
        subclass(bytes)(b"x"),
        subclass(int)(5),
        subclass(float)(0.5),
        Hidden("secret"),
        Holiday.NEW_YEAR,
        subclass(Decimal)("1.50"),
        subclass(type(Path()))("a"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_value_of_a_derived_class_comes_back_as_what_the_field_says(value):
    """S2.2: a field of a class derived from a known one holds objects of that class for the handler too."""
    kind = type(value)
    again = round_trip(task_with(kind, more=list[kind | None])(value, [value, None]))

    assert (again.field, again.more) == (value, [value, None])
    assert (type(again.field), type(again.more[0])) == (kind, kind)


class Since(timedelta):
    """As pendulum's Interval: a duration that knows between what."""

    def __new__(cls, start, end):
        return super().__new__(cls, seconds=(end - start).total_seconds())


class Noon(datetime):
    """Made of a day alone, so that what is made of an instant is another one."""

    def __new__(cls, year, month, day, *_, **__):
        return super().__new__(cls, year, month, day, 12, tzinfo=UTC)


@pytest.mark.parametrize(
    ("kind", "stored", "value"),
    [
        (Since, "5000000", timedelta(seconds=5)),
        (Noon, '"2030-01-01T13:00:00+00:00"', datetime(2030, 1, 1, 13, tzinfo=UTC)),
    ],
)
def test_where_no_such_object_can_be_made_the_plain_value_comes_back(kind, stored, value):
    """S2.2: a class whose objects need more than the value gets the value, so that its tasks still run."""
    again = codec_of(task_with(kind)).decode(f'{{"field":{stored}}}').field

    assert again == value
    assert type(again) is type(value)


T = TypeVar("T")


class Parcel(TypedDict, total=False):
    to: Required[str]
    note: str


class Letter(typing_extensions.TypedDict):
    to: typing_extensions.ReadOnly[str]
    note: typing_extensions.ReadOnly[NotRequired[str]]


class Pair(TypedDict, Generic[T]):
    to: T
    note: NotRequired[list[T]]


@pytest.mark.parametrize("kind", [Parcel, Letter, Pair[str]])
def test_typed_dicts_whose_annotations_are_text_know_which_keys_they_need(kind):
    """S1.11: with ``from __future__ import annotations``, as here, the class itself does not know it."""
    for value in ({"to": "a"}, {"to": "a", "note": "b" if kind != Pair[str] else ["b"]}):
        assert round_trip(task_with(kind)(value)).field == value
    assert refused(task_with(kind)({})) == "$.field.to: is missing"


class Reading(NamedTuple, Generic[T]):
    value: T
    unit: str = "m"


def test_a_generic_named_tuple_comes_back():
    """S2.2: its types are those that the field fills in."""
    value = Reading(timedelta(seconds=5))

    assert round_trip(task_with(Reading[timedelta])(value)).field == value


# On POSIX this name is from a disk that was written with Latin-1. A name on Windows can have any lone surrogate.
NAME = "caf\udce9.txt"
QUOTED = "caf%ED%B3%A9.txt" if IS_WINDOWS else "caf%E9.txt"


@pytest.mark.parametrize(
    ("path", "text"),
    [
        (Path("/old", NAME), f"file://%5Cold%5C{QUOTED}" if IS_WINDOWS else f"file:///old/{QUOTED}"),
        (Path(NAME), f"file://{QUOTED}"),
        (Path("file:/100%25"), r"file:\\100%25" if IS_WINDOWS else "file:/100%25"),
        (Path("100%"), "100%"),
    ],
)
def test_a_path_holds_every_name_that_the_system_has(path, text):
    """S2.2: a name with bytes that are no UTF-8 is stored as the URI of the file."""
    codec = codec_of(task_with(Path, by=dict[Path, int]))
    stored = codec.encode(codec.task_class(path, {path: 1}))

    assert stored == f'{{"by":{{"{text}":1}},"field":"{text}"}}'
    assert codec.decode(stored) == codec.task_class(path, {path: 1})


@needs_windows
def test_a_name_from_posix_that_windows_cannot_have_is_refused():
    """S2.2: the two systems can share a queue in PostgreSQL."""
    assert refusal(codec_of(task_with(Path)).decode, '{"field":"file://caf%E9.txt"}').path == "$.field"


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (str, NAME),
        pytest.param(Path, Path("\ud800"), marks=not_on_windows("a file on Windows can have this name")),
    ],
)
def test_other_text_with_a_lone_surrogate_is_refused(kind, value):
    """S2.2: such text is no Unicode, and no file has the name."""
    assert refused(task_with(kind)(value)) == "$.field: a string with a lone surrogate cannot be stored"
