"""Finds the paths at any depth of a value."""

import os
from collections import deque
from collections.abc import Iterable, Mapping
from datetime import date, time, timedelta
from pathlib import Path, PurePath
from types import FunctionType, ModuleType

from durable_queue._core.util.json_text import SCALARS, is_flat
from durable_queue._core.util.objects import attributes_of

_COLLECTIONS = (list, tuple, set, frozenset, deque)
_WITHOUT_PATHS = (str, bytes, int, float, date, time, timedelta, PurePath, type, FunctionType, ModuleType)


def paths_in(root: object) -> list[str]:
    """Return each `Path` at any depth of a value, once."""
    return paths_among(parts_of(root))


def paths_among(values: Iterable[object]) -> list[str]:
    """Return each `Path` among some values, once. One that begins with ``~`` also stands for its expansion."""
    paths = [os.fspath(value) for value in values if isinstance(value, Path)]
    return list(dict.fromkeys([*paths, *map(os.path.expanduser, paths)])) if paths else []


def parts_of(root: object) -> list[object]:
    """Return a value and all that it holds at any depth, except numbers, texts and None."""
    # The values are kept, so that no later one gets the same address.
    seen: dict[int, object] = {}
    left = [root]
    while left:
        value = left.pop()
        if type(value) in SCALARS or id(value) in seen:
            continue
        seen[id(value)] = value
        if not is_flat(value):
            left += members_of(value)
    return list(seen.values())


def members_of(value: object) -> Iterable[object]:
    """Return what a value holds directly."""
    if isinstance(value, Mapping):
        return [*value.keys(), *value.values()]
    if isinstance(value, _COLLECTIONS):
        return value
    return () if isinstance(value, _WITHOUT_PATHS) else attributes_of(value).values()
