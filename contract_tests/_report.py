"""What a run tells an adapter's author: what a failed test expected, and at the end what was not checked."""

from __future__ import annotations

import sys
from collections import defaultdict
from typing import NoReturn

import pytest

from durable_queue.storage import Capability

_NEVER_CHECKED = (
    "No test can check a loss of power or the speed of a query. For the whole list, see "
    '"What the tests do not check" in the storage contract.'
)


class Gap(pytest.skip.Exception):  # type: ignore[misc, name-defined]  # pytest has no other name for it
    """A skip that the report lists. A plain skip says that a test does not apply, and is not listed.

    Attributes:
        undeclared: the capability whose absence is the reason, or None.
    """

    def __init__(self, reason: str, *, undeclared: Capability | None = None) -> None:
        super().__init__(reason)
        self.undeclared = undeclared


def not_checked(what: str, remedy: str) -> NoReturn:
    """Skip the test, and say which fixture or setting would run it."""
    raise Gap(f"Not checked: {what}. {remedy}.")


def lacks(what: str, loss: str) -> NoReturn:
    """Skip the test of something optional that the adapter does without, and say what its users lose."""
    raise Gap(f"Lacks {what}. {loss}.")


class Report:
    """A plugin of pytest for the tests of one base class."""

    NAME = "storage-contract-report"

    def __init__(self, contract: type) -> None:
        self._contract = contract
        self._reasons: dict[str, set[str]] = defaultdict(set)
        self._undeclared: dict[str, Capability] = defaultdict(lambda: Capability.NONE)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> None:
        if call.when != "call" or call.excinfo is None or not isinstance(item, pytest.Function):
            return
        error, test_class = call.excinfo.value, item.nodeid.partition(f"::{item.name}")[0]
        if isinstance(error, Gap) and error.undeclared:
            self._undeclared[test_class] |= error.undeclared
        elif isinstance(error, Gap):
            self._reasons[test_class].add(str(error))
        elif isinstance(item.instance, self._contract) and item.function.__doc__:
            error.add_note(f"Expected by {item.function.__doc__.strip()}")

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        lines = []
        for test_class in sorted({*self._reasons, *self._undeclared}):
            lines += [test_class, *(f"  {reason}" for reason in sorted(self._reasons[test_class]))]
            if names := ", ".join(str(one.name) for one in self._undeclared[test_class]):
                lines.append(f"  Not declared, and so not checked: {names}.")
        text = "\n".join([*lines, _NEVER_CHECKED])
        if hasattr(terminalreporter.config, "workerinput"):
            # Under pytest-xdist only the workers load this plugin, and only their stderr reaches the terminal.
            sys.stderr.write(f"\n{text}\n")
        else:
            terminalreporter.section("what the storage contract has not checked")
            terminalreporter.line(text)
