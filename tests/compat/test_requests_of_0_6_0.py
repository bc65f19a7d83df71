"""The releases since 0.6.0 replace and reschedule each other's tasks, and answer each other's requests."""

import pytest

from durable_queue.encryption import new_key
from tests.compat.releases import run_program

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("caller", "consumer", "keys"),
    [
        ("0.8.0", "this", []),
        ("this", "0.8.0", [new_key()]),
        pytest.param("0.7.0", "this", [], marks=pytest.mark.long),
        pytest.param("this", "0.7.0", [new_key()], marks=pytest.mark.long),
        pytest.param("0.6.0", "this", [], marks=pytest.mark.long),
        pytest.param("this", "0.6.0", [new_key()], marks=pytest.mark.long),
    ],
)
def test_the_consumer_changes_a_task_that_the_other_release_has_stored(
    source_of, new_store, caller, consumer, keys
):
    """S19.3."""
    address = new_store()

    def call(*commands):
        return run_program("replacing_program.py", source_of(caller), address, keys, *commands)

    task_id = call("first")["first"]

    def ask():
        assert call("replace", "reschedule", "explain", "start_now") == {
            "replace": [task_id, {"text": "new"}, True],
            "reschedule": [True, 5],
            "explain": [False, "scheduled"],
            "start_now": "completed",
        }

    run_program("consuming_program.py", source_of(consumer), address, keys, "wait", meanwhile=ask)
