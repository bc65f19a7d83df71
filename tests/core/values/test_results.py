"""Results of handlers as JSON: what is taken, what becomes of it, and what is refused."""

import pathlib
import sys
from collections import defaultdict
from decimal import Decimal
from unittest.mock import Mock

import pytest

from durable_queue import PayloadError
from durable_queue._core.values.codec import decode_result
from durable_queue.serialization import encode_result, make_converter
from tests.helpers.payload_samples import (
    NOON,
    RING,
    SECRET,
    Bill,
    Color,
    Level,
    Money,
    Place,
    Point,
    Text,
    refusal,
    task_with,
    with_hooks,
)

SAMPLES = "$py.tests.helpers.payload_samples"
NOON_TEXT = '"2030-01-01T12:00:00.000005+00:00"'


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (None, None),
        (False, "false"),
        (0, "0"),
        ("", '""'),
        ([], "[]"),
        ({"b": [1, None], "a": 0.5}, '{"b":[1,null],"a":0.5}'),
        ((1, (2, "x")), '{"$py.tuple": [1,{"$py.tuple": [2,"x"]}]}'),
        ({2, 1}, '{"$py.set": [1,2]}'),
        ([{"a": frozenset()}], '[{"a":{"$py.frozenset": []}}]'),
        ({1: "a", "b": 2}, r'{"$py.dict+keys": {"1":"a","\"b\"":2}}'),
        ({"$py.tuple": [1]}, '{"$py.tuple":[1]}'),
        (defaultdict(list, a=[1]), '{"$py.defaultdict(list)": {"a":[1]}}'),
        (NOON, f'{{"$py.datetime": {NOON_TEXT}}}'),
        (Decimal("1.5"), '{"$py.Decimal": "1.5"}'),
        (pathlib.PurePosixPath("a/b"), '{"$py.PurePosixPath": "a/b"}'),
        (Point(1), f'{{"{SAMPLES}:Point": {{"x":1,"y":0.0}}}}'),
        (Place(1, NOON), f'{{"{SAMPLES}:Place": [1,{NOON_TEXT}]}}'),
        (Color.RED, f'{{"{SAMPLES}:Color": "red"}}'),
        (Level.HIGH, f'{{"{SAMPLES}:Level": 3}}'),
        (Text("x"), f'{{"{SAMPLES}:Text": "x"}}'),
    ],
    ids=repr,
)
def test_a_result_is_json_or_has_a_tag_and_comes_back(value, text):
    """S5.1: JSON values stay as they are, and a tag has what the converter makes of any other."""
    again = decode_result(make_converter(), text)

    assert encode_result(make_converter(), value) == text
    assert (type(again), repr(again)) == (type(value), repr(value))


@pytest.mark.parametrize(
    ("value", "message"),
    [
        (lambda: None, r"^\$: a value of type function cannot be stored; "),
        (object(), r"^\$: a value of type object cannot be stored; "),
        (Money(1), r"^\$: a value of type Money cannot be stored; "),
        (sys.stdout.__class__, r"^\$: a value of type type cannot be stored; "),
        ([10**5000], r"^\$\[0\]: an int of more than 640 digits cannot be stored$"),
        ("\ud800", r"^\$: a string with a lone surrogate cannot be stored$"),
        (
            task_with(int)(1),
            r"^\$: a value of type Task is not declared here.* at the top level of a module$",
        ),
        (RING, r"nested deeper than 100 levels$"),
        (Bill(Money(1)), r"^\$\.total: a value of type Money cannot be stored; "),
    ],
)
def test_a_result_that_cannot_be_stored_is_refused_by_its_type(value, message):
    """S1.7, S5.1: a result that cannot be encoded is refused, and the message names its type and path."""
    with pytest.raises(PayloadError, match=message) as caught:
        encode_result(make_converter(), value)

    assert caught.value.__context__ is None


def test_a_hook_that_raises_is_told_by_its_place():
    """S5.1: a hook that fails on a part of a result is a PayloadError with the path of that part."""
    converter = with_hooks(Money, Mock(side_effect=RuntimeError(SECRET)))
    error = refusal(encode_result, converter, {"bills": [1, Money(5)]})

    assert str(error) == "$.bills[1]: is not a valid Money (RuntimeError)"
    assert error.__context__ is None


def test_an_open_file_is_no_result(tmp_path):
    """S5.1: an open file is refused by its type."""
    with (tmp_path / "file").open("w", encoding="utf-8") as file:
        error = refusal(encode_result, make_converter(), file)

    assert error.reason.startswith("a value of type TextIOWrapper cannot be stored")


def test_a_result_that_grows_without_end_is_refused_soon(monkeypatch):
    """S5.1: lists that contain each other twice over are refused before they are walked whole."""
    monkeypatch.setattr("durable_queue._core.util.json_text.SIZE_LIMIT", 2_000)
    value = (1,)
    for _ in range(60):
        value = (value, value)

    with pytest.raises(PayloadError, match="more than the limit of 2000"):
        encode_result(make_converter(), value)
