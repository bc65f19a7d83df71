"""Long lists of scalars skip the loops in Python, and nothing shows that but the time (S2.2)."""

import math
import sys
from enum import IntEnum
from pathlib import Path
from typing import Any

import pytest

from durable_queue import PayloadError, task
from durable_queue._core.util import json_text
from durable_queue._core.util.held_paths import parts_of
from durable_queue._core.util.placeholders import placeholders_in
from durable_queue._core.values.values import ValueCodecs
from durable_queue.serialization import make_converter


class Level(IntEnum):
    LOW = 1


class Meters(float):
    pass


class Name(str):
    __slots__ = ()


class Row(list):
    pass


@task
def source() -> float:
    return 1.0


def nested(value, depth):
    for _ in range(depth):
        value = [value]
    return value


USUAL = {float: 0.123456, int: 123456, str: "a.b.c", bool: True, type(None): None}
ODD = [
    *USUAL.values(),
    *(-0.0, 5e-324, 1e99, 1e100, sys.float_info.max, float("nan"), math.nan, math.inf, -math.inf),
    *(10**9, -(10**9), 10**639, 10**640, -(10**640)),
    *("", "é", "\ud800", "\ud83d\ude00", "$", '{"$float": "NaN"}', "1e999", "x" * 20_000),
    *(Level.LOW, Meters(1), Name("a"), json_text.PlainString("a"), json_text.JsonText("1")),
    *([], [1.5], (1.5,), {"$float": "NaN"}, {1: 2}, b"a", Path("a"), source.bind().output),
]


def lists_of(usual):
    plain = [usual] * 70
    for odd in ODD:
        yield from ([odd, *plain], [*plain, odd], [odd] * 70)
    yield from (Row(plain), tuple(plain), [plain, plain], {"a": plain}, {json_text.PlainString("a"): plain})
    yield from (nested(plain, json_text.DEPTH_LIMIT + more) for more in (-2, -1, 0))


def outcome(function, *arguments):
    try:
        return repr(function(*arguments))
    except PayloadError as error:
        return type(error), str(error)


@pytest.fixture
def both_ways(monkeypatch):
    """Returns the outcomes of a function with the short cuts and without them."""

    def both_ways(function, *arguments):
        quick = outcome(function, *arguments)
        with monkeypatch.context() as patched:
            patched.setattr(json_text, "_LONG_LIST", math.inf)
            patched.setattr(json_text, "_SAMPLE", math.inf)
            return quick, outcome(function, *arguments)

    return both_ways


@pytest.mark.medium
@pytest.mark.parametrize("kind", USUAL)
def test_the_text_and_the_error_are_those_of_the_slow_way(kind, both_ways):
    codecs = ValueCodecs(make_converter())
    writers = [codecs.of(annotation).write for annotation in (list[kind], list[Any], tuple[kind, ...], Any)]
    for value in lists_of(USUAL[kind]):
        for write in json_text.encode, *writers:
            quick, slow = both_ways(write, value)
            assert quick == slow


@pytest.mark.parametrize("usual", USUAL.values())
def test_the_counted_size_is_that_of_the_slow_way(usual, both_ways, monkeypatch):
    monkeypatch.setattr(json_text, "SIZE_LIMIT", 10_000)
    for value in lists_of(usual):
        quick, slow = both_ways(json_text.check, [value, "x" * 10_000])
        assert quick == slow


@pytest.mark.parametrize("usual", USUAL.values())
def test_the_round_trip_gives_what_the_text_gives(usual):
    for value in lists_of(usual):
        for key in "value", json_text.PlainString("value"):
            try:
                text = json_text.encode({key: value})
            except PayloadError:
                continue
            again, decoded = json_text.round_trip(text, {key: value}), json_text.decode(text)
            # Lists with NaN are equal only if they hold the same object.
            assert again == decoded
            assert [*map(type, [*again, *again["value"]])] == [*map(type, [*decoded, *decoded["value"]])]
            assert again["value"] is not value


@pytest.mark.parametrize(
    "last",
    [
        *(
            "1e308",
            "1e309",
            "-1E+309",
            "1e+0000309",
            "1e-999",
            "0.1e99",
            "NaN",
            "-Infinity",
            "1.",
            "1]",
            '"é"',
        ),
        *(f"{'9' * digits}{end}" for digits in (199, 209, 210, 309) for end in ("", ".0", "e99")),
        '{"$float": "NaN"}',
        '"\ud800"',
    ],
    ids=lambda last: ascii(last[-12:]),
)
def test_a_text_full_of_floats_is_decoded_as_strictly_as_any_other(last, both_ways):
    quick, slow = both_ways(json_text.decode, f"[{'0.25,' * 70}{last}]")
    assert quick == slow


def test_a_write_hook_of_the_application_sees_each_element():
    converter, seen = make_converter(), []
    converter.register_unstructure_hook(float, lambda value: seen.append(value) or value)
    ValueCodecs(converter).of(list[float]).write([0.5] * 70)
    assert len(seen) == 70


def test_a_path_or_an_output_at_the_end_of_a_long_list_is_found():
    path, output = Path("a"), source.bind().output
    assert path in parts_of([[0.5] * 70, [*[0.5] * 70, path]])
    assert [found is output for found in placeholders_in([[0.5] * 70, [*[0.5] * 70, output]])] == [True]


@pytest.mark.parametrize("kind", [float, int, str])
def test_a_longer_list_takes_no_more_lines_of_python(kind):
    codec = ValueCodecs(make_converter()).of(list[kind])

    def lines_for(length):
        value, events = [USUAL[kind]] * length, []

        def trace(_, event, __):
            events.append(event)
            return trace

        before = sys.gettrace()
        sys.settrace(trace)
        try:
            codec.read(json_text.decode(codec.write(value)[0]), {})
            parts_of(value)
            list(placeholders_in(value))
        finally:
            sys.settrace(before)
        return len(events)

    lines_for(100)
    assert lines_for(2000) - lines_for(1000) < 100
