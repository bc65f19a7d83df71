"""What a process of the real release 0.3.0 can still do when its PostgreSQL schema is migrated under it."""

import pytest

from tests.compat.releases import THIS_RELEASE, run_program

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("new_store", [pytest.param("postgres", marks=pytest.mark.postgres)], indirect=True)
def test_a_consumer_of_0_3_0_goes_on_through_a_migration_but_not_in_transactions(earlier_release, new_store):
    """The changelog says this."""
    store = new_store()

    answers = run_program(
        "connected_program.py",
        earlier_release,
        store,
        [],
        *("wait", "run", "mark_effect", "enqueue_in_transaction"),
        meanwhile=lambda: run_program("trees_program.py", THIS_RELEASE, store, []),
    )

    assert answers["run"] == 8
    assert "SchemaTooNewError" in answers["mark_effect"]
    assert answers["enqueue_in_transaction"] == "SchemaTooNewError"
