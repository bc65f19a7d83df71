"""The digests of the files that stand for something in memory, which cannot be taken apart.

One such thing is a module that the code imports inside a function, or uses as a value. It counts as a whole, with the
user's modules that it imports. Nothing is imported to find them, because an import may be slow or may have effects.
The other is an object that names the file it was loaded from.
"""

import ast
import hashlib
import os
import sys
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec, resolve_name
from pathlib import Path
from types import FunctionType
from typing import NamedTuple

from durable_queue._cache.code.instructions import imports_of
from durable_queue._cache.code.scope import Scope
from durable_queue._cache.files import state_of, with_digest
from durable_queue._core.util.objects import attributes_of


class _FirstLook(NamedTuple):
    """The digest that a file had when it was first looked at, and what had been loaded from it then."""

    digest: str
    holder: object


_first_looks: dict[str, _FirstLook] = {}


def modules_imported_by(function: FunctionType) -> Iterator[str]:
    """Yield the names that a function may import as modules. In ``from package import name``, that is the name too."""
    for imported in imports_of(function.__code__):
        with suppress(ImportError):
            module = resolve_name(imported, function.__globals__.get("__package__"))
            yield module
            yield from (f"{module}.{name}" for name in function.__code__.co_names)


def files_of_modules(names: Iterable[str], scope: Scope) -> dict[str, str]:
    """Return by name the files of the user's modules among these, and of those that they import at any depth."""
    files, seen, left = {}, {"", "__main__"}, list(names)
    while left:
        if (name := left.pop()) in seen:
            continue
        seen.add(name)
        if not scope.would_import(name) or (spec := _spec_of(name)) is None:
            continue
        left.append(name.rpartition(".")[0])
        if spec.has_location and spec.origin is not None and Path(spec.origin).is_file():
            files[name] = spec.origin
            package = name if spec.submodule_search_locations is not None else name.rpartition(".")[0]
            left += _imports_in(_source_of(spec.origin), package)
    return dict(sorted(files.items()))


def digest_of_module(name: str, file: str) -> str:
    """Return the digest of a module without its comments and its layout."""
    # A reload keeps the module, and gives it a new spec.
    spec = attributes_of(sys.modules.get(name)).get("__spec__")
    return _as_loaded(file, spec, lambda: _digest_of_source(_source_of(file)) or _digest_of_file(file))


def digest_of_source_file(file: str, holder: object) -> str:
    """Return the digest of the file that an object has been loaded from."""
    return _as_loaded(os.path.abspath(file), holder, lambda: _digest_of_file(file))  # noqa: PTH100 - as text


def _as_loaded(file: str, holder: object, take_digest: Callable[[], str]) -> str:
    """Return the digest that a file had when it was loaded into `holder`. That is None if it is not loaded yet."""
    first = _first_looks.get(file)
    if first is not None and holder is not None and first.holder is holder:
        return first.digest
    digest = take_digest()
    if first is not None and holder is not None and first.holder is None and first.digest != digest:
        # It has been both loaded and edited since, in an unknown order. So no other digest is to equal this one.
        digest = os.urandom(8).hex()
    _first_looks[file] = _FirstLook(digest, holder)
    return digest


def _spec_of(name: str) -> ModuleSpec | None:
    """Find a module without importing its packages, which `importlib.util.find_spec` would do."""
    if name in sys.modules:
        spec = attributes_of(sys.modules[name]).get("__spec__")
        return spec if isinstance(spec, ModuleSpec) else None
    package, _, last = name.rpartition(".")
    if not package:
        return find_spec(name)
    places = parent.submodule_search_locations if (parent := _spec_of(package)) else None
    # With the whole name, the finder would look for the package of a namespace among the loaded modules.
    return PathFinder.find_spec(last, list(places)) if places else None


def _source_of(file: str) -> bytes | None:
    return Path(file).read_bytes() if file.endswith(".py") else None


@lru_cache(maxsize=64)
def _tree_of(source: bytes | None) -> ast.Module | None:
    # A module that does not parse fails the call that imports it.
    with suppress(SyntaxError, ValueError), warnings.catch_warnings(action="ignore"):
        return None if source is None else ast.parse(source)
    return None


def _imports_in(source: bytes | None, package: str) -> Iterator[str]:
    for node in ast.walk(tree) if (tree := _tree_of(source)) else ():
        if isinstance(node, ast.Import):
            yield from (one.name for one in node.names)
        elif isinstance(node, ast.ImportFrom):
            with suppress(ImportError):
                module = resolve_name("." * node.level + (node.module or ""), package)
                yield module
                yield from (f"{module}.{one.name}" for one in node.names)


def _digest_of_source(source: bytes | None) -> str | None:
    return None if (tree := _tree_of(source)) is None else _short_digest(ast.dump(tree))


def _digest_of_file(file: str) -> str:
    state = with_digest(state_of(file, resolves=False))
    return _short_digest(state.digest or (state.size, state.modified))


def _short_digest(value: object) -> str:
    return hashlib.sha256(ascii(value).encode()).hexdigest()[:16]
