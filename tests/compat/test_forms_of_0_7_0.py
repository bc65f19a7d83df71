"""The releases since 0.7.0 store the same forms, run each other's tasks, and answer each other's requests."""

import pytest

from durable_queue.encryption import new_key
from tests.compat.releases import BOTH_WAYS_SINCE_0_7_0, run_program

pytestmark = pytest.mark.slow


@pytest.fixture
def call(source_of):
    def call(release, address, *commands, keys=(), meanwhile=None):
        answers = run_program(
            "forms_program.py", source_of(release), address, keys, *commands, meanwhile=meanwhile
        )
        return answers[commands[-1]]

    return call


def test_order_replacing_calls_and_endless_retries_have_the_same_json(call, new_store):
    """S1.2."""
    found, expected = (call(release, new_store(), "store", "forms") for release in ("this", "0.7.0"))

    assert found == expected
    assert found["second"]["onDependencyFailure"] == "cancelInOrder"
    assert found["new note"]["isReplacing"]
    assert found["endless"]["retryPolicy"]["maxAttempts"] == 2**31 - 1


@pytest.mark.parametrize(("writer", "reader"), BOTH_WAYS_SINCE_0_7_0)
def test_successors_and_their_inputs_keep_their_verdicts(call, new_store, writer, reader):
    """S2.10, S23.13: a successor runs however its holder ends, and a task without the key needs the holder."""
    address = new_store()
    call(writer, address, "fail", "link")

    assert call(reader, address, "work") == []
    statuses = call(reader, address, "cancel_holders", "work", "statuses")

    for name in "unnamed", "input of unnamed", "named":
        assert statuses[name] == "completed"
    assert statuses["keyless"] == statuses["input of keyless"] == "cancelled"
    if writer == "0.7.0":
        # That release has not marked the edges to a holder that `depends_on` names, so the input needs the holder.
        assert statuses["taking"] == statuses["input of taking"] == "cancelled"


@pytest.mark.parametrize(
    ("caller", "consumer", "keys"),
    [
        ("0.8.0", "this", []),
        ("this", "0.8.0", [new_key()]),
        pytest.param("0.7.0", "this", [], marks=pytest.mark.long),
        pytest.param("this", "0.7.0", [new_key()], marks=pytest.mark.long),
    ],
)
def test_the_consumer_runs_and_explains_what_the_other_release_has_stored(
    call, new_store, caller, consumer, keys
):
    """S6.16, S19.3, S32.1."""
    address = new_store()
    call(caller, address, "fail", keys=keys)
    call(caller, address, "store", keys=keys)

    def ask():
        answers = call(caller, address, "ask", keys=keys)
        assert answers == dict.fromkeys(answers, True)

    calls = call(consumer, address, "wait", keys=keys, meanwhile=ask)

    assert calls == ["new note", "passing", "first", "second"]
