"""What the codec accepts, field by field: it comes back equal and of the same type, or it is refused."""

from __future__ import annotations

import dataclasses
import pathlib
import subprocess
import sys
from collections import Counter, defaultdict, deque
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Any, Literal, TypedDict
from uuid import UUID

import attrs
import pytest

from durable_queue._core.util.json_text import JsonText
from durable_queue.serialization import PayloadCodec, make_converter
from tests.helpers.payload_samples import (
    EVERYTHING_TEXT,
    FIVE,
    NAIVE,
    NOON,
    Circle,
    Color,
    Everything,
    Level,
    Money,
    Node,
    Place,
    Point,
    Point3,
    codec_of,
    refused,
    round_trip,
    undecodable,
)
from tests.helpers.platforms import IS_WINDOWS


def test_every_kind_of_field_has_one_form():
    """S1.6, S2.2, S1.11: the text of each type, marked as canonical."""
    with_native_path = EVERYTHING_TEXT.replace('"a/b"', r'"a\\b"') if IS_WINDOWS else EVERYTHING_TEXT

    assert codec_of(Everything).encode(Everything()) == with_native_path
    assert type(codec_of(Point).encode(Point(1))) is JsonText


def test_every_kind_of_field_comes_back_equal_and_of_the_same_type():
    """S2.2: what was accepted comes back equal, field by field, and of the same type."""
    task = Everything()
    again = codec_of(Everything).decode(EVERYTHING_TEXT)

    assert again == task
    for field in dataclasses.fields(Everything):
        assert type(getattr(again, field.name)) is type(getattr(task, field.name)), field.name


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"text": 5}, "$.text: must be a string, not an integer"),
        ({"text": "\ud800"}, "$.text: a string with a lone surrogate cannot be stored"),
        ({"whole": "7"}, "$.whole: must be an integer, not a string"),
        ({"whole": True}, "$.whole: must be an integer, not a boolean"),
        ({"whole": 1.0}, "$.whole: must be an integer, not a number"),
        ({"number": True}, "$.number: must be a number, not a boolean"),
        ({"number": "1"}, "$.number: must be a number, not a string"),
        ({"yes": 1}, "$.yes: must be a boolean, not an integer"),
        ({"yes": None}, "$.yes: must be a boolean, not null"),
        ({"maybe": "x"}, "$.maybe: must be an integer or null, not a string"),
        ({"maybe": True}, "$.maybe: must be an integer or null, not a boolean"),
        ({"either": 1.5}, "$.either: must be a string or an integer, not a number"),
        ({"either": True}, "$.either: must be a string or an integer, not a boolean"),
        ({"anything": [{"a": Money(1)}]}, "$.anything[0].a: a value of type Money cannot be stored"),
        ({"anything": {Money(1): 1}}, "$.anything.*: a value of type Money cannot be stored"),
        ({"anything": defaultdict(lambda: 0)}, "$.anything: is a defaultdict whose factory cannot be stored"),
        ({"point": Circle(1)}, "$.point: must be of type Point, not Circle"),
        ({"at": date(2030, 1, 1)}, "$.at: must be of type datetime, not date"),
        ({"at": "2030-01-01T00:00:00+00:00"}, "$.at: must be of type datetime, not str"),
        ({"wait": 5}, "$.wait: must be of type timedelta, not int"),
        ({"uuid": str(UUID(int=5))}, "$.uuid: must be of type UUID, not str"),
        ({"price": 1}, "$.price: must be a string, not an integer"),
        ({"blob": bytearray(b"x")}, "$.blob: must be of type bytes, not bytearray"),
        ({"path": "a/b"}, "$.path: must be of type Path, not str"),
        ({"color": "red"}, "$.color: must be of type Color, not str"),
        ({"corner": "TOP"}, "$.corner: must be of type Corner, not str"),
        ({"numbers": (1, 2)}, "$.numbers: must be of type list[int], not tuple"),
        ({"numbers": 5}, "$.numbers: must be a list, not an integer"),
        ({"numbers": "ab"}, "$.numbers: must be a list, not a string"),
        ({"numbers": [1, "2"]}, "$.numbers[1]: must be an integer, not a string"),
        ({"pair": (1, 2)}, "$.pair[1]: must be a string, not an integer"),
        ({"pair": (1,)}, "$.pair: must be a list of 2 values, not of 1"),
        ({"pair": (1, "a", 2)}, "$.pair: must be a list of 2 values, not of 3"),
        ({"pair": [1, "a"]}, "$.pair: must be of type tuple[int, str], not list"),
        ({"pair": Place(1, NOON)}, "$.pair[1]: must be of type str, not datetime"),
        ({"row": [NOON]}, "$.row: must be of type tuple[datetime.datetime, ...], not list"),
        ({"text": pathlib.PurePosixPath()}, "$.text: must be of type str, not PurePosixPath"),
        ({"maybe": b""}, "$.maybe: must be an integer or null, not bytes"),
        ({"maybe_point": Point(b"")}, "$.maybe_point.x: must be of type int, not bytes"),
        ({"by_uuid": {FIVE: b""}}, "$.by_uuid.*: must be of type Point, not bytes"),
        ({"pair": (1, b"")}, "$.pair[1]: must be of type str, not bytes"),
        ({"place": Place(1, b"")}, "$.place[1]: must be of type datetime, not bytes"),
        ({"options": {"level": b""}}, "$.options.level: must be of type int, not bytes"),
        ({"some": [1]}, "$.some: must be of type set[int], not list"),
        ({"some": {"a"}}, "$.some[0]: must be an integer, not a string"),
        ({"sequence": "ab"}, "$.sequence: must be a list, not a string"),
        ({"by_uuid": {"x y": Point(1)}}, "$.by_uuid.*: is not a valid UUID (ValueError)"),
        ({"by_uuid": {UUID(int=1): Point(1), str(UUID(int=1)): Point(2)}}, "$.by_uuid: does not come back"),
        ({"exactly": True}, "$.exactly: is not one of the literal values"),
        ({"exactly": 1.0}, "$.exactly: is not one of the literal values"),
        ({"exactly": [1]}, "$.exactly: is not one of the literal values"),
        ({"place": (1, NOON)}, "$.place: must be of type Place, not tuple"),
        ({"options": {"level": "x"}}, "$.options.level: must be an integer, not a string"),
        ({"options": []}, "$.options: must be an object, not a list"),
        ({"point": {"x": 1}}, "$.point: must be of type Point, not dict"),
        ({"point": 5}, "$.point: must be an object, not an integer"),
        ({"maybe_point": Point("x")}, "$.maybe_point.x: must be an integer, not a string"),
        ({"points": [Point(1), {"x": 1}]}, "$.points[1]: must be of type Point, not dict"),
        ({"by_uuid": {FIVE: {"x": 1}}}, "$.by_uuid.*: must be of type Point, not dict"),
        ({"points": [Point(1), Point(True)]}, "$.points[1].x: must be an integer, not a boolean"),
    ],
    ids=lambda value: next(iter(value)) if isinstance(value, dict) else None,
)
def test_a_value_that_would_change_is_refused_with_its_path(change, message):
    """S2.2, S1.11: nothing is coerced; a value of another type than declared is refused, with its path."""
    assert refused(Everything(**change)).startswith(message)


MISSING = sentinel("MISSING")


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("number", 3),
        ("number", 10**400),
        ("whole", Level.HIGH),
        ("day", NOON),
        ("price", Decimal("NaN")),
        ("price", Decimal("sNaN")),
        ("point", Point3(1, 0.5, 2)),
        ("points", [Point(1), Point3(1)]),
        ("sequence", (1, 2)),
        ("line", deque([1], maxlen=2)),
        ("mapping", frozendict(a=timedelta(1))),
        ("options", {"level": 1, "extra": (2,)}),
        ("anything", [{"at": NOON}, (1, 2), Point(1), Level.HIGH]),
        ("anything", {1: "a", "1": "b", (2, None): "c"}),
        ("anything", [range(1, 9, 2), MISSING]),
        ("anything", {"$py.date": "2030-01-31"}),
        ("thing", {1}),
        ("things", {"a": b""}),
        ("bare_list", [NOON, Level.HIGH]),
        ("bare_dict", {"a": (1,)}),
    ],
)
def test_a_value_that_fits_its_field_is_not_converted(field, value):
    """S2.2: compared by repr, which also shows the class and the state."""
    assert repr(getattr(round_trip(Everything(**{field: value})), field)) == repr(value)


@pytest.mark.parametrize("field", ["at", "maybe_at"])
def test_a_naive_datetime_stays_naive_and_a_date_does_not_become_one(field):
    """S2.2."""
    codec, given = PayloadCodec(make_converter(), Everything), Everything(**{field: NAIVE})

    assert codec.decode(codec.encode(given)) == given
    assert undecodable(Everything, f'{{"{field}": "2030-01-01"}}') == (
        f"$.{field}: must be a date with a time, not only a date"
    )


@attrs.frozen
class Unions:
    number: float | None = None
    word: Literal["a", 1] | None = None
    mixed: Literal["a"] | int | UUID = 1
    color: Color | None = None
    name: str | None = None
    deep: list[dict[str, float | None]] = attrs.Factory(list)


def test_unions_come_back_equal():
    """S2.2: the members of unions come back as what they were, and so does an int in place of a float."""
    for task in (
        Unions(),
        Unions(number=3),
        Unions(number=1.5, word="a", mixed="a", color=Color.RED, deep=[{"a": None, "b": 0.5}]),
        Unions(word=1, mixed=UUID(int=5)),
    ):
        assert repr(round_trip(task)) == repr(task)


class Address(TypedDict):
    city: str
    since: datetime


@attrs.frozen
class Containers:
    address: Address | None = None
    pair: tuple[int, datetime] | None = None
    by_any: dict[Any, int] = attrs.Factory(dict)
    counts: Counter[str] = attrs.Factory(Counter)
    lists: defaultdict[str, list[int]] = attrs.Factory(lambda: defaultdict(list))


def test_containers_come_back_equal():
    """S2.2: each member of a typed dict and of a tuple is written and read by its own type."""
    task = Containers(
        Address(city="x", since=NOON), (1, NOON), {"a": 1}, Counter("aab"), defaultdict(list, {"a": [1]})
    )
    codec = codec_of(Containers)
    text = codec.encode(task)

    assert text == (
        '{"address":{"city":"x","since":"2030-01-01T12:00:00.000005+00:00"},"by_any":{"a":1},'
        '"counts":{"a":2,"b":1},"lists":{"a":[1]},"pair":[1,"2030-01-01T12:00:00.000005+00:00"]}'
    )
    assert codec.decode(text) == task
    assert type(codec.decode(text).lists) is defaultdict


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('{"address": {"city": "x"}}', "$.address.since: is missing"),
        ('{"address": {"city": 5}}', "$.address.city: must be a string, not an integer"),
        ('{"pair": [1, 2]}', "$.pair[1]: must be a string, not an integer"),
        ('{"by_any": {"a": "1"}}', "$.by_any.a: must be an integer, not a string"),
        ('{"counts": {"a": "1"}}', "$.counts.a: must be an integer, not a string"),
        ('{"lists": {"a": ["1"]}}', "$.lists.a[0]: must be an integer, not a string"),
    ],
)
def test_containers_are_strict(text, message):
    """S1.11: the path leads into every kind of container, and members of typed dicts are required."""
    assert undecodable(Containers, text) == message


def test_a_class_may_contain_itself():
    """S2.2: a class that refers to itself, in lists, dicts and alone, comes back equal."""
    tree = Node(1, [Node(2, [Node(3)])], Node(4), {"a": Node(5)})

    assert round_trip(tree) == tree
    assert refused(Node(1, [Node(2, by_name={"a": Node("x")})])) == (
        "$.children[0].by_name.a.value: must be an integer, not a string"
    )


@pytest.mark.parametrize("depth", [101, 500, 1000, 100_000, None])
@pytest.mark.medium
def test_a_task_nested_too_deeply_or_in_itself_is_refused(depth):
    """S2.2: at any depth the error is a PayloadError and never a RecursionError."""
    task = Node(0)
    if depth is None:
        task.following = task
    for number in range(depth or 0):
        task = Node(number, following=task)

    assert "nested deeper than 100 levels" in refused(task)


@pytest.mark.medium
def test_a_set_is_written_in_one_order_in_every_process():
    """S1.11: the text of a set of texts does not depend on the hash seed of the process."""
    program = (
        "import attrs\n"
        "from durable_queue.serialization import PayloadCodec, make_converter\n"
        "Bag = attrs.make_class('Bag', {'items': attrs.field(type=set[str])})\n"
        "print(PayloadCodec(make_converter(), Bag).encode(Bag(set('abcdefgh'))))\n"
    )
    for seed in ("1", "2"):
        env = {"PYTHONHASHSEED": seed, "PYTHONPATH": str(pathlib.Path(__file__).parents[3])}
        text = subprocess.check_output([sys.executable, "-c", program], env=env, text=True)
        assert text == '{"items":["a","b","c","d","e","f","g","h"]}\n'


def test_every_decoding_gives_new_objects():
    """S1.6: two attempts share nothing, and the task that was enqueued is not what they get."""
    codec = codec_of(Everything)
    task = Everything()
    text = codec.encode(task)
    one, two = codec.decode(text), codec.decode(text)
    one.numbers.append(3)
    task.numbers.append(4)

    assert two.numbers == [1, 2]
    assert codec.decode(text).numbers == [1, 2]


def test_a_missing_key_takes_its_default_and_an_unknown_one_is_refused():
    """S1.11: a class may gain fields with defaults while its tasks are stored, but none of their fields is dropped."""
    assert codec_of(Point).decode('{"x": 1}') == Point(1, 0.0)
    assert undecodable(Point, '{"x": 1, "gone": [1]}').startswith(
        "$.gone: is stored, but Point has no such field"
    )


@pytest.mark.parametrize(
    ("task_class", "text", "message"),
    [
        (Unions, '{"number": true}', "$.number: must be a number or null, not a boolean"),
        (Unions, '{"number": "1"}', "$.number: must be a number or null, not a string"),
        (Unions, '{"word": true}', "$.word: must be null or a literal value, not a boolean"),
        (Unions, '{"word": 1.0}', "$.word: must be null or a literal value, not a number"),
        (Unions, '{"word": "b"}', "$.word: must be null or a literal value, not a string"),
        (Unions, '{"mixed": true}', "$.mixed: must be a string, not a boolean"),
        (Unions, '{"mixed": "b"}', "$.mixed: is not a valid"),
        (Unions, '{"mixed": null}', "$.mixed: must be a string, not null"),
        (Unions, '{"color": true}', "$.color: must be a string or an integer, not a boolean"),
        (Unions, '{"name": 5}', "$.name: must be a string or null, not an integer"),
        (Unions, '{"deep": [{}, {"a": false}]}', "$.deep[1].a: must be a number or null, not a boolean"),
        (Point, "{}", "$.x: is missing"),
        (Point, '{"x": null}', "$.x: must be an integer, not null"),
        (Point, '{"x": "7"}', "$.x: must be an integer, not a string"),
        (Point, "[]", "$: must be an object, not a list"),
        (Point, "null", "$: must be an object, not null"),
        (Point, "{", "$: stored text is not valid JSON (Expecting property name enclosed in double quotes)"),
        (Everything, '{"numbers": "abc"}', "$.numbers: must be a list, not a string"),
        (Everything, '{"numbers": {"a": 1}}', "$.numbers: must be a list, not an object"),
        (Everything, '{"frozen": "abc"}', "$.frozen: must be a list, not a string"),
        (Everything, '{"pair": {"a": 1}}', "$.pair: must be a list, not an object"),
        (Everything, '{"things": []}', "$.things: must be an object, not a list"),
        (Everything, '{"by_uuid": [1]}', "$.by_uuid: must be an object, not a list"),
        (Everything, '{"bare_list": {}}', "$.bare_list: must be a list, not an object"),
        (Everything, '{"points": [{"x": 1}, []]}', "$.points[1]: must be an object, not a list"),
        (Everything, '{"points": [{}]}', "$.points[0].x: is missing"),
        (Everything, '{"color": 1}', "$.color: is not a valid Color (ValueError)"),
        (Everything, '{"color": true}', "$.color: must be a string or an integer, not a boolean"),
        (Everything, '{"level": 3.0}', "$.level: must be a string or an integer, not a number"),
        (Everything, '{"level": true}', "$.level: must be a string or an integer, not a boolean"),
        (Everything, '{"corner": "LEFT"}', "$.corner: is not a valid Corner (KeyError)"),
        (Everything, '{"at": 5}', "$.at: must be a string, not an integer"),
        (Everything, '{"wait": 1.5}', "$.wait: must be an integer, not a number"),
        (Everything, '{"wait": 1e300}', "$.wait: must be an integer, not a number"),
        (Everything, f'{{"wait": {10**30}}}', "$.wait: is not a valid timedelta (OverflowError)"),
        (Everything, '{"blob": "*"}', "$.blob: is not a valid bytes (Error)"),
        (Everything, '{"uuid": "x"}', "$.uuid: is not a valid UUID (ValueError)"),
        (Everything, '{"shape": {"edge": 1}}', "$.shape: is not a valid"),
        (Everything, '{"shape": {"side": "1"}}', "$.shape.side: must be an integer, not a string"),
    ],
)
def test_decoding_is_strict_and_names_path_and_expected_type(task_class, text, message):
    """S1.11: a stored value of the wrong type is refused with its path and the expected type."""
    assert undecodable(task_class, text).startswith(message)
