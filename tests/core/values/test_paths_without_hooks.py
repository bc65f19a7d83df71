"""A class of paths and scalars skips the hooks, and nothing shows that but the time it takes."""

from __future__ import annotations

import copy
import dataclasses
import json
import math
from pathlib import Path, PurePosixPath, PureWindowsPath
from unittest.mock import Mock

import attrs
import pytest

from durable_queue import PayloadError, task
from durable_queue._core.values.converter import scalar_fields
from durable_queue.serialization import PayloadCodec, make_converter


class Tagged(type(Path())):
    """A subclass, which may have state of its own."""


@dataclasses.dataclass
class Plain:
    file: Path
    size: float


@attrs.define
class Picky:
    file: Path = attrs.field()
    size: float

    @file.validator
    def _check(self, _, value):
        if value == Path("forbidden"):
            raise ValueError(value)


@dataclasses.dataclass
class Moving:
    file: Path
    size: float

    def __post_init__(self):
        if isinstance(self.file, Path):
            self.file /= "below"


TEXTS = [
    "",
    "a",
    "/a/../b",
    "//a",
    "a//b/",
    "é😀",
    'a"\\\n\0',
    "a\udcff",
    "a\ud800",
    "x" * 2**16,
    "x" * 2**20,
]
URIS = ["file://a", "file://a%FF", "file:///a%20b"]
PATHS = [*map(Path, TEXTS + URIS)]
OTHERS = ["a", b"a", 1, None, Tagged("a"), PurePosixPath("a"), PureWindowsPath("a/b")]
SIZES = [0.5, 1, True, math.nan, math.inf, 10**700, "1"]


def both_ways(kind):
    """A codec that skips the hooks, and one that calls them."""
    skipping, calling = make_converter(), make_converter()
    built_in = calling.get_structure_hook(float)
    calling.register_structure_hook(float, Mock(side_effect=built_in))
    assert scalar_fields(skipping, kind) == {"file": Path, "size": float}
    assert scalar_fields(calling, kind) is None
    return PayloadCodec(skipping, kind), PayloadCodec(calling, kind)


def outcome(function, value):
    try:
        return repr(function(value))
    except PayloadError as error:
        return error.reason, error.path


@pytest.mark.parametrize("kind", [Plain, Picky, Moving])
def test_it_is_written_or_refused_as_by_the_hooks(kind):
    skipping, calling = both_ways(kind)
    for file in PATHS + OTHERS:
        for size in SIZES:
            assert outcome(skipping.encode, kind(file, size)) == outcome(calling.encode, kind(file, size))


@pytest.mark.parametrize("kind", [Plain, Picky, Moving])
def test_it_is_read_or_refused_as_by_the_hooks(kind):
    skipping, calling = both_ways(kind)
    for file in [*TEXTS, *URIS, "forbidden", 1, None, ["a"]]:
        for rest in ({"size": 0.5}, {"size": 1}, {"size": "1"}, {"other": 0.5}, {}):
            text = json.dumps({"file": file, **rest})
            assert outcome(skipping.decode, text) == outcome(calling.decode, text)


@pytest.mark.parametrize("direction", ["structure", "unstructure"])
def test_a_hook_for_paths_is_called(direction):
    converter = make_converter()
    hook = Mock(side_effect=getattr(converter, f"get_{direction}_hook")(Path))
    getattr(converter, f"register_{direction}_hook")(Path, hook)

    assert PayloadCodec(converter, Plain).encode(Plain(Path("a"), 0.5)) == '{"file":"a","size":0.5}'
    hook.assert_called_once()


def test_a_preferred_converter_of_a_field_gets_the_text():
    given = []

    def convert(value):
        given.append(value)
        return Path(value)

    kind = attrs.make_class("Converting", {"file": attrs.field(type=Path, converter=convert)})
    PayloadCodec(make_converter().copy(prefer_attrib_converters=True), kind).decode('{"file":"a"}')
    assert given == ["a"]


def test_bind_copies_a_path_as_deepcopy_does():
    @task
    def count(file: Path) -> int: ...

    for file in [*PATHS, *OTHERS]:
        bound, copied = count.bind(file).arguments["file"], copy.deepcopy(file)
        assert (type(bound), bound, repr(bound)) == (type(copied), copied, repr(copied))
