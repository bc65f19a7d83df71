"""The variables in the closure of a function, as far as a digest counts them."""

from contextlib import suppress
from types import FunctionType
from typing import Any, ParamSpec, TypeVar

from durable_queue._cache.code.library_names import OUR_PACKAGES
from durable_queue._core.util.objects import is_a, module_of_function


def cells_of(function: FunctionType) -> dict[str, Any]:
    """Return the variables of a function's closure."""
    cells = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # The variable has no value yet.
            cells[name] = cell.cell_contents
    # Annotations get the raw body of their class, with its line number.
    cells.pop("__classdict__", None)
    if module_of_function(function).partition(".")[0] in OUR_PACKAGES:
        # Neither changes a result: whether the function that `task` has wrapped is cached, and our type parameters.
        cells.pop("cached_name", None)
        return {name: value for name, value in cells.items() if not is_a(value, (TypeVar, ParamSpec))}
    return cells
