"""Seeded programs in each place. For more of them, run ``python -m tests.generated.plain_calls --seed N``."""

from functools import partial

import pytest

from tests.generated.model.databases import postgres_schema, sqlite_file
from tests.generated.plain_calls.comparison import find_differences, report
from tests.generated.plain_calls.runs import memory

pytestmark = pytest.mark.medium

LIBRARIES = ("pydantic", "numpy")


def check(seeds, database, style, **options):
    if differences := find_differences(seeds, database, style, **options):
        pytest.fail(report(differences), pytrace=False)


@pytest.mark.parametrize(
    ("seeds", "database", "style", "encrypted", "restarts"),
    [
        pytest.param(range(50), memory, "coroutine", False, False, id="memory"),
        pytest.param(range(100, 112), memory, "thread", True, True, id="memory, keys, restarts"),
        pytest.param(range(200, 215), sqlite_file, "thread", False, True, id="SQLite, restarts"),
        pytest.param(range(300, 320), sqlite_file, "coroutine", True, False, id="SQLite, keys"),
        pytest.param(range(400, 420), sqlite_file, "process", False, False, id="SQLite, processes"),
    ],
)
def test_the_queue_gives_what_the_plain_calls_give(seeds, database, style, encrypted, restarts):
    """S22.13: every function and decorator receives the same, and the root has the same result or error."""
    check(seeds, database, style, encrypted=encrypted, restarts=restarts)


@pytest.mark.integration
@pytest.mark.parametrize(
    ("seeds", "style", "encrypted", "restarts"),
    [(range(500, 525), "thread", True, True), (range(600, 625), "process", False, False)],
)
def test_pydantic_models_and_numpy_scalars_arrive_as_in_plain_calls(seeds, style, encrypted, restarts):
    """S22.13: a model also keeps which of its fields were set."""
    check(seeds, sqlite_file, style, encrypted=encrypted, restarts=restarts, libraries=LIBRARIES)


@pytest.mark.parametrize(("seeds", "encrypted"), [(range(700, 720), False), (range(800, 820), True)])
@pytest.mark.long_after_first
def test_postgres_gives_what_the_plain_calls_give(postgres, seeds, encrypted):
    """S22.13: also where the database has its own ideas of the order of keys and the form of numbers."""
    database = partial(postgres_schema, postgres)
    check(seeds, database, "thread", encrypted=encrypted, restarts=True, libraries=LIBRARIES)
