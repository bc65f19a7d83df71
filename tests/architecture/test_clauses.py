"""Every clause of the documentation is cited by a test, and no text cites a clause that does not exist.

These checks cannot tell whether a test proves the clause that it cites. That is left to its author and its reviewer.
"""

import ast
import inspect
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from contract_tests import QueueStorageContract
from tests.architecture.sources import PACKAGES, ROOT, files

pytestmark = pytest.mark.slow

CLAUSE = re.compile(r"\b[SC]\d+\.\d+\b")
DEFINED = re.compile(r"\*\*([SC]\d+\.\d+)\*\*")
SWITCHED_OFF = re.compile(r"\bmark\.(skip|xfail)\b|\bmark\.skipif\(True\b")
PAGES = ("semantics.md", "storage-contract.md")


def defined(page: str) -> set[str]:
    """The clauses that a page states."""
    return set(DEFINED.findall((ROOT / "docs" / "maintainers" / page).read_text("utf-8")))


@cache
def cited_by_tests() -> set[str]:
    """The clauses in the docstrings of the tests that pytest collects and that are not switched off."""
    # The source is read, because a module may need packages that are not installed here.
    tests = [
        test for file in files("tests") if file.name.startswith("test_") for test in _tests_in(_parse(file))
    ]
    # A class of the contract counts only if `QueueStorageContract` inherits from it.
    for name, method in inspect.getmembers(QueueStorageContract, inspect.isfunction):
        if name.startswith("test_"):
            tests += _tests_in(ast.parse(f"if True:\n{inspect.getsource(method)}").body[0])
    return {clause for test in tests for clause in CLAUSE.findall(ast.get_docstring(test) or "")}


def _parse(file: Path) -> ast.Module:
    return ast.parse(file.read_text("utf-8"))


def _tests_in(scope: ast.AST) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef]:
    if _is_switched_off(scope):
        return
    # A later definition replaces an earlier one of the same name.
    kinds = ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef
    for name, node in {node.name: node for node in scope.body if isinstance(node, kinds)}.items():
        if isinstance(node, ast.ClassDef):
            if name.startswith("Test"):
                yield from _tests_in(node)
        elif name.startswith("test_") and not _is_switched_off(node):
            yield node


def _is_switched_off(node: ast.AST) -> bool:
    """Whether a module, class or function is skipped or expected to fail, whatever the system."""
    marks = [ast.unparse(decorator) for decorator in getattr(node, "decorator_list", ())]
    statements = [ast.unparse(one) for one in node.body if isinstance(one, ast.Assign | ast.Expr)]
    marks += [statement for statement in statements if statement.startswith("pytestmark =")]
    is_left_at_once = any(statement.startswith(("pytest.skip(", "pytest.xfail(")) for statement in statements)
    return is_left_at_once or any(map(SWITCHED_OFF.search, marks))


@pytest.mark.parametrize("page", PAGES)
def test_every_clause_is_cited_by_a_test_that_is_not_switched_off(page):
    """Whoever reads a promise finds a test by its number. The test may still be skipped under a condition."""
    clauses = defined(page)
    missing = clauses - cited_by_tests()

    assert clauses, "the page states no clause: is its form **S1.1** still?"
    assert not missing, f"no test cites {', '.join(sorted(missing, key=_order))}"


def test_every_clause_that_is_cited_stands_on_a_page():
    """A number that stands nowhere is a mistake of writing, or a promise that was taken back."""
    clauses = set().union(*map(defined, PAGES))
    wrong = {
        f"{file.relative_to(ROOT)}: {clause}"
        for folder in (*PACKAGES, "tests", "docs")
        for file in [*files(folder), *(ROOT / folder).rglob("*.md")]
        for clause in CLAUSE.findall(file.read_text("utf-8"))
        if clause not in clauses
    }

    assert sorted(wrong) == []


def test_the_promises_describe_no_warning():
    """A warning belongs on its own page, which promises nothing. `warning` is also a field of the health."""
    promises = (ROOT / "docs" / "maintainers" / "semantics.md").read_text("utf-8")

    assert re.findall(r"(?i).{0,40}\bwarn(?!ing`|ings\.md).{0,40}", promises) == []


def _order(clause: str) -> tuple[str, int, int]:
    section, number = clause[1:].split(".")
    return clause[0], int(section), int(number)
