"""Keeps the lazy import of a library from being loaded just to take a digest.

Such a global counts by the name that it imports. Python replaces the global at its first use, and whether that has
happened depends on which calls were hits. So the globals that were lazy are remembered, and keep counting by name.
"""

import sys
from collections.abc import Mapping
from types import LazyImportType, ModuleType
from typing import Any

from durable_queue._core.util.lazy_imports import target_of
from durable_queue._core.util.objects import attributes_of

_targets: dict[tuple[object, str], str] = {}
"""By the module and the name of a global, what it has stood for while it was lazy."""


def note_lazy_imports() -> None:
    """Remember the lazy globals of all loaded modules, before any task can use one."""
    for module in sys.modules.copy().values():
        # A module of another class may be loaded by `vars`.
        names = vars(module).copy() if type(module) is ModuleType else {}
        if LazyImportType in map(type, names.values()):
            for name in names:
                lazy_target(names, name)


def lazy_target(names: Mapping[str, Any], name: str) -> str | None:
    """Return the full name of what a global imports lazily, or has imported so; None for any other global."""
    value, key = names.get(name), (names.get("__name__"), name)
    if (target := target_of(value)) is not None:
        _targets[key] = target
        return target
    if (target := _targets.get(key)) is None or value is None:
        return None
    # The program may have assigned something else since.
    parent, _, last = target.rpartition(".")
    meant = sys.modules.get(target), sys.modules.get(name), attributes_of(sys.modules.get(parent)).get(last)
    return target if any(value is one for one in meant) else None
