"""No files import each other in a circle. The contracts in pyproject.toml see only circles within one package."""

import ast
from graphlib import CycleError, TopologicalSorter

import pytest

import durable_queue
from tests.architecture.sources import MODULES, imports

pytestmark = pytest.mark.slow

EXCEPTIONS = {("durable_queue.errors", "durable_queue.tasks")}  # one annotation

HOMES = {
    name: f"durable_queue.{module}"
    for module, names in durable_queue._NAMES_BY_MODULE.items()
    for name in (module, *names.split())
}
"""The module that the package loads for each of its names."""


def needs(file):
    """The modules that a file imports, in any way. The package stands for the names that are taken from it."""
    taken = names_from_package(ast.parse(file.read_text("utf-8")))
    modules = imports(file, with_type_checking=True) | {HOMES.get(name) for name in taken}
    return (modules & MODULES.keys()) - {"durable_queue"}


def names_from_package(node):
    """An annotation such as `durable_queue.DurableQueue` loads nothing, and does not count."""
    if isinstance(node, ast.ImportFrom) and node.module == "durable_queue":
        yield from (alias.name for alias in node.names)
    elif isinstance(node, ast.Attribute) and getattr(node.value, "id", None) == "durable_queue":
        yield node.attr
    annotations = getattr(node, "annotation", None), getattr(node, "returns", None)
    for child in ast.iter_child_nodes(node):
        if child not in annotations:
            yield from names_from_package(child)


def test_no_files_import_each_other_in_a_circle():
    graph = {name: needs(file) for name, file in MODULES.items()}
    for importer, imported in EXCEPTIONS:
        graph[importer].remove(imported)

    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        pytest.fail(" -> ".join(reversed(error.args[1])), pytrace=False)
