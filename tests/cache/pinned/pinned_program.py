"""Cached functions of many kinds, whose digests are pinned. Each call returns a label of its own.

An edit here changes those digests. Add a function instead, and let the release that is pinned record it.
"""

import argparse
import collections
import configparser
import dataclasses
import datetime as dt
import decimal
import enum
import fractions
import functools
import logging
import math
import os
import re
import struct
import threading
import uuid
from pathlib import Path, PurePosixPath
from typing import NamedTuple

import pinned_helpers
import pinned_space.text
from pinned_helpers import shout
from pinned_space.text import squeeze

from durable_queue import task

PAID = []


def paid(label, *values):
    PAID.append(label)
    return label


class Size(enum.Enum):
    SMALL = 1
    LARGE = 2


class Point(NamedTuple):
    x: int
    y: float


@dataclasses.dataclass
class Row:
    number: int
    size: Size = Size.SMALL
    tags: list[str] = dataclasses.field(default_factory=list)


TEXT, NUMBER, HUGE, RATIO, FLAG, NOTHING, DATA = "grüß", 7, 2**80, -0.0, True, None, b"\x00\xff"
NOT_A_NUMBER, INFINITE, COMPLEX = math.nan, math.inf, 1 + 2j
ITEMS = [1, "a", (2.5, None), [math.nan]]
TABLE = {"b": 1, "a": {"deep": [1, 2]}}
OPTIONS = {"model": "small", "unread": 1}
WORDS = {"pear", "apple", "fig"}
PAIRS = frozenset({(1, "a"), (2, "b")})
OTHERS = collections.OrderedDict(a=1), collections.deque([1], 3), collections.Counter("aab"), bytearray(b"a")
TIMES = dt.date(2024, 2, 29), dt.datetime(2024, 1, 1, tzinfo=dt.UTC), dt.time(12), dt.timedelta(hours=1)
NUMBERS = decimal.Decimal("1.50"), fractions.Fraction(1, 3), uuid.UUID(int=1), range(3)
PATTERN = re.compile(r"\w+", re.IGNORECASE)
ARGUMENTS = argparse.Namespace(size=3, unread=1)
ORIGIN, FIRST_ROW = Point(0, 0.5), Row(1, tags=["a"])
NORMALISE, ROUND, DOUBLE = str.lower, functools.partial(round, ndigits=2), lambda number: 2 * number
LOCK, LOG, HEADER = threading.Lock(), logging.getLogger("pinned"), struct.Struct("<H")
REMOTE = PurePosixPath("/bucket/key")
TEMPLATE, FOLDER = Path("/no/such/template.html"), Path("/")
CONFIG = configparser.ConfigParser()
CONFIG.read_string("[DEFAULT]\nretries = 2\n[api]\nmodel = small\n")
# Patch releases of Python have changed this pattern, which is among the attributes that are compared.
CONFIG._optcre = re.compile("=")
client = None


@task(cache=True)
def scalars() -> str:
    """A docstring counts."""
    return paid("scalars", TEXT, NUMBER, HUGE, RATIO, FLAG, NOTHING, DATA, NOT_A_NUMBER, INFINITE, COMPLEX)


@task(cache=True)
def containers() -> str:
    return paid("containers", ITEMS, TABLE, OPTIONS["model"], WORDS, PAIRS, OTHERS)


@task(cache=True)
def objects() -> str:
    paid("objects", TIMES, NUMBERS, PATTERN, ARGUMENTS.size, ORIGIN, FIRST_ROW, Size.LARGE, REMOTE)
    return "objects"


@task(cache=True)
def unreadable() -> str:
    global client  # noqa: PLW0603
    client = client or threading.Lock()
    return paid("unreadable", LOCK, LOG, HEADER)


@task(cache=True)
def config() -> str:
    return paid("config", CONFIG["api"]["model"], CONFIG.getint("api", "retries"))


@task(cache=True)
def environment() -> str:
    return paid("environment", os.environ["PINNED_MODEL"], os.getenv("PINNED_UNSET"))


@task(cache=True)
def modules() -> str:
    return paid("modules", shout("a"), pinned_helpers.SUFFIX, math.floor(1.5), NORMALISE, ROUND, DOUBLE)


@task(cache=True)
def namespace() -> str:
    return paid("namespace", pinned_space.text.clean(" a"), squeeze("a  b"))


def logged(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def scaler(factor):
    return lambda number: number * factor


triple = scaler(3)


@functools.cache
def factorial(number):
    return number * factorial(number - 1) if number else 1


@task(cache=True, version=2)
@logged
def statements(count: int, prefix: str = "a", *, limit: float = 0.5) -> str:
    squares = {number: triple(number) for number in range(count) if number > limit}
    try:
        with LOCK:
            text = f"{prefix!r:>5} {sum(value for value in squares.values())}"
    except (KeyError, ValueError) as error:
        raise RuntimeError from error
    match text.split():
        case [first, *_] if first in {"a", "b"}:
            text = first
    return paid(f"statements {count}", text, factorial(3))


@task(cache=True)
async def arguments(row: Row, when: dt.date, scores: dict[str, float]) -> str:
    return paid("arguments")


@task(cache=True)
def takes_output(text: str) -> str:
    return paid("takes_output")


class Base:
    UNIT = "m"

    def describe(self):
        return self.UNIT


class Tool(Base):
    def __init__(self, factor):
        self.factor, self.names, self.lock = factor, ["a"], threading.Lock()
        self.last = None

    @property
    def double(self):
        return 2 * self.factor

    @staticmethod
    def half(number):
        return number / 2

    @task(cache=True)
    def method(self, number: int) -> str:
        self.last = self.half(number)
        return paid("method", self.double, self.describe())


tool = Tool(2)


@task(cache=True)
def paths(absolute: Path) -> str:
    return paid("paths", TEMPLATE, FOLDER / "no" / "such.txt", "prompts/ask.txt")


@task(cache=True)
def relative_path(relative: Path) -> str:
    return paid("relative_path")


@task
def finish(labels: list[str], *, fails: bool) -> list[str]:
    if fails:
        raise ValueError
    return labels


@task
def everything(row: Row, *, fails: bool) -> list[str]:
    plain = [scalars, containers, objects, unreadable, config, environment, modules, namespace]
    calls = [function.bind() for function in plain]
    calls += [statements.bind(2), statements.bind(3, "b", limit=1.0), tool.method.bind(4)]
    calls += [arguments.bind(row, dt.date(2024, 2, 29), {"b": 1.5, "a": 2.0})]
    calls += [takes_output.bind(calls[0].output)]
    if os.name == "posix":
        calls += [paths.bind(Path("/no/such/photo.jpg")), relative_path.bind(Path("no/such/photo.jpg"))]
    return finish.bind([call.output for call in calls], fails=fails).output


TASKS = [scalars, containers, objects, unreadable, config, environment, modules, namespace, statements]
TASKS += [arguments, takes_output, tool.method, paths, relative_path, finish, everything]
