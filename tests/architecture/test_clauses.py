"""Every promise of the documentation has a test that names it, and no test names a promise that does not exist."""

import ast
import re
from functools import cache
from pathlib import Path

import pytest

from tests.architecture.sources import PACKAGES, ROOT, files

CLAUSE = re.compile(r"\b[SC]\d+\.\d+\b")
DEFINED = re.compile(r"\*\*([SC]\d+\.\d+)\*\*")
PAGES = ("semantics.md", "storage-contract.md")


def defined(page: str) -> set[str]:
    """The clauses that a page of the reference states."""
    return set(DEFINED.findall((ROOT / "docs" / "reference" / page).read_text("utf-8")))


@cache
def cited_by_tests(file: Path) -> set[str]:
    """The clauses that the tests and model rules of a file cite in their own docstrings."""
    source = file.read_text("utf-8")
    texts = [
        ast.get_docstring(node) or ""
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and _proves(node)
    ]
    return {clause for text in texts for clause in CLAUSE.findall(text)}


def _proves(node: ast.FunctionDef | ast.AsyncFunctionDef) -> bool:
    decorators = {ast.unparse(decorator).split("(")[0] for decorator in node.decorator_list}
    return node.name.startswith("test_") or bool(decorators & {"rule", "invariant"})


@pytest.mark.parametrize("page", PAGES)
def test_every_clause_is_cited_by_a_test(page):
    """Whoever reads a promise finds its proof by its number."""
    clauses = defined(page)
    cited = {
        clause
        for folder in ("tests", "contract_tests")
        for file in files(folder)
        for clause in cited_by_tests(file)
    }
    missing = clauses - cited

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


def _order(clause: str) -> tuple[str, int, int]:
    section, number = clause[1:].split(".")
    return clause[0], int(section), int(number)
