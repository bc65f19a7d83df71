"""The digests that earlier releases have stored.

They must stay the same, byte for byte. Otherwise an upgrade would repeat cached calls. Release 0.4.0 had one digest for
each function, and the subclasses here leave out whatever it did not look at. The few differences within a loop are
branches on `Scope.as_in_0_4_0`.
"""

import os
import sys
from collections import OrderedDict
from collections.abc import Iterator
from functools import cached_property
from types import FunctionType, MappingProxyType, ModuleType
from typing import Any

from durable_queue._cache.code.definitions import (
    Description,
    annotations_of,
    is_hash_of_attrs,
    marks_of,
    members_of,
)
from durable_queue._cache.code.library_names import module_in_digests
from durable_queue._cache.code.parts import Parts
from durable_queue._cache.code.reach import reach_of
from durable_queue._cache.code.scope import Scope
from durable_queue._cache.code.values import Describer, is_setting
from durable_queue._cache.code.variables import all_globals_of, look_up, names_in_environment, reads_of
from durable_queue._cache.code.walk import Walk
from durable_queue._core.functions.calls import Declaration
from durable_queue._core.util.held_paths import paths_among
from durable_queue._core.util.objects import is_a, lineage_of, module_of, module_of_function, name_of


class _LoadingScope(Scope):
    loads_libraries = True


class PartsOf090(Parts):
    """The parts as the releases from 0.5.0 to 0.9.0 saw them. Those carried out every lazy import."""

    scope_class = _LoadingScope


class _EarlierScope(_LoadingScope):
    """Only the modules of the function and of its instance counted."""

    as_in_0_4_0 = True

    def _has(self, module: str, _file: object, /) -> bool:
        return module in self.homes


class _EarlierDescriber(Describer):
    """A function or a class had no named parts, so its description has all that it reads."""

    _mappings = (OrderedDict, dict, MappingProxyType)
    _builtin_methods = ()

    def describe(self, value: Any) -> Description:
        if type(value) is FunctionType:
            return _describe_function(value, self._scope)
        if is_a(value, type):
            return _describe_class(value, self._scope)
        return super().describe(value)

    def _version_of(self, declaration: Declaration) -> object:
        return declaration.options.get("version")

    def _counts_as_function(self, value: object, _attributes: dict[str, Any], /) -> bool:
        return callable(value)

    def _is_lazy_client(self, *_: object) -> bool:
        return False

    def _are_settings(self, attributes: dict[str, Any]) -> bool:
        return all(map(is_setting, attributes.values()))


class EarlierCode(Walk):
    """What 0.4.0 saw of a function or a class.

    Attributes:
        whole: the digest of its code and globals.
    """

    _describer_class = _EarlierDescriber

    def __init__(self, root: object) -> None:
        super().__init__(_EarlierScope(root), repr(sys.version_info[:2]).encode())
        self._root = root
        self._functions: list[FunctionType] = []
        self.whole = self.digest(root).hex()

    def describe(self, value: object) -> Description:
        if type(value) is FunctionType:
            self._functions.append(value)
        return super().describe(value)

    @cached_property
    def paths(self) -> list[str]:
        """The paths that it saw in globals."""
        try:
            return paths_among(path for path, _ in reach_of(self._root, self._functions, self.scope).paths)
        except Exception:  # noqa: BLE001 - a global can be anything
            return []


def _describe_function(function: FunctionType, scope: Scope) -> Description:
    code, read = function.__code__, tuple(_variables_of(function, scope))
    if not scope.has_function(function):
        module = module_in_digests(module_of_function(function), code.co_qualname)
        return f"function {module} {code.co_qualname}", (*marks_of(function), *read)
    if is_hash_of_attrs(code):
        return "hash of attrs", ()
    return f"function {function.__qualname__}", (
        code,
        function.__doc__,
        function.__defaults__,
        tuple((function.__kwdefaults__ or {}).items()),
        tuple(vars(function).items()),
        annotations_of(function, scope.homes.values(), scope),
        *read,
    )


def _describe_class(kind: type, scope: Scope) -> Description:
    module, name = module_of(kind), name_of(kind)
    if module not in scope:
        return f"class {module_in_digests(module, name)} {name}", ()
    members = tuple(members_of(kind))
    annotations = annotations_of(kind, scope.homes.values(), scope)
    return f"class {name}", (type(kind), lineage_of(kind)[1:], annotations, members)


def _variables_of(function: FunctionType, scope: Scope) -> Iterator[object]:
    values = []
    for use, variable in reads_of(function, scope):
        if variable is None:
            yield all_globals_of(function, scope)
            continue
        whole, value = look_up(function, use, scope), variable.value
        is_setting_of_module = is_a(whole, ModuleType) and not (callable(value) or is_a(value, ModuleType))
        values.append((whole, value) if is_setting_of_module else value)
        yield use.name, values[-1]
    if (names := names_in_environment(function, scope, values)) is not None:
        yield tuple((name, os.environ[name]) for name in names)
