"""Look into an object without running its code.

A global may be a lazy proxy, which connects to a server when it is asked for any attribute, even by `isinstance`.
"""

import struct
import sys
import types
from collections import deque
from contextlib import suppress
from types import FunctionType, GetSetDescriptorType, MappingProxyType, MemberDescriptorType
from typing import Any

_MAY_BE_SUBCLASSED = 1 << 10
"""``Py_TPFLAGS_BASETYPE``."""

_POINTER = struct.calcsize("P")
_COLLECTIONS: tuple[Any, ...] = (list, tuple, deque, set, frozenset)

MAPPINGS: tuple[Any, ...] = (dict, MappingProxyType, frozendict)


def is_a(value: object, kinds: Any) -> bool:
    """Like `isinstance`, but the value is not asked for its class."""
    return issubclass(type(value), kinds)


def loaded(*names: str) -> tuple[type, ...]:
    """Return those of these classes whose module is imported. The others can have no instances."""
    places = (name.rpartition(".") for name in names)
    found = (
        _globals_of(sys.modules.get(module)).get(name) for module, _, name in places if module in sys.modules
    )
    return tuple(one for one in found if is_a(one, type))  # type: ignore[misc]


def _globals_of(module: object) -> dict[str, Any]:
    # A module of another class may be lazy, and would then be imported by `vars`.
    return vars(module) if type(module) is types.ModuleType else attributes_of(module)


def body_of(kind: type) -> dict[str, Any]:
    """Return what a class itself defines."""
    return dict(type.__getattribute__(kind, "__dict__"))


def lineage_of(kind: type) -> tuple[type, ...]:
    """Return a class and its bases, in the order of lookup."""
    return type.__getattribute__(kind, "__mro__")  # type: ignore[no-any-return]


def inherited(kind: type, name: str) -> Any:
    """Return what a class or one of its bases defines under a name, or None."""
    bodies = (type.__getattribute__(base, "__dict__") for base in lineage_of(kind))
    return next((body[name] for body in bodies if name in body), None)


def attributes_of(value: object) -> dict[str, Any]:
    """Return what an instance holds in its slots and its ``__dict__``."""
    found = {}
    for name, slot in _slots_of(type(value)):
        with suppress(AttributeError, TypeError):
            found[name] = slot.__get__(value)
    if is_a(holder := inherited(type(value), "__dict__"), (GetSetDescriptorType, MemberDescriptorType)):
        found.update(holder.__get__(value))
    return found


def _slots_of(kind: type) -> list[tuple[str, MemberDescriptorType]]:
    # Nuitka derives its functions from Python's, which allows no subclass, and gives them another layout in memory.
    # Reading a slot of such a base would crash the process.
    return [
        (name, slot)
        for base in lineage_of(kind)[:-1]
        if base is kind or type.__getattribute__(base, "__flags__") & _MAY_BE_SUBCLASSED
        for name, slot in type.__getattribute__(base, "__dict__").items()
        if type(slot) is MemberDescriptorType and name not in ("__dict__", "__weakref__")
    ]


def has_hidden_state(kind: type) -> bool:
    """Whether an instance is larger than its attributes, and so keeps data in C, as a `struct.Struct` does."""
    size, *offsets = (
        type.__getattribute__(kind, name) for name in ("__basicsize__", "__dictoffset__", "__weakrefoffset__")
    )
    pointers = len(_slots_of(kind)) + sum(offset > 0 for offset in offsets)
    return bool(size > object.__basicsize__ + pointers * _POINTER)


def items_of(value: object) -> list[object]:
    """Return what a collection holds, without calling the methods that a subclass overrides."""
    for base in _COLLECTIONS:
        if is_a(value, base):
            return list(base.__iter__(value))
    for base in MAPPINGS:
        if is_a(value, base):
            return [*base.keys(value), *base.values(value)]
    return []


def imported(value: Any) -> Any:
    """Return what a lazy import stands for, and any other value as it is."""
    return value.resolve() if type(value) is types.LazyImportType else value


def is_compiled(value: object) -> bool:
    """Whether this is a function that Nuitka or Cython has made of Python code."""
    return (
        type(value) is not FunctionType and type(inherited(type(value), "__code__")) is GetSetDescriptorType
    )


def module_name(name: object) -> str:
    """Return the name that a module has in every process: a spawned one has another for the main module."""
    return "" if type(name) is not str else "__main__" if name == "__mp_main__" else name


def module_of_function(function: FunctionType) -> str:
    """Return the module of a function. Its globals are asked, because `functools.wraps` overwrites ``__module__``."""
    return module_name(function.__globals__.get("__name__"))


def is_standard(module: str) -> bool:
    """Whether this is the name of a module of the standard library."""
    return module.partition(".")[0] in sys.stdlib_module_names


def module_of(kind: type) -> str:
    """Return the name of the module that defines a class."""
    return module_name(vars(type)["__module__"].__get__(kind))


def name_of(kind: type) -> str:
    """Return the name of a class within its module."""
    return vars(type)["__qualname__"].__get__(kind)  # type: ignore[no-any-return]
