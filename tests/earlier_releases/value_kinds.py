"""The values that `values_program.py` stores. Release 0.9.0 has changed many of them on their way."""

import enum
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence, Set  # noqa: PYI025
from dataclasses import dataclass, field, fields, is_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import numpy as np
import pydantic

NEW_YORK, TOKYO = ZoneInfo("America/New_York"), ZoneInfo("Asia/Tokyo")
EVENING = datetime(2030, 1, 31, 20, 30, tzinfo=NEW_YORK)
"""In UTC, this is on the next day."""
MORNING = datetime(2030, 2, 1, 9, 0, tzinfo=TOKYO)
"""This is before `EVENING`, although its text sorts after it."""
WITH_OFFSET = datetime(2030, 1, 31, 20, 30, tzinfo=timezone(timedelta(hours=-5)))


class Level(enum.IntEnum):
    HIGH = 2


class Colour(enum.StrEnum):
    RED = "red"


class Shape(enum.Enum):
    ROUND = (1, 2)


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: float
    y: float


class Movie(TypedDict):
    title: str


class DatedMovie(Movie):
    seen: date


@dataclass
class Animal:
    name: str


@dataclass
class Dog(Animal):
    born: date


@dataclass
class Pet:
    name: str


@dataclass
class Meeting:
    at: datetime
    hours: float
    guests: Sequence[str]


@dataclass
class Box[T]:
    content: T


@dataclass
class Measured:
    text: str
    length: int = field(init=False, default=0)


@attrs.frozen
class Price:
    amount: Decimal
    rate: float


class Patch(pydantic.BaseModel):
    title: str = ""
    done: bool = False


class DuePatch(Patch):
    due: datetime | None = None


class Open(pydantic.BaseModel, extra="allow"):
    size: float


DOG = Dog("Rex", date(2020, 5, 1))

# Each has the value and its annotation.
DECLARED = {
    "text": ('é\n"', str),
    "large int": (2**70, int),
    "int for float": (3, float),
    "ints for floats": ([3, 2.5], list[float]),
    "int for float or None": (3, float | None),
    "int keys for floats": ({3: "a"}, dict[float, str]),
    "set of ints for floats": ({10, 2.5, 3}, set[float]),
    "NaN": (float("nan"), float),
    "bytes": (b"\x00\xff", bytes),
    "bytearray for bytes": (bytearray(b"a"), bytes),
    "Decimal": (Decimal("1.10"), Decimal),
    "int for Decimal": (3, Decimal),
    "UUID": (UUID(int=7), UUID),
    "Path": (Path("no/file"), Path),
    "date": (date(2030, 1, 31), date),
    "timedelta": (timedelta(days=1, microseconds=1), timedelta),
    "naive": (datetime(2030, 1, 31, 20, 30), datetime),  # noqa: DTZ001
    "naive with fold": (datetime(2030, 11, 3, 1, 30, fold=1), datetime),  # noqa: DTZ001
    "UTC": (EVENING.astimezone(UTC), datetime),
    "zone UTC": (EVENING.astimezone(ZoneInfo("UTC")), datetime),
    "zone": (EVENING, datetime),
    "zone with fold": (datetime(2030, 11, 3, 1, 30, fold=1, tzinfo=NEW_YORK), datetime),
    "zone in a gap": (datetime(2030, 3, 10, 2, 30, tzinfo=NEW_YORK), datetime),
    "offset": (WITH_OFFSET, datetime),
    "named offset": (EVENING.astimezone(timezone(timedelta(hours=1), "CET")), datetime),
    "time with offset": (WITH_OFFSET.timetz(), time),
    "time with fold": (time(1, 30, fold=1), time),
    "set of zones": ({EVENING, MORNING}, set[datetime]),
    "keys with zones": ({EVENING: 1, WITH_OFFSET + timedelta(hours=1): 2}, dict[datetime, int]),
    "tuple keys with zones": ({(EVENING, 1): 1}, dict[tuple[datetime, int], int]),
    "offset and its text": (
        (WITH_OFFSET, WITH_OFFSET.isoformat(timespec="microseconds")),
        tuple[datetime, str],
    ),
    "zone and a log line": ((EVENING, "started 12:00:00[main]"), tuple[datetime, str]),
    "list for Sequence": ([1, 2], Sequence[int]),
    "tuple for Sequence": ((1, 2), Sequence[int]),
    "range for Sequence": (range(2), Sequence[int]),
    "set for Iterable": ({8, 1}, Iterable[int]),
    "set for Set": ({1, 2}, Set[int]),
    "frozenset for set": (frozenset({1, 2}), set[int]),
    "deque": (deque([1], maxlen=3), deque[int]),
    "NamedTuple": (Point(1, 2.5), Point),
    "NamedTuple for tuple": (Point(1.0, 2.5), tuple[float, float]),
    "tuple for NamedTuple": ((1.0, 2.5), Point),
    "Counter": (Counter("bab"), Counter[str]),
    "Counter for dict": (Counter("bab"), dict[str, int]),
    "OrderedDict for Mapping": (OrderedDict(b=1, a=2), Mapping[str, int]),
    "int keys of a Counter": (Counter([2, 1]), dict[int, int]),
    "defaultdict": (defaultdict(list, a=[1]), defaultdict[str, list[int]]),
    "defaultdict for dict": (defaultdict(list, a=[1]), dict[str, list[int]]),
    "IntEnum": (Level.HIGH, Level),
    "IntEnum for int": (Level.HIGH, int),
    "IntEnum for float": (Level.HIGH, float),
    "int for IntEnum": (2, Level),
    "StrEnum for str": (Colour.RED, str),
    "StrEnum keys for str": ({Colour.RED: 1}, dict[str, int]),
    "Enum": (Shape.ROUND, Shape),
    "Flag": (Access.READ | Access.WRITE, Access),
    "union": ([1, "a", None], list[int | str | None]),
    "union of classes": ([DOG, Meeting(EVENING, 1, [])], list[Dog | Meeting]),
    "union with a date": ([date(2030, 1, 31), 1], list[date | int]),
    "dataclass": (Meeting(EVENING, 1, ["ada"]), Meeting),
    "generic": (Box(EVENING), Box[datetime]),
    "attrs": (Price(Decimal(1), 2), Price),
    "field without init": (Measured("a"), Measured),
    "TypedDict": ({"seen": date(2030, 1, 31), "title": "Up"}, DatedMovie),
    "TypedDict with extra keys": ({"year": 2009, "title": "Up"}, Movie),
    "unset fields": (Patch(done=False), Patch),
    "model with a zone": (DuePatch(due=EVENING), DuePatch),
    "model with an offset": (DuePatch(due=WITH_OFFSET), DuePatch),
    "model with extras": (Open(size=1, more=[1]), Open),
    "numpy int": (np.int64(3), int),
    "numpy int for float": (np.int64(3), float),
    "numpy float": (np.float64(0.1), float),
    "short numpy float": (np.float32(0.1), float),
    "numpy NaN": (np.float64("nan"), float),
    "numpy bool": (np.True_, bool),
    "numpy text": (np.str_("a"), str),
    "numpy keys": ({np.int64(3): np.float32(0.1)}, dict[int, float]),
    "numpy in a bare dict": ({"sum": np.int64(3), "mean": np.float32(0.1)}, dict),
    "JSON": ({"b": [1, 2.0, None], "a": float("inf")}, Any),
    "like a tag": ({"$py.tuple": [1]}, Any),
    "like a declared tag": ({"$py.date": "2030-01-31"}, dict[str, str]),
    "like an escaped tag": ([{"$$py.tuple": [1]}, {"$py.": 1, "b": 2}], list[dict]),
    "like a tag beside a zone": (({"$py.tuple": [1]}, EVENING), tuple[dict, datetime]),
    "text like a tag": ('{"$py.tuple": [1]}', str),
    "like NaN": ({"$float": "NaN"}, Any),
    "tuple for Any": ((1, (2,)), Any),
    "dataclass for Any": (DOG, Any),
    "zone for Any": ({"at": EVENING}, dict[str, Any]),
}

# Each has the value, the annotation of its maker, and that of its reader.
CONVERTED = {
    "int to float": (3, int, float),
    "text to Path": ("no/file", str, Path),
    "text to date": ("2030-01-31", str, date),
    "list to set": ([2, 1], list[int], set[int]),
    "list to Sequence": ([2, 1], list[int], Sequence[int]),
    "tuple to list": ((2, 1), tuple[int, ...], list[int]),
    "set to Iterable": ({8, 1}, set[int], Iterable[int]),
    "IntEnum to int": (Level.HIGH, Level, int),
    "Counter to Mapping": (Counter("bab"), Counter[str], Mapping[str, float]),
    "zone to optional": (EVENING, datetime, datetime | None),
    "optional to zone": (EVENING, datetime | None, datetime),
    "dataclass to dict": (DOG, Dog, dict),
    "dataclass to Any": (DOG, Dog, Any),
    "dict to dataclass": ({"name": "Rex", "age": 3}, dict, Animal),
    "dict to TypedDict": ({"year": 2009, "title": "Up"}, dict, Movie),
    "class to unrelated": (DOG, Dog, Pet),
    "subclass": (DOG, Dog, Animal),
    "subclass to optional": (DOG, Dog, Animal | None),
    "subclasses in a list": ([DOG], list[Dog], Sequence[Animal]),
    "subclass in a generic": (Box(DOG), Box[Dog], Box[Animal]),
    "subclass of a TypedDict": ({"title": "Up", "seen": date(2030, 1, 31)}, DatedMovie, Movie),
    "subclass of a model": (DuePatch(due=EVENING), DuePatch, Patch),
    "model to dict": (Patch(done=True), Patch, dict[str, Any]),
}

KINDS = {name: (value, kind, kind) for name, (value, kind) in DECLARED.items()} | CONVERTED

EVERYWHERE = {
    *(
        "int for float",
        "NaN",
        "bytes",
        "Decimal",
        "Path",
        "date",
        "timedelta",
        "naive with fold",
        "zone",
        "offset",
    ),
    *("set of zones", "keys with zones", "list for Sequence", "tuple for Sequence", "NamedTuple", "Counter"),
    *(
        "Counter for dict",
        "IntEnum",
        "IntEnum for int",
        "StrEnum for str",
        "dataclass",
        "TypedDict with extra keys",
    ),
    *(
        "unset fields",
        "model with a zone",
        "numpy int",
        "short numpy float",
        "like a tag",
        "like a tag beside a zone",
    ),
    *(
        "tuple for Any",
        "dataclass for Any",
        "int to float",
        "text to Path",
        "list to Sequence",
        "dataclass to dict",
    ),
    *(
        "dict to dataclass",
        "dict to TypedDict",
        "subclass",
        "subclasses in a list",
        "subclass of a TypedDict",
    ),
    "subclass of a model",
}
"""The kinds that are put into every place. That would take too long with all."""

IN_EVERY_CALL = {
    *("int for float", "Path", "zone", "offset", "set of zones", "keys with zones", "tuple for Sequence"),
    *("Counter for dict", "IntEnum for int", "unset fields", "numpy int", "like a tag", "subclass"),
}
"""The same for the ways to make a cached call or a run."""


def shown(value):
    """Return a `repr` that has the unset fields of models, and that is the same in each process."""
    if isinstance(value, pydantic.BaseModel):
        inside = [dict(value), value.model_fields_set]
    elif is_dataclass(value):
        inside = [getattr(value, one.name) for one in fields(value)]
    elif isinstance(value, set | frozenset):
        return f"{type(value).__name__}({', '.join(sorted(map(shown, value)))})"
    elif type(value) in (list, tuple):
        inside = value
    elif type(value) is dict:
        inside = value.items()
    else:
        return repr(value)
    return f"{type(value).__name__}({', '.join(map(shown, inside))})"
