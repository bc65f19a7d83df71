"""The source files of the repository, and what they import when they run."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from functools import cache
from pathlib import Path

ROOT = Path(__file__).parents[2]
PACKAGES = ("durable_queue", "durable_queue_sqlite", "contract_tests")


def files(package: str) -> list[Path]:
    """The Python files below a folder of the repository."""
    return sorted(path for path in (ROOT / package).rglob("*.py") if "__pycache__" not in path.parts)


def module_name(file: Path) -> str:
    """The dotted name under which a file is imported."""
    return ".".join(file.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")


MODULES = {module_name(file): file for package in PACKAGES for file in files(package)}
# Django dictates the names of an app's modules, and only Django imports those.
PUBLIC_MODULES = {
    name for name in MODULES if "._" not in name and not name.startswith("durable_queue.django.")
}
NEED_EXTRAS = {f"durable_queue.{name}" for name in ("dask", "django", "postgres", "telemetry", "web")}


@cache
def imports(file: Path, *, with_type_checking: bool = False) -> set[str]:
    """The names of the modules that a file imports anywhere. By default, imports for type checkers are left out."""
    found: set[str] = set()
    walk = ast.walk if with_type_checking else _statements
    for node in walk(ast.parse(file.read_text("utf-8"))):
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{file}: relative import"
            module = str(node.module)
            members = {f"{module}.{alias.name}" for alias in node.names}
            found |= members & MODULES.keys() or {module}
    return found


def _statements(node: ast.AST) -> Iterator[ast.AST]:
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.If) and "TYPE_CHECKING" in ast.unparse(child.test):
            continue
        yield child
        yield from _statements(child)
