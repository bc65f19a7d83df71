"""Which modules count as the code of a cached function: its own module, and all others that the user has written."""

import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from importlib.util import find_spec
from pathlib import PurePath
from types import FunctionType, MethodType
from typing import Any

from durable_queue._cache.code.closures import cells_of
from durable_queue._cache.code.lazy_names import lazy_target
from durable_queue._cache.code.library_names import OUR_PACKAGES
from durable_queue._core.functions.methods import BoundTaskMethod, TaskMethod
from durable_queue._core.util.loaded_modules import file_name_of
from durable_queue._core.util.objects import (
    attributes_of,
    imported,
    inherited,
    is_a,
    is_compiled,
    is_standard,
    module_name,
    module_of,
    module_of_function,
)

_FOLDERS_OF_LIBRARIES = {"site-packages", "dist-packages"}
_STANDARD_LIBRARY = PurePath(getattr(os, "__file__", "")).parent


ABSENT = sentinel("ABSENT")
"""Stands for a `cached_property` that has no value yet."""


class Unloaded:
    """Stands for a lazy import that is not carried out. It counts by the name that it imports."""

    def __init__(self, target: str) -> None:
        self.target = target


class Scope:
    """What is taken apart to compare one function or class. All other functions and classes count by their names.

    Args:
        root: the function with its decorators, or the class.

    Attributes:
        homes: the globals of the function's module and of the module of a method's instance, by the module's name.
        layers: the function and the functions that its decorators have wrapped around it.
        instance: the instance of a method, or the object that is called; otherwise None.
        has_bytecode: False if the function was compiled to machine code.
        blank_attributes: by the id of an object and a name, the value that counts for an attribute; see `blanks`.
        has_met_unloaded: whether `global_in` has returned an `Unloaded`.
        follows_namespaces: whether a folder of the user's without ``__init__.py`` counts as the user's package.
        loads_libraries: whether the lazy import of a library is carried out.
        as_in_0_4_0: True only for a subclass in `earlier_releases`.
    """

    has_met_unloaded = follows_namespaces = loads_libraries = as_in_0_4_0 = False

    def __init__(self, root: object) -> None:
        self.homes: dict[str, Mapping[str, Any]] = {}
        self.layers: list[FunctionType] = []
        self.instance: object = None
        self.has_bytecode = True
        self.blank_attributes: dict[tuple[int, str], object] = {}
        self._unwrap(root)
        self._packages = {name.partition(".")[0] for name in self.homes}
        self._known: dict[str, bool] = {}

    def __contains__(self, module: str) -> bool:
        """Whether the code of the module with this name counts."""
        if module not in self._known:
            self._known[module] = self._has(module, file_name_of(sys.modules.get(module)))
        return self._known[module]

    def has_function(self, function: FunctionType) -> bool:
        """Whether the code of a function counts. Its module may have been loaded without a place in `sys.modules`."""
        return self.has_globals(function.__globals__)

    def has_globals(self, names: Mapping[str, Any]) -> bool:
        """Whether the code of the module with these globals counts."""
        module = module_name(names.get("__name__"))
        if self.follows_namespaces and "__path__" in names and names.get("__file__") is None:
            return self.would_import(module)
        return module in self if module in sys.modules else self._has(module, names.get("__file__"))

    def global_in(self, names: Mapping[str, Any], name: str) -> Any:
        """Return the value of a global. A lazy import is carried out only if it is of the user's own code."""
        target = None if self.loads_libraries else lazy_target(names, name)
        if target is None:
            return imported(names.get(name))
        if self.would_import(target):
            # The import may be optional, and raises again where it is used.
            with suppress(ImportError):
                return imported(names.get(name))
        self.has_met_unloaded = True
        return Unloaded(target)

    def would_import(self, module: str) -> bool:
        """Whether an import of this module would give code that counts. Nothing is imported."""
        package = module.partition(".")[0]
        if package in sys.modules and file_name_of(sys.modules[package]) is not None:
            return package in self
        try:
            spec = find_spec(package)
        except ImportError, ValueError:
            return package in self
        places = [] if spec is None else spec.submodule_search_locations or []
        files = [spec.origin] if spec and spec.origin else [f"{place}/__init__.py" for place in places]
        return any(self._has(package, file) for file in files)

    def _has(self, module: str, file: object, /) -> bool:
        if module in self.homes:
            return True
        package = module.partition(".")[0]
        if package in OUR_PACKAGES:
            return False
        # A frozen program has its libraries in the same folder as its own modules.
        return package in self._packages or (not getattr(sys, "frozen", False) and _is_of_user(module, file))

    def _unwrap(self, root: object) -> None:
        """Find the function beneath the decorators, and the instance of a method."""
        waiting: list[Any] = [root]
        seen = {}
        while waiting:
            one = waiting.pop()
            if id(one) in seen:
                continue
            seen[id(one)] = one
            attributes = attributes_of(one)
            if type(one) is FunctionType:
                self.layers.append(one)
            if "__wrapped__" in attributes:
                waiting.append(attributes["__wrapped__"])
            elif is_compiled(one):
                self.has_bytecode = False
            elif is_a(one, (MethodType, partial, TaskMethod, BoundTaskMethod)):
                if is_a(one, MethodType) and not is_a(one.__self__, type):
                    self.instance = one.__self__
                parts = [value for name, value in attributes.items() if name not in ("args", "keywords")]
                # Nuitka has a class of its own for bound methods, whose slots cannot be listed.
                waiting += parts or [one.__func__]
            elif type(one) is FunctionType:
                self.homes[module_of_function(one)] = one.__globals__
                # A decorator without `functools.wraps` has the function only in its closure.
                waiting += [value for value in cells_of(one).values() if is_a(value, FunctionType)]
            else:
                module = module_of(one if is_a(one, type) else type(one))
                if not is_standard(module) or module == "__main__":
                    self.homes.setdefault(module, attributes_of(sys.modules.get(module)))
                call = inherited(type(one), "__call__")
                if is_a(call, FunctionType) and (self.as_in_0_4_0 or not is_a(one, type)):
                    waiting.append(call)
                    self.instance = one if self.instance is None else self.instance


def _is_of_user(module: str, file: object) -> bool:
    """Whether a module's file lies outside the standard library and the installed packages."""
    # On Windows, the extension modules of the standard library have a folder of their own.
    if type(file) is not str or (is_standard(module) and not file.endswith(".py")):
        return False
    path = PurePath(file)
    return _FOLDERS_OF_LIBRARIES.isdisjoint(path.parts) and not path.is_relative_to(_STANDARD_LIBRARY)
