"""Finds what a function may depend on and the cache cannot compare, so that the user can be told."""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Iterable
from itertools import islice
from pathlib import PurePath
from types import FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from durable_queue._caching.code_instructions import imports_of, texts_of
from durable_queue._caching.code_objects import (
    attributes_of,
    inherited,
    is_a,
    is_standard,
    items_of,
    module_name,
    module_of,
)
from durable_queue._caching.files import looks_like_file_name
from durable_queue._caching.parts import Kind, Part, Parts
from durable_queue._caching.reach import Reach
from durable_queue._util.json_text import SCALARS

_CLOSING = ("close", "aclose", "__exit__", "__aexit__")
_LEVELS = 3
"""How deep inside a client its connection or its lock may lie."""

_MOST_HELD = 1000
_MOST_FILE_NAMES = 100


class BlindSpots(NamedTuple):
    """What is not compared of one function.

    Attributes:
        values: the names of the variables that hold an object whose contents cannot be read.
        attributes: those of them that are attributes of a method's instance.
        modules: the user's modules that it imports in a function, or uses as values.
        file_names: the strings in its code and its variables that may name a file, each with what to call it.
    """

    values: list[str]
    attributes: list[str]
    modules: list[str]
    file_names: dict[str, str]


def blind_spots_of(parts: Parts, reach: Reach) -> BlindSpots:
    """Return what is not compared of a function, given its parts and what its code can reach."""
    scope = parts.scope
    read = [part for part in [*parts.found, *parts.replaced] if is_read(part, reach)]
    opaque = {part.name: part for part in read if _has_opaque_data(part, parts)}
    attributes = [name for name, part in opaque.items() if part.is_of_instance]
    held = (attributes_of(one) for part in read for one in part.objects if is_a(one, ModuleType))
    modules = [module_name(names.get("__name__")) for names in held if scope.has_globals(names)]
    imported = (name for function in reach.functions for name in imports_of(function.__code__))
    modules += [name for name in imported if name.startswith(".") or scope.would_import(name)]
    return BlindSpots(list(opaque), attributes, sorted(set(modules)), _file_names(read, reach))


def is_read(part: Part, reach: Reach) -> bool:
    """Whether a part is a variable that the program sets, and that the code names."""
    return part.variable.read_again is not None and (
        part.kind is Kind.VARIABLE or part.variable.words[-1] in reach.words
    )


def _has_opaque_data(part: Part, parts: Parts) -> bool:
    value = part.variable.value
    is_descriptor = part.kind is Kind.MEMBER and inherited(type(value), "__get__") is not None
    if is_descriptor or _can_be_closed(value):
        return False
    return any(parts.describer.is_opaque(one) and not _is_client_or_logger(one) for one in part.objects)


def _is_client_or_logger(value: object) -> bool:
    """Whether an object is a logger, a client or the like, on whose contents no result should depend."""
    if is_a(value, (logging.Logger, logging.LoggerAdapter)) or _is_state_of_standard_library(value):
        return True
    level = [value]
    for _ in range(_LEVELS):
        if any(map(_can_be_closed, level)):
            return True
        level = list(islice((held for one in level for held in _held_by(one)), _MOST_HELD))
    return any(map(_can_be_closed, level))


def _is_state_of_standard_library(value: object) -> bool:
    """Whether it is an object such as `os.environ`, which is not compared if the code names it by its module either."""
    module = module_of(type(value))
    return is_standard(module) and any(
        one is value for one in attributes_of(sys.modules.get(module)).values()
    )


def _can_be_closed(value: object) -> bool:
    # Up to Python 3.12, a `Path` has `__exit__`.
    return not is_a(value, PurePath) and any(inherited(type(value), name) is not None for name in _CLOSING)


def _held_by(value: Any) -> Iterable[object]:
    if is_a(value, (type, ModuleType, FunctionType, MethodType)):
        return ()
    return (one for one in [*items_of(value), *attributes_of(value).values()] if type(one) not in SCALARS)


def _file_names(read: list[Part], reach: Reach) -> dict[str, str]:
    found = {part.variable.value: part.name for part in read if type(part.variable.value) is str}
    for function in reach.functions:
        found.update((text, repr(text)) for text in texts_of(function.__code__) if text not in found)
    for function in reach.functions:
        found.pop(function.__globals__.get("__file__", ""), None)
    return dict(islice((one for one in found.items() if _may_name_file(one[0])), _MOST_FILE_NAMES))


def _may_name_file(text: str) -> bool:
    # Each call looks for these files, so an address or a sentence with a slash is dropped here.
    return looks_like_file_name(text) and os.path.isdir(os.path.dirname(text) or os.curdir)  # noqa: PTH112, PTH120 - a Path may raise for a text that is no name
