"""How another process imports a handler: after the initializer, and by a name that decorators may have taken."""

import inspect
import pickle
import sys
from collections.abc import Callable
from functools import reduce
from typing import Any, ClassVar

import attrs

MAX_WRAPPERS = 100


@attrs.frozen
class Initializer:
    """Calls a function when it is unpickled, unless that has already succeeded in this process."""

    function: Callable[[], object]
    has_run: ClassVar[bool] = False

    def __reduce__(self) -> tuple[Any, ...]:
        return _initialize, (self.function,)


def _initialize(function: Callable[[], object]) -> None:
    if not Initializer.has_run:
        function()
        Initializer.has_run = True


@attrs.frozen
class Wrapped:
    """Pickles as the function under some decorators, whose name is that of the outermost one."""

    outermost: object
    depth: int

    def __reduce__(self) -> tuple[Any, ...]:
        return _layer, (self.outermost, self.depth)


def _layer(outermost: object, depth: int) -> object:
    return _layers(outermost)[depth]


def _layers(function: Any) -> list[object]:
    """Return a function, followed by those that it wraps."""
    layers = [function]
    while hasattr(layers[-1], "__wrapped__") and len(layers) < MAX_WRAPPERS:
        layers.append(layers[-1].__wrapped__)
    return layers


def _under_name_of(value: Any) -> list[object]:
    """Return the layers of what the module of a function or class has under its name."""
    try:
        return _layers(reduce(getattr, value.__qualname__.split("."), sys.modules[value.__module__]))
    except AttributeError, KeyError:
        return []


def importable(handler: object) -> object:
    """Return what to pickle for a handler that may have been decorated further after its registration."""
    layers = _under_name_of(handler)
    depth = next((index for index, layer in enumerate(layers) if layer is handler), 0)
    return Wrapped(layers[0], depth) if depth else handler


def is_being_defined(value: object) -> bool:
    """Whether a function or class is about to get its name in its module, as under a decorator that registers it."""
    if "<" in getattr(value, "__qualname__", "<") or inspect.ismethod(value):
        return False
    return _under_name_of(value)[-1:] != _layers(value)[-1:]


def import_problem(value: object) -> str | None:
    """Return why another process cannot get a handler or class, and what to do; None if it can."""
    if is_being_defined(value):
        return None
    try:
        pickle.dumps(importable(value))
    except Exception as error:  # noqa: BLE001 - `__reduce__` may raise anything
        name = getattr(value, "__qualname__", "")
        if "<" in name:
            return (
                f"{name} is local or a lambda; use functools.wraps in its decorators, "
                "and define it at the top level of a module"
            )
        if hasattr(value, "__wrapped__") and not inspect.ismethod(value):
            return f"it would find {name} without its wrapper; write the decorator with @ above that function"
        return f"it cannot be pickled ({error}); define it at the top level of a module"
    return None
