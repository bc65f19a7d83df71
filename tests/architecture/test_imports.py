"""Import rules, checked on the sources so that they also cover code that no test runs."""

import ast
import subprocess
import sys

import pytest

from tests.architecture.sources import MODULES, ROOT, imports

ENTRY_POINTS = {"", "__main__", "_command", "_pyinstaller", "web"}
"""The modules above all layers: the package's `__init__`, the command, the hooks and the dashboard."""

QUEUE_MODULES = [name for name in MODULES if name.split(".")[0] == "durable_queue"]
ADAPTER_MODULES = [name for name in MODULES if name.split(".")[0] != "durable_queue"]


def component(module):
    """Return the top-level component of a module: `_core` for `durable_queue._core.transaction`."""
    return module.removeprefix("durable_queue").lstrip(".").split(".")[0]


@pytest.mark.parametrize("module", [name for name in QUEUE_MODULES if component(name) == "_core"])
def test_the_core_imports_no_clock_randomness_event_loop_or_logging(module):
    """S12.1: the decisions are pure: neither event loop, time, randomness, log nor database is imported."""
    outside = {name.split(".")[0] for name in imports(MODULES[module])}

    assert not outside & {
        "asyncio",
        "logging",
        "os",
        "random",
        "secrets",
        "sqlite3",
        "threading",
        "time",
        "uuid",
    }


@pytest.mark.parametrize(
    "module", [name for name in QUEUE_MODULES if component(name) not in {"clock", "_command"}]
)
def test_the_time_is_read_in_one_place(module):
    """S12.1: only the clock asks the computer for the time."""
    assert "time" not in imports(MODULES[module])
    for node in ast.walk(ast.parse(MODULES[module].read_text("utf-8"))):
        if isinstance(node, ast.Attribute) and node.attr in {"now", "today", "utcnow", "fromtimestamp"}:
            assert ast.unparse(node.value) not in {"datetime", "date", "datetime.datetime"}, ast.unparse(node)


@pytest.mark.parametrize("module", ADAPTER_MODULES)
def test_an_adapter_uses_only_public_modules(module):
    """S10.7: adapter and contract tests import public modules of the queue, and its JSON text."""
    private = {name for name in imports(MODULES[module]) if name.startswith("durable_queue._")}

    assert private == set()


@pytest.mark.parametrize("module", [name for name in MODULES if not name.startswith("contract_tests")])
def test_what_is_installed_needs_no_test_tool(module):
    """Only the contract tests need a test tool: pytest and hypothesis are imported nowhere else."""
    assert not {name.split(".")[0] for name in imports(MODULES[module])} & {
        "hypothesis",
        "pytest",
        "freezegun",
    }


@pytest.mark.parametrize(
    ("statement", "absent"),
    [
        ("import durable_queue", ["aiosqlite", "sqlite3", "filelock", "pytest", "hypothesis", "freezegun"]),
        ("import durable_queue_sqlite", ["cronsim", "zoneinfo", "filelock"]),
        (
            "import durable_queue_sqlite",
            ["durable_queue._engine.attempts.steps", "multiprocessing", "distributed", "starlette"],
        ),
        ("import durable_queue.testing", ["aiosqlite", "sqlite3", "filelock", "pytest", "hypothesis"]),
        ("import durable_queue_sqlite", ["pytest", "hypothesis", "freezegun", "contract_tests"]),
        ("import durable_queue.__main__", ["aiosqlite", "sqlite3", "durable_queue_sqlite", "pytest"]),
    ],
)
def test_an_import_loads_no_more_than_it_needs(statement, absent):
    """Importing the queue loads neither a database driver nor a test tool."""
    program = f"import sys\n{statement}\nprint(*(name for name in {absent!r} if name in sys.modules))"
    loaded = subprocess.run(
        [sys.executable, "-W", "error", "-c", program], cwd=ROOT, capture_output=True, check=True, text=True
    ).stdout.split()

    assert loaded == []
