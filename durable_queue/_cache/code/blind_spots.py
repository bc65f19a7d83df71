"""Finds what a function may depend on and the cache cannot compare, so that the user can be told."""

import logging
import sys
import threading
from collections.abc import Iterable, Iterator
from itertools import islice
from types import FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from durable_queue._cache.code.closures import cells_of
from durable_queue._cache.code.file_names import file_names_in
from durable_queue._cache.code.instructions import imports_of, uses_of
from durable_queue._cache.code.parts import Kind, Part, Parts
from durable_queue._cache.code.reach import Reach
from durable_queue._cache.code.scope import Scope
from durable_queue._core.util.json_text import SCALARS
from durable_queue._core.util.objects import (
    attributes_of,
    imported,
    inherited,
    is_a,
    is_standard,
    items_of,
    loaded,
    module_name,
    module_of,
)

_CLOSING = ("close", "aclose", "__exit__", "__aexit__")
_LEVELS = 3
"""How deep inside a client its connection or its lock may lie."""

_MOST_HELD = 1000


class BlindSpots(NamedTuple):
    """What is not compared of one function.

    Attributes:
        values: the names of the variables that hold an object whose contents cannot be read.
        attributes: those of them that are attributes of a method's instance.
        modules: the user's modules that it imports in a function, or uses as values.
        in_namespaces: the user's modules that it names through a folder without ``__init__.py``.
        file_names: the strings in its code and its variables that may name a file, each with what to call it.
        joined_names: the same for the paths that such a string gives together with a folder.
    """

    values: list[str]
    attributes: list[str]
    modules: list[str]
    in_namespaces: list[str]
    file_names: dict[str, str]
    joined_names: dict[str, str]


def blind_spots_of(parts: Parts, reach: Reach) -> BlindSpots:
    """Return what is not compared of a function, given its parts and what its code can reach."""
    scope = parts.scope
    read = [part for part in [*parts.found, *parts.replaced] if is_read(part, reach)]
    opaque = {part.name: part for part in read if _has_opaque_data(part, parts)}
    attributes = [name for name, part in opaque.items() if part.is_of_instance]
    held = (attributes_of(one) for part in read for one in part.objects if is_a(one, ModuleType))
    modules = [module_name(names.get("__name__")) for names in held if scope.has_globals(names)]
    inside = (name for function in reach.functions for name in imports_of(function.__code__))
    modules += [name for name in inside if name.startswith(".") or scope.would_import(name)]
    hidden = {name for function in reach.functions for name in _behind_namespaces(function, scope)}
    return BlindSpots(
        list(opaque), attributes, sorted(set(modules)), sorted(hidden), *file_names_in(read, reach)
    )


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
    opaque = (one for one in part.objects if parts.describer.is_opaque(one))
    return any(not (_is_client_or_logger(one) or _belongs_to_parser(one, part)) for one in opaque)


def _belongs_to_parser(value: object, part: Part) -> bool:
    """Whether an object is a view or a helper of a `ConfigParser` in the same part. The parser itself has the data."""
    if module_of(type(value)) != "configparser":
        return False
    parsers = (one for one in part.objects if is_a(one, loaded("configparser.RawConfigParser")))
    return any(attributes_of(value).get("_parser", parser) is parser for parser in parsers)


def _is_client_or_logger(value: object) -> bool:
    """Whether an object is a logger, a client or the like, on whose contents no result should depend."""
    if is_a(value, (logging.Logger, logging.LoggerAdapter)) or _is_state_of_standard_library(value):
        return True
    # This is the usual place for one client in each thread. A subclass is more likely to hold settings.
    if type(value) is threading.local:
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
    return any(inherited(type(value), name) is not None for name in _CLOSING)


def _held_by(value: Any) -> Iterable[object]:
    if is_a(value, (type, ModuleType, FunctionType, MethodType)):
        return ()
    return (one for one in [*items_of(value), *attributes_of(value).values()] if type(one) not in SCALARS)


def _behind_namespaces(function: FunctionType, scope: Scope) -> Iterator[str]:
    """Yield the user's modules whose code a function names through a namespace package, as in ``utils.text.clean``.

    Such a package has no file, so the digest takes it for a library.
    """
    for use in uses_of(function.__code__):
        value = imported((function.__globals__ if use.is_global else cells_of(function)).get(use.name))
        is_hidden, module = False, None
        for attribute in use.attributes:
            if not is_a(value, ModuleType):
                break
            names = attributes_of(value)
            if scope.has_globals(names):
                module = names if is_hidden else None
            elif "__path__" in names and names.get("__file__") is None:
                is_hidden = True
            else:
                break
            value = imported(names.get(attribute))
        if is_hidden and is_a(value, ModuleType) and scope.has_globals(attributes_of(value)):
            yield module_name(attributes_of(value).get("__name__"))
        elif module is not None and callable(value):
            yield module_name(module.get("__name__"))
