"""From a seed to a nested value and annotations for it. Every process draws the same."""

import math
import random
from collections import ChainMap, Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping, MutableMapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from functools import partial
from pathlib import Path, PurePath, PurePosixPath, PureWindowsPath
from types import MappingProxyType
from typing import Any, Literal, NamedTuple, Union
from uuid import UUID
from zoneinfo import ZoneInfo

from tests.generated.values import classes
from tests.generated.values.classes import Box, Labelled, Outer, Pair, Parcel, Point, Row

LIBRARIES = ("numpy", "pydantic")

NO_ANNOTATION = sentinel("NO_ANNOTATION")

TEXTS = (
    *("", "a", "red", "1", "null", "NaN", "2030-01-31", "é\N{SNAKE}", '"\\\n\0', "file:///a%80"),
    *("$py.date", "$$py.tuple", "$float", "$outputs", '{"$py.tuple": [1]}', '{"$float": "NaN"}'),
)
"""Most look like the stored form of something else."""

ZONES = (
    *(None, UTC, ZoneInfo("UTC"), ZoneInfo("Europe/Berlin"), ZoneInfo("Australia/Lord_Howe")),
    *(timezone(timedelta(hours=2)), timezone(timedelta(seconds=-3723)), timezone(timedelta(0), "a [name]")),
)

CLOCKS = ((2030, 7, 1, 9), (2030, 10, 27, 2, 30), (2030, 3, 31, 2, 30), (1890, 1, 1, 0, 0, 0, 1))
"""In Berlin the second occurs twice, the third never, and the offset of the last has seconds."""

LEAVES = {
    bool: ([True, False], []),
    int: ([0, 1, 3, -7, 2**53 + 1, -(10**30)], [float]),
    float: ([0.0, -0.0, 1.0, 2.5, 1e308, 5e-324, math.inf, -math.inf], []),
    str: (TEXTS, []),
    bytes: ([b"", b"red", b"\xff\0"], []),
    date: ([date(2030, 1, 31), date.min], []),
    timedelta: ([timedelta(0), timedelta(microseconds=1), timedelta(-3, 4), timedelta.max], []),
    Decimal: ([*map(Decimal, ("1", "1.50", "-0", "1E+3", "Infinity"))], []),
    UUID: ([UUID(int=0), UUID(int=2**127 + 5)], []),
    Path: ([Path(), Path("a/b c.txt")], [PurePath]),
    PurePosixPath: ([PurePosixPath("/a/b")], [PurePath]),
    PureWindowsPath: ([PureWindowsPath("C:/a/B")], [PurePath]),
    range: ([range(0), range(3), range(9, 0, -4), range(5, 2)], [Sequence[int], Iterable[float]]),
    classes.Colour: ([*classes.Colour], []),
    classes.Level: ([*classes.Level], [int, float]),
    classes.Mode: ([*classes.Mode], [str]),
    classes.Access: ([classes.Access(0), classes.Access.READ, classes.Access(3)], []),
    classes.Name: ([classes.Name("red"), classes.Name("")], [str]),
    classes.Count: ([classes.Count(3)], [int, float]),
    classes.Day: ([classes.Day(2030, 1, 31)], [date]),
    classes.MISSING: ([classes.MISSING], []),
    classes.Twin: ([classes.Twin(1), classes.Twin(1.0, 2.5)], []),
    Point: ([Point(1), Point(1.0, 2.5), Point(classes.Count(1))], []),
    Literal["a", 1]: (["a", 1], [str | int]),
}
"""For an exact annotation, some values and the wider annotations. All can be hashed."""

DECOYS = (
    *(int, float, str, bool, bytes, date, datetime, timedelta, Decimal, Path, classes.Colour, Point, Row),
    *(list[int], list[str], tuple[int, ...], set[str], dict[str, int], dict[int, str], Sequence[float]),
)
"""Further members of a union, and wrong annotations."""


class Drawn(NamedTuple):
    """A value.

    Attributes:
        hints: takes a way to annotate its members, and returns the annotations that admit it, the exact one first.
    """

    value: Any
    hints: Callable[[Callable[[Drawn], Any]], list[Any]]


@dataclass(frozen=True)
class Case:
    """A value with two annotations.

    Attributes:
        declared: the annotation of the function that takes or returns it.
        other: that of a function that takes it as an output, or passes it on as a parent.
        is_promised: whether it consists only of kinds that the manual promises.
        is_admitted: whether both annotations are known to admit it.
        kinds: the names of what has been drawn.
    """

    seed: int
    value: Any
    declared: Any
    other: Any
    is_promised: bool
    is_admitted: bool
    kinds: frozenset[str]


def draw(seed, libraries=()):
    """Return the case of a seed."""
    drawing = _Drawing(seed, libraries)
    drawn = drawing.value(depth=drawing.random.choice((0, 1, 1, 2, 2, 3)))
    declared, other = drawing.annotation(drawn), drawing.annotation(drawn)
    kinds = frozenset(drawing.kinds)
    return Case(seed, drawn.value, declared, other, "unpromised" not in kinds, "wrong" not in kinds, kinds)


def _plain(value, *hints):
    return Drawn(value, lambda _: list(hints))


def _any_of(members, of):
    return Union[*map(of, members)]


class _Drawing:
    def __init__(self, seed, libraries):
        self.random = random.Random(seed)
        self.kinds = set()
        self._choice = self.random.choice
        self._libraries = libraries

    def _chance(self, share):
        return self.random.random() < share

    def annotation(self, drawn):
        [style] = self.random.choices(("exact", "wider", "none", "wrong"), (6, 9, 3, 2))
        self.kinds.add(style)
        return NO_ANNOTATION if style == "none" else self._hint(style, drawn)

    def _hint(self, style, drawn):
        if style == "wrong" and self._chance(0.4):
            return self._choice(DECOYS)
        hints = drawn.hints(partial(self._hint, style))
        if style == "exact":
            return hints[0]
        if self._chance(0.1):
            return self._choice((Any, object))
        members = [self._choice(hints)]
        # That two annotations admit None does not relate them, so None has the same companion in both.
        if drawn.value is not None and self._chance(0.3):
            members += self.random.sample((*DECOYS, None, None), self._choice((1, 2)))
            self.random.shuffle(members)
        return Union[*members]

    def value(self, depth, *, is_key=False):
        return self._maker(depth, is_key=is_key)()

    def _maker(self, depth, *, is_key):
        if depth:
            makers = [self._tuple, self._frozenset, self._instance]
            makers += [] if is_key else [self._list, self._list, self._deque, self._set, self._row]
            makers += [self._frozendict] if is_key else [self._mapping] * 4
            makers += [self._model] if "pydantic" in self._libraries else []
            maker = self._choice(makers)
            make = partial(maker, depth - 1, is_key)
        else:
            makers = [self._datetime, self._datetime, self._time, self._none, *[self._leaf] * 12]
            makers += [] if is_key else [self._nan, self._unpromised]
            makers += [self._numpy] * 3 if "numpy" in self._libraries else []
            maker = self._choice(makers)
            make = partial(maker, is_key)
            if maker == self._leaf:
                make = partial(maker, self._choice([*LEAVES, int, int, str, str]))
        self.kinds.add(maker.__name__.lstrip("_"))
        return make

    def _members(self, depth, is_key):
        """Return some values and those that give their annotation, of which an empty container needs one too."""
        usual, is_mixed = self._maker(depth, is_key=is_key), self._chance(0.4)
        drawn = [usual()]
        drawn += [
            self.value(self.random.randint(0, depth), is_key=is_key) if is_mixed else usual()
            for _ in range(self._choice((0, 1, 2)))
        ]
        return [] if self._chance(0.1) else [one.value for one in drawn], partial(_any_of, drawn)

    def _leaf(self, kind):
        values, wider = LEAVES[kind]
        return _plain(self._choice(values), kind, *wider)

    def _none(self, _):
        return _plain(None, self._choice(DECOYS) | None)

    def _nan(self, _):
        return self._choice((_plain(math.nan, float), _plain(Decimal("NaN"), Decimal)))

    def _datetime(self, _):
        value = datetime(*self._choice(CLOCKS), tzinfo=self._choice(ZONES), fold=self._choice((0, 1)))
        return _plain(value, datetime, date)

    def _time(self, _):
        return _plain(self._datetime(_).value.timetz(), time)

    def _unpromised(self, _):
        tally, point = classes.Tally(), classes.Count(3)
        tally.seen = point.unit = 2
        return _plain(
            *self._choice(
                [
                    (classes.Settings(a=1), dict[str, int], Mapping),
                    (classes.Stack([1]), list[int], Sequence),
                    ({"a": 1}.keys(), Collection[str], AbstractSet[str]),
                    (MappingProxyType({"a": 1}), Mapping[str, int]),
                    (ChainMap({"a": 1}, {"a": 2, "b": 3}), ChainMap[str, int], Mapping),
                    (defaultdict(lambda: 1, a=2), defaultdict[str, int], dict),
                    (datetime(2030, 7, 1, tzinfo=classes.Summer()), datetime),
                    (classes.local_point(), Point),
                    (tally, classes.Tally),
                    (point, classes.Count, int),
                    ({math.nan, float("nan")}, set[float]),
                    (bytearray(b"a"), bytes),
                    (True, int, float),
                    ("\ud800", str),
                    (1j, Any),
                    (Fraction(1, 2), float),
                    (object(), object),
                ]
            )
        )

    def _list(self, depth, _):
        values, inner = self._members(depth, False)
        return self._array(values, inner, list, Sequence)

    def _deque(self, depth, _):
        values, inner = self._members(depth, False)
        return self._array(deque(values, self._choice((None, 3, 9))), inner, deque, Sequence)

    def _set(self, depth, _):
        values, inner = self._members(depth, True)
        return self._array(set(values), inner, set, AbstractSet)

    def _frozenset(self, depth, _):
        values, inner = self._members(depth, True)
        return self._array(frozenset(values), inner, frozenset, AbstractSet)

    def _array(self, value, inner, *origins):
        def hints(of):
            member = inner(of)
            return [*(origin[member] for origin in (*origins, Collection, Iterable)), origins[0]]

        return Drawn(value, hints)

    def _tuple(self, depth, is_key):
        if self._chance(0.5):
            values, inner = self._members(depth, is_key)
            return Drawn(tuple(values), lambda of: [tuple[inner(of), ...], Sequence[inner(of)], tuple])
        drawn = [self.value(self.random.randint(0, depth), is_key=is_key) for _ in range(2)]
        return Drawn(
            tuple(one.value for one in drawn),
            lambda of: [tuple[*map(of, drawn)], Sequence[_any_of(drawn, of)], tuple],
        )

    def _frozendict(self, depth, is_key):
        return self._mapping(depth, is_key, [frozendict])

    def _mapping(
        self, depth, is_key, kinds=(dict, dict, dict, frozendict, OrderedDict, defaultdict, ChainMap, Counter)
    ):
        kind = self._choice(kinds)
        keys, key_hint = self.random.sample(TEXTS, 3), partial(_any_of, [_plain("", str)])
        if self._chance(0.5):
            keys, key_hint = self._members(self.random.randint(0, depth), True)
        if kind is Counter:
            counts = Counter({key: self._choice((-1, 0, 2)) for key in keys})
            return Drawn(counts, lambda of: [Counter[key_hint(of)], Mapping[key_hint(of), float], dict])
        values, inner = self._members(depth, is_key)
        members = dict(zip(keys, values, strict=False))
        factory = self._choice((None, int, list, set, dict, Counter))
        value = defaultdict(factory, members) if kind is defaultdict else kind(members)
        origins = [kind, *(one for one in (dict, Mapping, MutableMapping) if isinstance(value, one))]

        def hints(of):
            arguments = key_hint(of), inner(of)
            return [*(origin[arguments] for origin in origins), kind]

        return Drawn(value, hints)

    def _row(self, depth, _):
        extra = self._choice(({}, {"day": self._datetime(False).value}, {"extra": self.value(depth).value}))
        return _plain({"content": self.value(depth).value, **extra}, Row, Mapping[str, object], dict)

    def _instance(self, depth, is_key):
        drawn = self.value(depth, is_key=is_key)
        content, day = drawn.value, self._choice((None, date(2030, 1, 31), self._datetime(False).value))
        return self._choice(
            [
                Drawn(Box(content), lambda of: [Box[of(drawn)], Box]),
                _plain(Labelled(3, label=content), Labelled, Point),
                _plain(Parcel(content, day), Parcel),
                _plain(Pair(3, content), Pair, tuple, tuple[float, Any], Sequence),
                _plain(Outer.Inner(content), Outer.Inner),
            ]
        )

    def _model(self, depth, is_key):
        from tests.generated.values import models  # noqa: PLC0415 - the extra `test` lacks pydantic

        def some(**fields):
            return {name: value for name, value in fields.items() if self._chance(0.6)}

        if is_key:
            return _plain(models.Key(**some(number=0, word="a")), models.Key)
        content = self.value(depth).value
        fields = some(content=content, price=1.5, at=self._datetime(False).value)
        page = models.Page[int]
        return self._choice(
            [
                _plain(models.Order(**fields), models.Order),
                _plain(models.Order(**fields).model_copy(update={"price": 3}), models.Order),
                _plain(models.RushOrder(**fields, **some(inHours=2)), models.RushOrder, models.Order),
                _plain(models.Loose(**some(number=0, extra=content)), models.Loose),
                _plain(page(**some(items=[1])), page, models.Page),
                _plain(models.Numbers([1, 2]), models.Numbers),
            ]
        )

    def _numpy(self, is_key):
        import numpy as np  # noqa: PLC0415 - the extra `test` lacks numpy

        if is_key or self._chance(0.4):
            kind, *wider = self._choice(
                [
                    (np.int64, int, float),
                    (np.uint8, int),
                    (np.float32, float),
                    (np.float64, float),
                    (np.bool, bool),
                ]
            )
            return _plain(kind(self._choice((0, 1, 2.1))), kind, *wider)
        dtype = self._choice(("<f4", ">f8", "i1", "<u8", "?", "<c16", "<U3", "S2", "<M8[s]", "<m8[D]", "O"))
        if dtype == "O":
            self.kinds.add("unpromised")
        array = np.arange(6).astype(dtype)
        views = [array, array[::2], array[:0], array.reshape(2, 3).T, array[:1].reshape(())]
        return _plain(self._choice(views), np.ndarray, np.ndarray[Any, np.dtype[array.dtype.type]])
