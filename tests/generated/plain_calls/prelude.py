"""What the generated programs import: their classes, and a journal that works in any process."""

import inspect
import pickle
from dataclasses import dataclass, field
from enum import Enum, IntEnum
from functools import wraps
from pathlib import Path
from typing import Generic, Literal, NamedTuple, NotRequired, TypedDict, TypeVar

import attrs

T = TypeVar("T")

Color = Enum("Color", {"RED": "red", "GREEN": "green"})
Level = IntEnum("Level", {"LOW": 1, "HIGH": 2})


class Row(TypedDict):
    title: str
    page: int
    note: NotRequired[str]


class Point(NamedTuple):
    y: int
    x: float


@dataclass
class Box(Generic[T]):
    content: T


@dataclass
class Order:
    cents: int


@dataclass
class DiscountedOrder(Order):
    discounts: dict[str, int] = field(default_factory=dict)


@attrs.frozen
class Animal:
    name: str


@attrs.frozen
class Cat(Animal):
    kind: Literal["cat"] = "cat"


@attrs.frozen
class Dog(Animal):
    kind: Literal["dog"] = "dog"


class App:
    """The base of the classes with a task method. A journal keeps only the state of an instance."""

    def __init__(self, state):
        self.state = state


class BadLineError(Exception):
    """What a leaf raises. Its arguments are a message and the name of the leaf."""


class Journal:
    """What the functions and decorators of one module have received, in a file beside that module."""

    def __init__(self, module_file):
        self._path = Path(module_file).with_suffix(".journal")
        self._path.touch()

    def saw(self, who, arguments):
        arguments = {key: one.state if isinstance(one, App) else one for key, one in arguments.items()}
        with self._path.open("ab", buffering=0) as file:
            file.write(pickle.dumps((who, arguments)))

    def watch(self, function):
        """Decorate a function, and note the arguments by position and the keywords in their order."""

        def calling(*args, **kwargs):
            self.saw(f"@{function.__name__}", dict(enumerate(args)) | kwargs)
            return function(*args, **kwargs)

        async def awaiting(*args, **kwargs):
            return await calling(*args, **kwargs)

        return wraps(function)(awaiting if inspect.iscoroutinefunction(function) else calling)

    def read(self):
        with self._path.open("rb") as file:
            while file.peek(1):
                yield pickle.load(file)


def keep_result(results):
    """Return what stands for `task` in a plain program: it only notes what each function returns."""

    def decorate(function):
        def calling(*args, **kwargs):
            result = results[function.__name__] = function(*args, **kwargs)
            return result

        return calling

    return decorate


def or_default(call, default):
    """Do in a plain program what `output_or` does."""
    try:
        return call()
    except BadLineError:
        return default
