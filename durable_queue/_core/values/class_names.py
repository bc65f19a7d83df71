"""The names by which tags know classes and sentinels. A name never imports a module, and its lookup runs no code."""

import sys
from pathlib import Path
from typing import Any

_MAIN = ("__main__", "__mp_main__")


def name_of(module: str, path: str) -> str:
    """Return the name of something in a module. The main module has the name under which a worker would import it."""
    return f"{_importable(module)}:{path}"


def _importable(module: str) -> str:
    if module not in _MAIN:
        return module
    main = getattr(sys.modules.get(module), "__dict__", {})
    return getattr(main.get("__spec__"), "name", None) or Path(main.get("__file__") or module).stem


def find(name: str) -> Any:
    """Return what a loaded module has under a name; None if nothing."""
    module, _, path = name.partition(":")
    # The main module first, because a script may import itself once more.
    candidates = ["__main__", module] if _importable("__main__") == module else [module]
    # One process may have started the script with ``-m``, and the other by its path.
    file = Path(_namespace_of(sys.modules.get("__main__")).get("__file__") or "")
    if f"/{file.absolute().as_posix()}".endswith(f"/{module.replace('.', '/')}.py"):
        candidates.append("__main__")
    for candidate in candidates:
        found: Any = sys.modules.get(candidate)
        for step in path.split("."):
            found = _namespace_of(found).get(step)
        if found is not None:
            return found
    return None


def _namespace_of(holder: object) -> Any:
    """Return the names in a module or a class. `getattr` would resolve a lazy import, or call a `__getattr__`."""
    for kind in type, type(sys):
        if issubclass(type(holder), kind):
            return vars(kind)["__dict__"].__get__(holder)
    return {}
