"""What counts of an object whose contents cannot be read.

A client counts by its address and its model. An object that names the file it was loaded from counts by that file.
A logger, a lock or a random generator does not count. Any other such object keeps its function from being cached.
"""

import os
import re
import sys
import threading
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import PurePath
from types import FunctionType, MethodType, ModuleType
from typing import Any

from durable_queue._cache.code.library_names import OUR_PACKAGES
from durable_queue._cache.code.parts import Kind, Part, Parts
from durable_queue._cache.files import is_database
from durable_queue._core.util.json_text import SCALARS
from durable_queue._core.util.objects import (
    attributes_of,
    inherited,
    is_a,
    is_standard,
    items_of,
    lineage_of,
    loaded,
    module_of,
    name_of,
)

_CLOSING = ("close", "aclose", "__exit__", "__aexit__")
_WITHOUT_DATA = (
    *("_asyncio", "_contextvars", "_queue", "asyncio", "itertools.count", "queue", "tenacity", "threading"),
    *("_csv.writer", "argparse", "logging", "loguru", "structlog"),
    *("faker", "numpy.random", "random"),
    *("botocore", "sqlalchemy.orm.session", "ssl", "unittest.mock", *OUR_PACKAGES),
)
"""The modules and the classes whose objects coordinate, write, draw lots, or belong to a client."""

_LEVELS = 3
"""How deep inside a client its connection, its lock or its address may lie."""

_MOST_HELD = 1000

_ADDRESS = re.compile(r"_?((base|api|endpoint)_?url|api_base|endpoint|url|host|port|model(_name|_id)?)")
_HOLDS_ADDRESS = re.compile(r".*(client|config|endpoint|options|settings|connection_(pool|kwargs))")
_LOG_IN = re.compile(r"(?<=//)[^/]*@|\?.*")

_SOURCE = re.compile(r"_?(filename|path|model_path)")


def settings_of(value: object) -> tuple[tuple[str, object], ...]:
    """Return the names and the values that count of such an object."""
    attributes = attributes_of(value)
    if _can_be_closed(value) or not any(map(_SOURCE.fullmatch, attributes)):
        return (("address", address),) if (address := _address_of(value)) else ()
    # They say how the file has been loaded, as the size of a font does.
    public = (
        pair for pair in attributes.items() if not (pair[0].startswith("_") or _SOURCE.fullmatch(pair[0]))
    )
    return tuple((name, held) for name, held in public if type(held) in (int, float, bytes, str))


def _address_of(value: object) -> tuple[str, ...]:
    """Return the address and the model of a client, without any password or key in them."""
    found = set()
    level = [value]
    for _ in range(_LEVELS):
        named = [pair for one in level for pair in (one if type(one) is dict else attributes_of(one)).items()]
        found |= {
            _LOG_IN.sub("", str(held))
            for name, held in named
            if _ADDRESS.fullmatch(str(name)) and (type(held) in (str, int) or name_of(type(held)) == "URL")
        }
        level = [
            held for name, held in named if _HOLDS_ADDRESS.fullmatch(str(name)) and not is_a(held, ModuleType)
        ]
    return tuple(sorted(found - {""}))


def source_of(value: object) -> str | None:
    """Return the file that an object has been loaded from, as a template or a font knows it; or None."""
    attributes = attributes_of(value)
    if type(mode := attributes.get("mode")) is str and not mode.startswith("r"):
        # It is an archive that the program writes.
        return None
    held = (one for name, one in attributes.items() if _SOURCE.fullmatch(name))
    paths = (os.fspath(one) for one in held if type(one) is str or is_a(one, PurePath))
    return next((path for path in paths if os.path.isfile(path) and not is_database(path)), None)  # noqa: PTH113


def has_uncompared_data(part: Part, parts: Parts) -> bool:
    """Whether a variable holds an object that a result may depend on, and whose contents cannot be read."""
    value = part.variable.value
    is_descriptor = part.kind is Kind.MEMBER and inherited(type(value), "__get__") is not None
    if is_descriptor or _can_be_closed(value):
        return False
    return any(
        not (_is_without_data(one) or _belongs_to_parser(one, part) or source_of(one))
        for one in opaque_objects_in(part, parts)
    )


def opaque_objects_in(part: Part, parts: Parts) -> Iterator[object]:
    """Yield the objects in a part whose contents cannot be read."""
    return filter(parts.describer.is_opaque, part.objects)


def _belongs_to_parser(value: object, part: Part) -> bool:
    """Whether an object is a view or a helper of a `ConfigParser` in the same part. The parser itself has the data."""
    if module_of(type(value)) != "configparser":
        return False
    parsers = (one for one in part.objects if is_a(one, loaded("configparser.RawConfigParser")))
    return any(attributes_of(value).get("_parser", parser) is parser for parser in parsers)


def _is_without_data(value: object) -> bool:
    """Whether an object is a logger, a client or the like, on whose contents no result should depend."""
    classes = [f"{module_of(kind)}.{name_of(kind)}." for kind in lineage_of(type(value))]
    if any(name.startswith(f"{one}.") for name in classes for one in _WITHOUT_DATA):
        return True
    # This is the usual place for one client in each thread. A subclass is more likely to hold settings.
    if type(value) is threading.local or _is_state_of_standard_library(value):
        return True
    near = level = [value]
    for _ in range(_LEVELS):
        level = list(islice((held for one in level for held in _held_by(one)), _MOST_HELD))
        near = near + level
    # A pipeline around a neural network has a lock or a device too, and is no client.
    networks = loaded("torch.nn.modules.module.Module")
    return any(map(_can_be_closed, near)) and not any(is_a(one, networks) for one in near)


def _is_state_of_standard_library(value: object) -> bool:
    """Whether it is an object such as `os.environ`, which is not compared if the code names it by its module either."""
    module = module_of(type(value))
    return is_standard(module) and any(
        one is value for one in attributes_of(sys.modules.get(module)).values()
    )


def _can_be_closed(value: object) -> bool:
    return any(inherited(type(value), name) is not None for name in _CLOSING)


def _held_by(value: Any) -> Iterable[object]:
    if is_a(value, (type, ModuleType, FunctionType, MethodType)):
        return ()
    return (one for one in [*items_of(value), *attributes_of(value).values()] if type(one) not in SCALARS)
