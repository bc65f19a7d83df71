"""Look into an object without running its code.

A global may be a lazy proxy, which connects to a server when it is asked for any attribute, even by `isinstance`.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from types import GetSetDescriptorType, MemberDescriptorType
from typing import Any


def is_a(value: object, kinds: Any) -> bool:
    """Like `isinstance`, but the value is not asked for its class."""
    return issubclass(type(value), kinds)


def loaded(*names: str) -> tuple[type, ...]:
    """Return those of these classes whose module is imported. The others can have no instances."""
    places = (name.rpartition(".") for name in names)
    found = (attributes_of(sys.modules.get(module)).get(name) for module, _, name in places)
    return tuple(one for one in found if is_a(one, type))  # type: ignore[misc]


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
    for base in lineage_of(type(value))[:-1]:
        for name, slot in body_of(base).items():
            if type(slot) is MemberDescriptorType and name not in ("__dict__", "__weakref__"):
                with suppress(AttributeError, TypeError):
                    found[name] = slot.__get__(value)
    if is_a(holder := inherited(type(value), "__dict__"), (GetSetDescriptorType, MemberDescriptorType)):
        found.update(holder.__get__(value))
    return found


def module_name(name: object) -> str:
    """Return the name that a module has in every process: a spawned one has another for the main module."""
    return "" if type(name) is not str else "__main__" if name == "__mp_main__" else name


def module_of(kind: type) -> str:
    """Return the name of the module that defines a class."""
    return module_name(vars(type)["__module__"].__get__(kind))


def name_of(kind: type) -> str:
    """Return the name of a class within its module."""
    return vars(type)["__qualname__"].__get__(kind)  # type: ignore[no-any-return]
