"""The edges of what `test_type_grammar` generates: what stays refused, classes that change, and hooks."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import date, datetime
from pathlib import Path
from typing import Annotated, Generic, Literal, NamedTuple, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import pytest
from cattrs.gen import make_dict_structure_fn, make_dict_unstructure_fn, override
from cattrs.strategies import configure_tagged_union

from durable_queue.serialization import make_converter
from tests.helpers.payload_samples import (
    FIVE,
    Circle,
    Node,
    Point,
    Point3,
    Square,
    arrived,
    codec_of,
    refused,
    round_trip,
    task_with,
    undecodable,
)

T = TypeVar("T", bound=date)


@dataclass
class Mail:
    address: str
    kind: Literal["mail"] = "mail"


@dataclass
class Letter:
    address: str
    kind: Literal["letter"] = "letter"


@dataclass
class Call:
    number: Annotated[int, override(rename="n")]
    kind: Literal["call"] = "call"


@dataclass
class Dated(Generic[T]):
    days: list[T]


class Size(NamedTuple):
    width: int


class Spot(NamedTuple):
    left: int


class FirstValues(dict):
    def items(self):
        return [(key, values[0]) for key, values in super().items()]


REPEATED = datetime(2030, 10, 27, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Sequence[str], ["a", "b"]),
        (Sequence[str], ("a", "b")),
        (dict[str, int], defaultdict(int, a=1)),
        (tuple[int], Size(1)),
        (Mail | Letter, Letter("a")),
        (Path | list[Path], [Path("a")]),
        (Path | UUID, FIVE),
        (Path | UUID, Path(str(FIVE))),
        (Size | Spot, Size(1)),
        (Size | Spot, Spot(1)),
        (str | Path, Path("a")),
        (str | Path, "a"),
        (Point | str, Point3(1)),
        (Dated, Dated([date.min])),
        (set[datetime], {REPEATED}),
        (dict[datetime, int], {REPEATED.replace(fold=1): 1}),
    ],
    ids=str,
)
def test_a_value_comes_back_as_it_was_passed(kind, value):
    """S2.2: also where members of a union are stored alike."""
    assert repr(arrived(kind, value)) == repr(value)


@pytest.mark.parametrize(
    ("kind", "value", "message"),
    [
        (Iterable[int], iter([1]), "list_iterator cannot be stored"),
        (Iterable[str], {"a": 1}.keys(), "dict_keys cannot be stored"),
        (Iterable[str], {"a": 1}, "must be a list, not an object"),
        (Sequence[Path], ["a"], "$.field[0]: must be of type Path, not str"),
        (Sequence[tuple[int]], [[1]], "$.field[0]: must be of type tuple[int], not list"),
        (Mapping[str, str], FirstValues(a=["b", "c"]), "$.field.a: must be of type str, not list"),
        (date | list[date], 1, "is not a valid date or list"),
    ],
)
def test_a_value_that_would_lose_something_is_refused(kind, value, message):
    """S2.2: nothing is guessed."""
    assert message in refused(task_with(kind)(value))


def test_classes_that_nothing_tells_apart_are_refused_at_registration():
    """S2.2: the message says what they need."""
    with pytest.raises(TypeError, match="need a Literal field"):
        codec_of(task_with(task_with(int) | task_with(str)))


def test_a_payload_from_before_the_tag_is_read_if_its_fields_tell():
    """S1.11: a tag with a default is a new field like any other."""
    text = '{"field":{"address":"a"}}'

    assert codec_of(task_with(Mail | Call)).decode(text).field == Mail("a")
    assert undecodable(task_with(Mail | Letter), text).startswith("$.field: has no valid kind")


def test_metadata_in_a_string_annotation_of_a_dataclass_renames_nothing():
    """S1.11: as in cattrs, by whose rule stored tasks were written."""
    assert codec_of(Call).encode(Call(1)) == '{"kind":"call","number":1}'


def test_the_hooks_of_an_application_for_a_union_come_first():
    """S2.2: also in a copy of its converter."""
    converter, kind = make_converter(), task_with(Circle | Square)
    configure_tagged_union(Circle | Square, converter)
    text = '{"field":{"_type":"%s","radius":1,"side":2}}'

    for codec in codec_of(kind, converter), codec_of(kind, converter.copy()):
        assert codec.encode(kind(Circle(1))) == '{"field":{"radius":1,"_type":"Circle"}}'
        assert [codec.decode(text % name).field for name in ("Circle", "Square")] == [Circle(1), Square(2)]


def test_an_application_renames_a_field_of_a_recursive_class():
    """S2.2: at every depth."""
    converter, renamed = make_converter(), override(rename="v")
    converter.register_unstructure_hook(Node, make_dict_unstructure_fn(Node, converter, value=renamed))
    converter.register_structure_hook(Node, make_dict_structure_fn(Node, converter, value=renamed))

    assert codec_of(Node, converter).encode(Node(1, [Node(2, [Node(3)])], Node(4))).count('"v":') == 4


@dataclass(eq=False)
class User:
    name: str
    deputy: User | None = None

    def __eq__(self, other):
        return self.name == other.name

    def __hash__(self):
        return hash(self.name)


@dataclass(eq=False)
class Admin(User):
    rights: str = "all"


def test_a_subclass_is_kept_even_if_it_equals_its_base():
    """S2.2: the handler would get a `User` without rights."""
    user = Admin("a", Admin("b", rights="some"))

    assert repr(arrived(User, user)) == repr(user)


def test_a_subclass_that_another_process_could_not_find_is_refused():
    """S2.2."""

    class Guest(User):
        pass

    assert "at the top level of a module" in refused(task_with(User)(Guest("a")))


@pytest.mark.parametrize("kind", [list[str] | tuple[str, ...], str | list[str] | set[str]], ids=str)
def test_the_converter_of_a_field_chooses_between_members_that_are_stored_alike(kind):
    """S2.2: they are not ambiguous then."""
    task = attrs.make_class("Task", {"field": attrs.field(type=kind, converter=list)})

    assert round_trip(task(["a"])).field == ["a"]


def test_a_payload_with_the_fields_of_two_classes_is_refused():
    """S1.11: either class would drop one. The error is that of the class declared first."""
    text = '{"field":{"radius":1,"side":2}}'

    assert undecodable(task_with(Square | Circle), text).startswith("$.field.radius: is stored, but Square")
    assert undecodable(task_with(Circle | Square), text).startswith("$.field.side: is stored, but Circle")


@pytest.mark.parametrize("value", [[1], (1,)])
def test_a_list_and_a_tuple_stay_apart_where_both_members_take_both(value):
    assert repr(arrived(Collection[object | int] | tuple[int, ...], value)) == repr(value)
