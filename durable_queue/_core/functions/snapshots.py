"""Copies the arguments of a call when it is bound, so that later changes do not reach them (S1.6)."""

from collections.abc import Callable
from contextlib import suppress
from copy import copy, deepcopy
from typing import Any

from durable_queue._core.util.json_text import SCALARS
from durable_queue._core.util.placeholders import Placeholder
lazy from durable_queue._core.values.annotations import has_fields
lazy from durable_queue._core.values.round_trip import Comparison

# By name, because defining a task function must not load pathlib.
_PATHS = {("pathlib", "PosixPath"), ("pathlib", "WindowsPath")}


def snapshot(value: Any) -> Any:
    """Return a copy that lacks nothing, or else the value itself, which is then stored whole or refused."""
    kind = type(value)
    if kind in SCALARS or (kind.__module__, kind.__name__) in _PATHS:
        return value
    if kind in (list, dict) and SCALARS.issuperset(map(type, value if kind is list else value.values())):
        return value.copy()
    # The comparison would load attrs and cattrs, which a pool process mostly does without.
    with suppress(Exception):
        if _is_plain(value):
            return deepcopy(value)
    return _first_whole_copy(value, deepcopy, lambda _: _by_parts(value, {}))


def _is_plain(value: Any) -> bool:
    """Whether a value has only standard containers, scalars, paths and outputs."""
    left, seen = [value], set()
    while left:
        kind = type(part := left.pop())
        if kind in (list, tuple, set, dict):
            if id(part) not in seen:
                seen.add(id(part))
                left += [*part, *part.values()] if kind is dict else part
        elif not (
            kind in SCALARS or isinstance(part, Placeholder) or (kind.__module__, kind.__name__) in _PATHS
        ):
            return False
    return True


def _first_whole_copy(value: Any, *ways: Callable[[Any], Any]) -> Any:
    for way in ways:
        # The application's classes can raise anything.
        with suppress(Exception):
            if Comparison().difference(value, twin := way(value)) is None:
                return twin
    return value


def _by_parts(value: Any, twins: dict[int, Any]) -> Any:
    """Copy a value of which `deepcopy` loses a part, as with `__getstate__`, or refuses one. A lock is shared."""
    kind = type(value)
    if kind in (list, tuple, set):
        return kind(_by_parts(member, twins) for member in value)
    if kind is dict:
        return {key: _by_parts(member, twins) for key, member in value.items()}
    if id(value) not in twins:
        has_attributes = has_fields(kind) and hasattr(value, "__dict__")
        twin = twins[id(value)] = copy(value) if has_attributes else _first_whole_copy(value, deepcopy)
        if has_attributes:
            vars(twin).update(_by_parts(vars(value), twins))
    return twins[id(value)]
