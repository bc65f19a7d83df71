"""The contract notices what is broken: each mutant fails the area that is about its fault."""

from __future__ import annotations

from collections import defaultdict

import pytest

import contract_tests
from tests.contract.mutants import AREA_OF, children, queries, read_ahead, writes

pytestmark = [pytest.mark.slow, pytest.mark.long]


class Outcomes:
    """A plugin that keeps, of each mutant, the tests of the area that has to notice, and their outcomes."""

    def __init__(self) -> None:
        self.failed: dict[str, list[str]] = defaultdict(list)
        self.passed: dict[str, list[str]] = defaultdict(list)

    @pytest.hookimpl
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        items[:] = [item for item in items if _is_wanted(item.nodeid)]

    @pytest.hookimpl
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        _, case, test = report.nodeid.split("::")
        if report.when == "call" and report.failed:
            self.failed[case].append(test)
        elif report.when == "call" and report.passed:
            self.passed[case].append(test)


def _is_wanted(node_id: str) -> bool:
    _, case, test = node_id.split("::")
    return case not in AREA_OF or hasattr(
        getattr(contract_tests, f"{AREA_OF[case].title()}Area"), test.partition("[")[0]
    )


@pytest.fixture(scope="module")
def outcomes() -> Outcomes:
    """Run the contract on all mutants, once."""
    plugin = Outcomes()
    options = ["-q", "-p", "no:cacheprovider", "--no-header", "--tb=no"]
    # The outer run has imported the plugins already.
    options += ["-W", "ignore::pytest.PytestAssertRewriteWarning"]
    broken = [module.__file__ for module in (children, queries, read_ahead, writes)]
    pytest.main([*broken, *options], plugins=[plugin])
    return plugin


@pytest.mark.parametrize("case", sorted(AREA_OF))
def test_a_mutant_fails(case: str, outcomes: Outcomes) -> None:
    """A storage with one fault fails at least one test of the area that is about it."""
    assert outcomes.failed[case] != []


def test_an_unbroken_storage_passes(outcomes: Outcomes) -> None:
    """The reference storage, run in the same way, fails nothing."""
    assert outcomes.failed["TestUnbroken"] == []
    assert len(outcomes.passed["TestUnbroken"]) > 80
