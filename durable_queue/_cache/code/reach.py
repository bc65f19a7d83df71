"""What a function can reach from its globals, its closure and its instance: paths, functions and names.

Every item of a collection counts, because the code may take any of them. An attribute counts only if the code names it.
So a function that reads ``self.template`` does not depend on the file ``self.report``, which each run writes anew.
"""

import os
from collections import ChainMap, UserDict, UserList, defaultdict
from collections.abc import Iterable, Mapping
from functools import cached_property, partial, partialmethod, singledispatchmethod
from pathlib import Path
from types import FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from durable_queue._cache.code.instructions import joined_names_of, words_of
from durable_queue._cache.code.scope import Scope
from durable_queue._cache.code.variables import variables_of
from durable_queue._core.engine.graph import TaskGraph
from durable_queue._core.functions.methods import BoundTaskMethod, TaskMethod
from durable_queue._core.util.json_text import SCALARS
from durable_queue._core.util.objects import (
    attributes_of,
    body_of,
    is_a,
    is_standard,
    items_of,
    lineage_of,
    module_of,
    module_of_function,
)

_OF_A_QUEUE = ("durable_queue._core.engine.", "durable_queue_sqlite.")
_WRAPPERS = (
    *(MethodType, staticmethod, classmethod, property, cached_property, partial, partialmethod),
    *(singledispatchmethod, TaskMethod, BoundTaskMethod, UserDict, UserList, ChainMap),
)
"""Classes that use their attributes without the application's code naming them."""

_IMPLICIT = {
    *(
        f"__{name}__"
        for name in ("call", "get", "getattr", "getitem", "iter", "enter", "exit", "fspath", "wrapped")
    ),
    "_value_",
    "_member_map_",
}
"""The attributes that Python itself looks up when the code uses an object."""

CONSTRUCTORS = ("__new__", "__init__", "__post_init__", "__attrs_post_init__", "model_post_init")

REFLECTION = {"getattr", "vars", "__dict__", "asdict", "astuple", "model_dump"}
"""Code with one of these names can read an attribute without naming it."""


class Reach(NamedTuple):
    """What the code of a function can get at.

    Attributes:
        paths: pairs of a `Path` and its origin, which is the `Path` that a variable holds. The origin of
            ``FOLDER / "a.txt"`` is ``FOLDER``. A path that the code does not join is its own origin.
        functions: those of the user that it may call.
        words: the variables and attributes that these functions name.
    """

    paths: list[tuple[Path, Path]]
    functions: list[FunctionType]
    words: set[str]


def reach_of(root: Any, functions: Iterable[FunctionType], scope: Scope) -> Reach:
    """Return what a function can reach, or what any method of a class can reach.

    Args:
        root: the function or the class.
        functions: all whose code counts for the root. A library may call one that the root never names.
        scope: that of the root.
    """
    search = _Search(scope)
    if is_a(root, type):
        search.allow(name for kind in lineage_of(root) for name in body_of(kind) if not name.startswith("__"))
        search.add_members(root)
    else:
        search.add([root])
    for function in functions:
        if scope.has_function(function):
            values = [variable.value for variable in variables_of(function, scope)]
            items = [item for value in values for item in items_of(value)]
            search.add(value for value in [*values, *items] if is_a(value, Path))
    return search.finish()


class _Search:
    def __init__(self, scope: Scope) -> None:
        self._scope = scope
        self._functions: list[FunctionType] = []
        self._words: set[str] = set()
        self._left: list[Any] = []
        self._allowed: set[str] = set()
        self._allows_all = False
        self._set_aside: dict[str, list[object]] = defaultdict(list)
        self._joined_names: set[str] = set()

    def add(self, values: Iterable[object]) -> None:
        """Add values that the code can reach."""
        self._left += values

    def add_members(self, kind: type) -> None:
        """Add what a class and its bases define, as attributes."""
        for base in lineage_of(kind):
            if module_of(base) in self._scope or not is_standard(module_of(base)):
                self._add_attributes(body_of(base))

    def allow(self, names: Iterable[str]) -> None:
        """Let the attributes with these names count, also those of objects that were found earlier."""
        for name in names:
            self._allowed.add(name)
            self.add(self._set_aside.pop(name, ()))

    def finish(self) -> Reach:
        """Look into all that was added, and return what was found."""
        # The values are kept, so that no later one gets the same address.
        seen: dict[int, Any] = {}
        while self._left:
            value = self._left.pop()
            if type(value) not in SCALARS and id(value) not in seen:
                seen[id(value)] = value
                self._look_into(value)
        paths = [value for value in seen.values() if is_a(value, Path)]
        # `TEMPLATES / "page.html"` is a file too. Which folder goes with which name is not known, so all pairs count.
        folders = filter(os.path.isdir, paths) if self._joined_names else ()
        joined = [(folder / name, folder) for folder in folders for name in self._joined_names]
        return Reach([*zip(paths, paths, strict=True), *joined], self._functions, self._words)

    def _look_into(self, value: Any) -> None:
        if type(value) is FunctionType:
            self._look_into_function(value)
        elif is_a(value, type):
            # The code may call it. The constructor of pydantic takes the defaults from the fields.
            self.add_members(value)
            for body in map(body_of, lineage_of(value)):
                self.add(body.get(name) for name in CONSTRUCTORS)
                fields = items_of(body.get("__pydantic_fields__"))
                self.add(
                    attributes_of(one).get(name) for one in fields for name in ("default", "default_factory")
                )
        elif type(value) is not TaskGraph and module_of(type(value)).startswith(_OF_A_QUEUE):
            # A queue or a gate leads to the queue's database. That changes all the time, and is no input of a call.
            return
        elif not is_a(value, (Path, ModuleType)):
            self.add(items_of(value))
            if is_a(value, _WRAPPERS):
                self.add(attributes_of(value).values())
            else:
                self._add_attributes(attributes_of(value))
            self.add_members(type(value))

    def _look_into_function(self, function: FunctionType) -> None:
        is_own, words = self._scope.has_function(function), set(words_of(function.__code__))
        self.add([function.__defaults__, function.__kwdefaults__])
        self._add_attributes(vars(function))
        self.add(variable.value for variable in variables_of(function, self._scope))
        if is_own:
            self._functions.append(function)
            self._words.update(words, function.__code__.co_freevars)
        if is_own or not is_standard(module_of_function(function)):
            self.allow(words)
            self._joined_names.update(joined_names_of(function.__code__))
        if is_own and words & REFLECTION:
            self._allows_all = True
            self.allow([name for name in self._set_aside if not name.startswith("__")])

    def _add_attributes(self, attributes: Mapping[str, object]) -> None:
        for name, value in attributes.items():
            if name in CONSTRUCTORS:
                # A constructor names every attribute. It has run already, unless the code reaches the class itself.
                continue
            if name in self._allowed or name in _IMPLICIT or (self._allows_all and not name.startswith("__")):
                self._left.append(value)
            else:
                self._set_aside[name].append(value)
