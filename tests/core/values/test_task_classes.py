"""Which classes can be tasks, under which name, and what their hooks and errors may do."""

from __future__ import annotations

import functools
import traceback
from datetime import datetime
from typing import Any, ClassVar, Literal
from unittest.mock import Mock
from uuid import UUID

import attrs
import pytest

from durable_queue import PayloadError
from durable_queue._core.values.converter import scalar_fields
from durable_queue.serialization import PayloadCodec, make_converter, task_type_name
from tests.helpers.payload_samples import (
    SECRET,
    Bill,
    Circle,
    Everything,
    Money,
    Point,
    Point3,
    Square,
    codec_of,
    refusal,
    refused,
    undecodable,
    with_hooks,
)


@attrs.frozen
class Picky:
    """Refuses with messages that tell the value, as classes of users do."""

    name: str = attrs.field(validator=attrs.validators.in_(["ok"]))
    tags: dict[str, UUID] = attrs.Factory(dict)
    level: Literal["a", "b"] | None = None
    shape: Circle | Square | None = None

    def __attrs_post_init__(self):
        if self.tags:
            raise RuntimeError(f"refused: {self.tags}")


@pytest.mark.parametrize(
    "text",
    [
        f'{{"name": "{SECRET}"}}',
        f'{{"name": ["{SECRET}"]}}',
        f'{{"name": "ok", "tags": {{"{SECRET} ": "x"}}}}',
        f'{{"name": "ok", "tags": {{"a": "{SECRET}"}}}}',
        f'{{"name": "ok", "tags": {{"a": "{UUID(int=7)}"}}, "x": "{SECRET}"}}',
        f'{{"name": "ok", "level": "{SECRET}"}}',
        f'{{"name": "ok", "shape": {{"{SECRET}": 1}}}}',
        f'{{"name": "ok", "shape": "{SECRET}"}}',
        f'{{"name": "{SECRET}',
        f'"{SECRET}"',
    ],
)
def test_no_error_of_decoding_tells_a_value(text):
    """S1.8, S1.11: neither the message nor anything chained to it or printed with it holds a value."""
    error = refusal(codec_of(Picky).decode, text)

    assert error.__cause__ is None
    assert error.__context__ is None
    printed = "".join(traceback.format_exception(error))
    assert SECRET not in printed
    assert str(UUID(int=7)) not in printed


def test_no_error_of_encoding_tells_a_value():
    """S1.8: the same holds for a task that is refused."""
    task = Everything(anything={f"{SECRET} ": [SECRET, {SECRET}]}, numbers=[SECRET])
    error = refusal(codec_of(Everything).encode, task)

    assert SECRET not in "".join(traceback.format_exception(error))
    assert error.__context__ is None


@attrs.define(eq=False)
class Nameless:
    """A class without equality, with another one in it."""

    value: Any = None
    other: Nameless | None = None


def test_a_class_without_equality_is_compared_field_by_field():
    """S2.2: a class that does not define equality is accepted when its fields come back equal."""
    codec = codec_of(Nameless)

    assert codec.decode(codec.encode(Nameless([1], Nameless(2)))).other.value == 2
    assert codec.decode(codec.encode(Nameless(other=Nameless((1,))))).other.value == (1,)


@attrs.define(eq=False)
class Lossy:
    """Forgets on its way: the field is not given to the constructor."""

    kept: int
    count: int = attrs.field(default=0, init=False)


def test_a_class_that_forgets_is_refused():
    """S2.2: state that the constructor does not take would be lost, and is refused with its path."""
    task = Lossy(1)
    assert codec_of(Lossy).encode(task) == '{"kept":1}'
    task.count = 5

    assert refused(task).startswith("$.count: is an attribute that does not come back; make it a field")


def test_a_hook_of_the_user_brings_in_a_class():
    """S2.2: a class that hooks are registered for can be stored; without equality its text is compared."""
    codec = codec_of(Bill, with_hooks(Money, lambda money: money.cents, Money))
    lossy = with_hooks(Money, lambda money: money.cents, lambda cents: Money(cents + 1))

    assert codec.encode(Bill(Money(5))) == '{"total":5}'
    assert codec.decode('{"total":5}').total.cents == 5
    assert refused(Bill(Money(5)), lossy) == "$: does not come back equal"


@pytest.mark.parametrize(
    "error", [ValueError(SECRET), KeyError("total"), RecursionError(), PayloadError(SECRET)]
)
def test_a_hook_that_raises_is_a_payload_error(error):
    """S2.2: whatever a hook raises, enqueue answers with a PayloadError."""
    fail = Mock(side_effect=error)

    assert refused(Bill(Money(5)), with_hooks(Money, lambda money: money.cents, fail))
    assert refused(Bill(Money(5)), with_hooks(Money, fail, fail))


@pytest.mark.parametrize("read", [None, lambda values: Point(*values)])
def test_a_hook_must_make_an_object_of_a_task(read):
    """S1.1: a payload that is not an object is refused both ways, whatever the hooks accept."""
    converter = with_hooks(Point, lambda point: [point.x, point.y], read)

    assert refused(Point(1), converter) == "$: must be an object, not a list"
    assert undecodable(Point, "[1]", converter) == "$: must be an object, not a list"


def test_a_hook_that_rounds_a_datetime_is_noticed():
    """S2.2: a datetime that comes back as another instant is found, with its path."""
    converter = with_hooks(datetime, lambda at: at.replace(microsecond=0).isoformat())
    assert refused(Everything(), converter) == "$.at: does not come back equal, or not with its time zone"


def test_an_equality_that_raises_is_a_payload_error(monkeypatch):
    """S2.2: a class whose equality raises is refused like any other that does not come back equal."""
    monkeypatch.setattr(Money, "__eq__", Mock(side_effect=RuntimeError(SECRET)))
    converter = with_hooks(Money, lambda money: money.cents, Money)

    assert refused(Bill(Money(1)), converter) == "$: is not a valid Bill (RuntimeError)"


@pytest.mark.parametrize(
    ("task_class", "message"),
    [
        (Money, "Money must be an attrs class, a dataclass or a model of pydantic 2 to be stored as a task"),
        (dict, "dict must be an attrs class, a dataclass or a model of pydantic 2 to be stored as a task"),
        (Point(1), "a task class must be a class, not Point"),
        (Bill, "Bill has a field that cannot be stored: .*Money.*register a hook on the converter"),
    ],
)
def test_a_class_that_cannot_be_stored_is_refused_at_registration(task_class, message):
    """S1.1: attrs classes and dataclasses are tasks; the message says what to do about anything else."""
    with pytest.raises(TypeError, match=message):
        PayloadCodec(make_converter(), task_class)


@pytest.mark.parametrize("task", [Point3(1), Circle(1), {"x": 1}, None])
def test_an_instance_of_another_class_is_refused(task):
    """S1.1: a codec takes instances of its own class, not of a subclass, which would come back as less."""
    with pytest.raises(TypeError, match="expected a task of class Point, not"):
        codec_of(Point).encode(task)


@attrs.frozen
class Named:
    task_type: ClassVar[str] = "mail.send"


@attrs.frozen
class WithField:
    task_type: str


def test_the_stored_name_is_the_given_one_or_the_attribute():
    """S2.2: a class is stored under `type=`, else under its `task_type`."""
    assert task_type_name(Named) == "mail.send"
    assert task_type_name(Named, "other") == "other"
    assert task_type_name(Point, "point") == "point"


@pytest.mark.parametrize("task_class", [Point, WithField])
def test_the_name_of_the_class_is_never_the_stored_name(task_class):
    """S2.2: without a name registration fails and says what to do, because classes get renamed."""
    with pytest.raises(
        TypeError, match=f"{task_class.__name__} has no stored name: give it a class attribute"
    ):
        task_type_name(task_class)


@pytest.mark.parametrize("name", ["", " ", "a\0b", "\ud800", "x" * 1001])
def test_a_name_that_cannot_be_stored_is_refused(name):
    """S1.10: a type name is checked like every other text."""
    with pytest.raises(ValueError, match=r"^type "):
        task_type_name(Point, name)


def test_hooks_and_options_apply_to_a_class_of_scalars():
    """S2.2: such a class skips the converter only where that changes nothing."""
    assert PayloadCodec(make_converter().copy(omit_if_default=True), Point).encode(Point(1)) == '{"x":1}'
    private = attrs.make_class("Private", {"_x": attrs.field(type=int)})
    assert codec_of(private).encode(private(1)) == '{"_x":1}'

    converter = with_hooks(int, lambda number: -number, lambda number: -number)
    assert PayloadCodec(converter, Circle).encode(Circle(1)) == '{"radius":-1}'
    assert PayloadCodec(converter, Circle).decode('{"radius":-1}') == Circle(1)


def test_a_class_of_scalars_skips_the_built_in_hooks():
    """The stored text is the same either way, so only this shows that the faster path is taken."""
    fields = {"a": str, "b": int, "c": float, "d": bool}
    flat = attrs.make_class("Flat", {name: attrs.field(type=kind) for name, kind in fields.items()})
    for converter in (make_converter(), make_converter().copy()):
        assert scalar_fields(converter, flat) == fields


@pytest.mark.parametrize("kind", [Circle, int])
@pytest.mark.parametrize("direction", ["structure", "unstructure"])
def test_a_wrapper_of_a_built_in_hook_is_called(kind, direction):
    """S2.2: it is the application's hook, although it has the name and attributes of the built-in one."""
    converter = make_converter()
    built_in = getattr(converter, f"get_{direction}_hook")(kind)
    wrapper = functools.update_wrapper(Mock(side_effect=built_in), built_in)
    getattr(converter, f"register_{direction}_hook")(kind, wrapper)

    assert PayloadCodec(converter, Circle).encode(Circle(1)) == '{"radius":1}'
    wrapper.assert_called_once()


def test_a_hook_from_another_converter_keeps_its_options():
    """S2.2: it is the application's hook, although `make_converter` is behind it."""
    converter = make_converter()
    converter.register_unstructure_hook(
        Point, converter.copy(omit_if_default=True).get_unstructure_hook(Point)
    )
    assert PayloadCodec(converter, Point).encode(Point(1)) == '{"x":1}'


def test_a_constructor_that_changes_a_scalar_is_noticed():
    """S2.2: the round trip includes the constructor."""
    doubling = attrs.make_class("Doubling", {"x": attrs.field(type=int, converter=lambda x: 2 * x)})
    assert refused(doubling(1)) == "$.x: does not come back equal"
