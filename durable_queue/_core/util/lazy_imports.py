"""Looks at the lazy imports of an application's module, and loads as few of them as it can."""

import logging
import sys
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from types import LazyImportType, ModuleType

logger = logging.getLogger("durable_queue")

FOLDERS_OF_PACKAGES = frozenset({"site-packages", "dist-packages"})


def target_of(value: object) -> str | None:
    """Return the full name of what a lazy import stands for, such as "time.sleep"; None for any other value."""
    # Only its text shows that name: <lazy_import 'time.sleep'>.
    return repr(value).split("'")[1] if type(value) is LazyImportType else None


def values_of(module: ModuleType) -> list[object]:
    """Return the globals of a module, for a search for tasks.

    Only loading tells whether a name is a task. So a name that is lazily imported from the application's own code is
    loaded. Whole modules, and the names of other packages, stay lazy.
    """
    return [
        value if (target := target_of(value)) is None else _own_value(target, module)
        for value in list(vars(module).values())
    ]


def _own_value(target: str, importer: ModuleType, seen: tuple[str, ...] = ()) -> object:
    """Return what a lazy import stands for, or None if it stays lazy."""
    source, _, name = target.rpartition(".")
    try:
        if not (source and _is_own(source.partition(".")[0], importer)):
            return None
        module = import_module(source)
        # Neither `resolve` nor `getattr`, which would load a submodule of that name.
        value = vars(module).get(name)
    except Exception as error:  # noqa: BLE001 - the import may be optional, and raises again where it is used
        logger.info("the search for tasks in %s leaves out %s: %r", importer.__name__, target, error)
        return None
    # A package may pass a name on with another lazy import. That of its own submodule leads back to itself.
    further = target_of(value)
    if further is None:
        return value
    return None if further in seen else _own_value(further, importer, (*seen, further))


def _is_own(package: str, importer: ModuleType) -> bool:
    """Whether a top-level package is that of a module, or is neither installed nor part of Python."""
    if package == (importer.__package__ or "").partition(".")[0]:
        return True
    if package in sys.stdlib_module_names or (spec := find_spec(package)) is None:
        return False
    places = spec.submodule_search_locations or [spec.origin or ""]
    return any(FOLDERS_OF_PACKAGES.isdisjoint(Path(place).parts) for place in places)
