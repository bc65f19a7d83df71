"""The classes of an application, at the top level of a module so that a tag can name them."""

from dataclasses import dataclass, field
from datetime import date, timedelta, tzinfo
from enum import Enum, Flag, IntEnum, StrEnum
from typing import Any, NamedTuple, NotRequired, TypedDict

import attrs

MISSING = sentinel("MISSING")


class Colour(Enum):
    RED = "red"
    ONE = 1


class Level(IntEnum):
    LOW = 1
    HIGH = 2


class Mode(StrEnum):
    RED = "red"
    FAST = "fast"


class Access(Flag):
    READ = 1
    WRITE = 2


class Name(str):
    __slots__ = ()


class Count(int):
    pass


class Day(date):
    pass


@dataclass(frozen=True)
class Point:
    x: float
    y: float = 0


@dataclass(frozen=True)
class Twin:
    """Has the JSON of a `Point`."""

    x: float
    y: float = 0


@dataclass(frozen=True)
class Labelled(Point):
    label: Any = None


@dataclass(frozen=True)
class Box[T]:
    content: T


@attrs.frozen
class Parcel:
    content: object
    sent: date | None = None


class Pair(NamedTuple):
    number: float
    content: Any


class Row(TypedDict):
    content: Any
    day: NotRequired[date]


class Outer:
    @dataclass(frozen=True)
    class Inner:
        content: Any


@dataclass
class Tally:
    """Has state that its constructor does not take."""

    seen: int = field(default=0, init=False, compare=False)


class Settings(dict):
    pass


class Stack(list):
    pass


class Summer(tzinfo):
    """A zone without a name, whose offset depends on the date."""

    def utcoffset(self, when):
        return when and timedelta(hours=1) + self.dst(when)

    def dst(self, when):
        return when and timedelta(hours=4 <= when.month <= 9)

    def tzname(self, when):
        return None


def local_point():
    @dataclass(frozen=True)
    class Local(Point):
        pass

    return Local(1)
