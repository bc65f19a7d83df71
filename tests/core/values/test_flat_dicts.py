"""A dict of scalars is not read back when it is written. That changes neither its text nor what is refused."""

import math
from collections import Counter
from enum import IntEnum
from typing import Any

import pytest

from durable_queue._core.values.codec import make_converter
from durable_queue._core.values.values import ValueCodec
from durable_queue.errors import PayloadError

Level = IntEnum("Level", ["LOW"])
MEMBERS = [1, True, 1.5, math.nan, None, "", "\ud800", 10**5000, Level.LOW, [1], b"x"]
VALUES = [{}, {1: 1}, {"$outputs": 1}, {"b": 1, "a": 2}, Counter(a=1), *({"a": one} for one in MEMBERS)]


def written(codec, value):
    try:
        return codec.write(value)
    except PayloadError:
        return "refused"


@pytest.mark.parametrize("member", [int, float, str, bool, Any])
def test_the_short_way_writes_what_the_long_way_does(member):
    short, long = (ValueCodec(make_converter(), dict[str, member]) for _ in range(2))
    assert short._flat_kinds
    long._flat_kinds = frozenset()

    assert [written(short, one) for one in VALUES] == [written(long, one) for one in VALUES]


@pytest.mark.parametrize(
    "register",
    [
        lambda converter: converter.register_structure_hook(str, lambda text, _: text.strip()),
        lambda converter: converter.register_structure_hook_func(
            lambda kind: kind == dict[str, str], lambda *_: {}
        ),
    ],
)
def test_a_hook_that_would_change_the_dict_is_noticed(register):
    register(converter := make_converter())

    assert written(ValueCodec(converter, dict[str, str]), {"a": " x "}) == "refused"
