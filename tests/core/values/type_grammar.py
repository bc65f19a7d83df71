"""Generates modules with a task class of random field types, a task that type checkers accept, and its stored form."""

import json
from collections.abc import Callable
from typing import Any, NamedTuple

from hypothesis import strategies as st

PRELUDE = """
import dataclasses, enum
from typing import *
from collections import ChainMap, Counter, OrderedDict, abc, defaultdict, deque
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from http import HTTPMethod, HTTPStatus
from pathlib import Path
from uuid import UUID
import attrs, typing_extensions
T = TypeVar("T")
Color = enum.Enum("Color", {"RED": "red", "BLUE": "blue"})
"""


class Value(NamedTuple):
    """The source of a value, its JSON without tags, and whether a part of it may need a tag."""

    source: str
    stored: Any
    may_have_tags: bool = False

    def within(self, source, stored):
        return Value(source.replace("@", self.source), stored, self.may_have_tags)


class Kind(NamedTuple):
    """An annotation, the JSON types of its values, and a function that draws one."""

    hint: str
    forms: set[type]
    value: Callable[[], Value]


DAY = Value("date(2030, 1, 2)", "2030-01-02")
INSTANT = Value("datetime(2030, 1, 2, 3, 4, 5, 6, UTC)", "2030-01-02T03:04:05.000006+00:00")
ID = Value("UUID(int=0)", "00000000-0000-0000-0000-000000000000")
HASHABLE = {
    "date": [DAY],
    "str": [Value("'é'", "é"), Value("''", ""), Value("HTTPMethod.GET", "GET", True)],
    "int": [Value("0", 0), Value("2**70", 2**70), Value("HTTPStatus.OK", 200, True)],
    "float": [Value("0.5", 0.5), Value("3", 3)],
    "bool": [Value("True", True)],
    "bytes": [Value("b'a'", "YQ==")],
    "datetime": [INSTANT],
    "time": [Value("time(1, 2)", "01:02:00")],
    "timedelta": [Value("timedelta(seconds=1)", 10**6)],
    "UUID": [ID],
    "Decimal": [Value("Decimal('1.50')", "1.50")],
    "Path": [Value("Path('a')", "a")],
    "Color": [Value("Color.RED", "red")],
    "LiteralString": [Value("'a'", "a")],
    "Literal['a', 1, Color.BLUE]": [Value("'a'", "a"), Value("1", 1), Value("Color.BLUE", "blue")],
    "tuple[int, date]": [DAY.within("(1, @)", [1, DAY.stored])],
    "date | datetime | UUID": [DAY, INSTANT, ID],
}
LEAVES = HASHABLE | {
    "Any": [Value(repr(each), each) for each in (None, True, 1, 0.5, "a", [1], {"a": []})],
    "Counter[str]": [Value("Counter('aa')", {"a": 2})],
    "Sequence[int]": [Value("range(2)", [0, 1], True)],
    "list[date] | list[UUID]": [each.within("[@]", [each.stored]) for each in (DAY, ID)],
}
# For each annotation, the classes that are given; only the first needs no tag.
ARRAYS = {
    "abc.Sequence[@]": "list tuple deque",
    "Sequence[@]": "list tuple",
    "abc.MutableSequence[@]": "list deque",
    "abc.Collection[@]": "list tuple",
    "abc.Iterable[@]": "list tuple",
    "list[@]": "list",
    "List[@]": "list",
    "tuple[@, ...]": "tuple",
    "deque[@]": "deque",
}
SETS = {
    "set[@]": "set",
    "frozenset[@]": "frozenset",
    "abc.Set[@]": "frozenset set",
    "abc.MutableSet[@]": "set",
    "abc.Collection[@]": "list set",
}
MAPPINGS = {
    "dict": "dict OrderedDict",
    "abc.Mapping": "dict frozendict",
    "MutableMapping": "dict ChainMap",
    "OrderedDict": "OrderedDict",
    "ChainMap": "ChainMap",
}
DECORATORS = ["@dataclasses.dataclass", "@attrs.define", "@dataclasses.dataclass(slots=True, kw_only=True)"]
STYLES = [*DECORATORS, "TypedDict", "NamedTuple"]


class Module:
    """Each rule of the grammar is a method that adds the definitions it needs to `lines`."""

    def __init__(self, draw):
        self.pick = lambda options: draw(st.sampled_from(list(options)))
        self.lines = [self.pick(["", "from __future__ import annotations"]), PRELUDE]

    def define(self, source):
        name = f"N{len(self.lines)}"
        self.lines.append(source.replace("NAME", name))
        return name

    def define_class(self, style, fields, *bases, parameters=""):
        head, bases = (style, bases) if style in DECORATORS else ("", (style, *bases))
        return self.define(f"{head}\nclass NAME{parameters}({', '.join(bases)}):\n    {fields}")

    def kind(self, depth):
        if not depth:
            return self.leaf(LEAVES)
        rules = "array set mapping pair record generic union optional tagged alias recursive kind"
        return getattr(self, self.pick(rules.split()))(depth - 1)

    def leaf(self, table):
        hint = self.pick(table)
        return Kind(hint, {type(each.stored) for each in table[hint]}, lambda: self.pick(table[hint]))

    def array(self, depth):
        return self.collection(ARRAYS, self.kind(depth), [1, 2, 0])

    def set(self, _):
        return self.collection(SETS, self.leaf(HASHABLE), [1, 0])

    def collection(self, table, inner, lengths):
        hint = self.pick(table)
        classes = table[hint].split()

        def value():
            items = [inner.value() for _ in range(self.pick(lengths))]
            given = self.pick(classes)
            return Value(
                f"{given}([{', '.join(each.source for each in items)}])",
                [each.stored for each in items],
                given != classes[0] or any(each.may_have_tags for each in items),
            )

        return Kind(hint.replace("@", inner.hint), {list}, value)

    def mapping(self, depth):
        hint, keys, inner = self.pick(MAPPINGS), self.leaf(HASHABLE), self.kind(depth)
        classes = MAPPINGS[hint].split()

        def value():
            given, key, item = self.pick(classes), keys.value(), inner.value()
            return Value(
                f"{given}({{{key.source}: {item.source}}})",
                {key.stored if isinstance(key.stored, str) else text_of(key.stored): item.stored},
                given != classes[0] or key.may_have_tags or item.may_have_tags,
            )

        return Kind(f"{hint}[{keys.hint}, {inner.hint}]", {dict}, value)

    def pair(self, depth):
        inner = self.kind(depth)
        return around(inner, f"tuple[{inner.hint}, int]", "(@, 1)", lambda stored: [stored, 1])

    def record(self, depth, styles=STYLES):
        style, inner = self.pick(styles), self.kind(depth)
        hints = [inner.hint, repr(inner.hint), f"Annotated[{inner.hint}, {{}}]"]
        if style != "NamedTuple":
            hints.append(f"{'NotRequired' if style == 'TypedDict' else 'Final'}[{inner.hint}]")
        name = self.define_class(style, f"x: {self.pick(hints)}")
        return around(inner, name, f"{name}(x=@)", lambda stored: form_of(style, x=stored))

    def generic(self, depth):
        style, inner = self.pick(STYLES), self.kind(depth)
        fields = self.pick(["x: list[T]", "x: list[T] | None", "x: Annotated[list[T], 1]"])
        if self.pick([False, True]):
            name = self.define_class(style, fields.replace("T", "U"), parameters="[U]")
        else:
            name = self.define_class(style, fields, "Generic[T]")
        hint = f"{name}[{inner.hint}]"
        for _ in range(self.pick([0, 1, 2]) if style in DECORATORS else 0):
            hint = name = self.define_class(style, "pass", hint)
        if style == "TypedDict" and self.pick([False, True]):
            hint = name = self.define(f"class NAME({hint}): pass")
        return around(inner, hint, f"{name}(x=[@])", lambda stored: form_of(style, x=[stored]))

    def union(self, depth):
        one, other = self.kind(depth), self.kind(self.pick([0, depth]))
        return one if one.forms & other.forms else self.either(one, other)

    def optional(self, depth):
        return self.either(self.kind(depth), Kind("None", {type(None)}, lambda: Value("None", None)))

    def either(self, one, other):
        hint = self.pick([f"{one.hint} | {other.hint}", f"Union[{other.hint}, {one.hint}]"])
        return Kind(hint, one.forms | other.forms, lambda: self.pick([one, other]).value())

    def tagged(self, depth):
        def member(field, tag, stored_tag):
            style, inner = self.pick(STYLES[:-1]), self.kind(depth)
            name = self.define_class(style, f"x: {inner.hint}; {field}: Literal[{tag}]")
            return around(inner, name, f"{name}(x=@, {field}={tag})", lambda x: {"x": x, field: stored_tag})

        one, other = self.pick(
            [
                [("tag", "'a'", "a"), ("tag", "'b'", "b")],
                [("tag", "Color.RED", "red"), ("tag", "Color.BLUE", "blue")],
                [("tag", "1", 1), ("tag", "True", True)],
                [("one", "1", 1), ("other", "1", 1)],
            ]
        )
        return self.either(member(*one), member(*other))

    def alias(self, depth):
        inner = self.kind(depth)
        options = [
            ("NAME = Annotated[@, 'note']", ""),
            ("NAME = NewType('NAME', @)", ""),
            ("NAME = typing_extensions.TypeAliasType('NAME', @)", ""),
            ("NAME = typing_extensions.TypeAliasType('NAME', T, type_params=(T,))", "[@]"),
            ("type NAME = @", ""),
            ("type NAME[U] = U", "[@]"),
        ]
        source, arguments = (each.replace("@", inner.hint) for each in self.pick(options))
        return inner._replace(hint=self.define(source) + arguments)

    def recursive(self, depth):
        style, inner = self.pick([*STYLES, "alias"]), self.kind(depth)
        if style == "alias":
            sources = ["NAME = Union[dict[str, @], list['NAME']]", "type NAME = dict[str, @] | list[NAME]"]
            name = self.define(self.pick(sources).replace("@", inner.hint))
            return around(inner, name, "[[[{'x': @}]]]", lambda x: [[[{"x": x}]]])._replace(
                forms={list, dict}
            )
        more = self.pick(["list['NAME']", "'list[NAME]'", "List[Optional['NAME']]", "list[Self]"])
        name = self.define_class(style, f"x: {inner.hint}; more: {more}")
        return around(
            inner,
            name,
            f"{name}(x=@, more=[{name}(x=@, more=[])])",
            lambda x: form_of(style, x=x, more=[form_of(style, x=x, more=[])]),
        )


def around(inner, hint, source, store):
    def value():
        item = inner.value()
        return item.within(source, store(item.stored))

    return Kind(hint, {type(store(None))}, value)


def form_of(style, **fields):
    return list(fields.values()) if style == "NamedTuple" else fields


def text_of(stored):
    return json.dumps(stored, sort_keys=True, separators=(",", ":"), ensure_ascii=False)


@st.composite
def modules(draw):
    """The source of a module with a task `given`, its stored `text` without tags, and `may_have_tags`."""
    module = Module(draw)
    value = module.record(module.pick([1, 2, 3, 4]), DECORATORS).value()
    results = (
        f"given = {value.source}",
        f"text = {text_of(value.stored)!r}",
        f"may_have_tags = {value.may_have_tags}",
    )
    return "\n".join([*module.lines, *results])
