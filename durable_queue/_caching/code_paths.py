"""The paths that a function can read from its globals, its closure and its instance.

Every item of a collection counts, because the code may take any of them. An attribute counts only if the code names it.
So a function that reads ``self.template`` does not depend on the file ``self.report``, which each run writes anew.
"""

from __future__ import annotations

import re
from collections import ChainMap, UserDict, UserList, defaultdict, deque
from collections.abc import Container, Iterable, Mapping
from functools import cached_property, partial, partialmethod
from pathlib import Path
from types import FunctionType, MappingProxyType, MethodType, ModuleType
from typing import Any

from durable_queue._caching.code_definitions import BOOKKEEPING, Homes, module_of_function, read_by
from durable_queue._caching.code_instructions import words_of
from durable_queue._caching.code_objects import attributes_of, body_of, is_a, lineage_of, module_of
from durable_queue._methods import BoundTaskMethod, TaskMethod
from durable_queue._util.json_text import SCALARS

_COLLECTIONS: tuple[Any, ...] = (list, tuple, deque, set, frozenset)
_MAPPINGS: tuple[Any, ...] = (dict, MappingProxyType)
_WRAPPERS = (
    *(MethodType, staticmethod, classmethod, property, cached_property, partial, partialmethod),
    *(TaskMethod, BoundTaskMethod, UserDict, UserList, ChainMap),
)
"""Classes that use their attributes without the application's code naming them."""

_CONSTRUCTORS = frozenset({"__new__", "__init__", "__post_init__", "__attrs_post_init__"})

_ABOUT_ALL_FIELDS = re.compile(r"__(eq|ne|lt|le|gt|ge|hash|repr|getstate|setstate)__")
"""A dataclass names each of its fields in these methods, which open no file."""


def paths_read_by(root: Any, homes: Homes) -> list[object]:
    """Return the paths that a function can read, or that any method of a class can read."""
    search = _Search(homes)
    if is_a(root, type):
        search.name(name for kind in lineage_of(root) for name in body_of(kind))
        search.add_members(root, without=_CONSTRUCTORS)
    else:
        search.left.append(root)
    return search.finish()


class _Search:
    def __init__(self, homes: Homes) -> None:
        self.left: list[Any] = []
        self._homes = homes
        self._names: set[str] = set()
        self._unnamed: dict[str, list[object]] = defaultdict(list)

    def finish(self) -> list[object]:
        """Look into all that is left, and return the paths."""
        # The values are kept, so that no later one gets the same address.
        seen: dict[int, object] = {}
        while self.left:
            value = self.left.pop()
            if type(value) not in SCALARS and id(value) not in seen:
                seen[id(value)] = value
                self._look_into(value)
        return [value for value in seen.values() if is_a(value, Path)]

    def name(self, names: Iterable[str]) -> None:
        """Let the attributes with these names count, also those of objects that were found earlier."""
        for name in names:
            self._names.add(name)
            self.left += self._unnamed.pop(name, ())

    def add_members(self, kind: type, *, without: Container[str] = ()) -> None:
        """Add what a class and its bases define, as far as their code counts."""
        for base in lineage_of(kind):
            if module_of(base) in self._homes:
                self._add_attributes(
                    {
                        name: member
                        for name, member in body_of(base).items()
                        if name not in without and not BOOKKEEPING.fullmatch(name)
                    }
                )

    def _look_into(self, value: Any) -> None:
        if is_a(value, FunctionType):
            is_ours = module_of_function(value) in self._homes
            self.left += [*read_by(value, with_globals=is_ours), vars(value).get("__wrapped__")]
            if is_ours:
                self.left += [value.__defaults__, value.__kwdefaults__]
                self.name(words_of(value.__code__))
        elif is_a(value, type):
            self.add_members(value)
        elif not is_a(value, (Path, ModuleType)):
            self.left += _items_of(value)
            if is_a(value, _WRAPPERS):
                self.left += attributes_of(value).values()
            else:
                self._add_attributes(attributes_of(value))
            # The instance exists already, so its constructor will read nothing.
            self.add_members(type(value), without=_CONSTRUCTORS)

    def _add_attributes(self, attributes: Mapping[str, object]) -> None:
        for name, value in attributes.items():
            # Python uses names such as `__call__`, and the `_value_` of an enum, without being told.
            is_special = name.startswith("_") and name.endswith("_") and not _ABOUT_ALL_FIELDS.fullmatch(name)
            (self.left if is_special or name in self._names else self._unnamed[name]).append(value)


def _items_of(value: object) -> list[object]:
    """Return what a collection holds, without calling the methods that a subclass overrides."""
    for base in _COLLECTIONS:
        if is_a(value, base):
            return list(base.__iter__(value))
    for base in _MAPPINGS:
        if is_a(value, base):
            return [*base.keys(value), *base.values(value)]
    return []
