"""Twenty seconds of `multi_process`; ``make torture`` runs five minutes and also checks the take-over time."""

import pytest

from tests.helpers.platforms import needs_posix
from tests.stress.torture.multi_process import MultiProcessLoad, check_calls
from tests.stress.torture.multi_process_contests import check_contests
from tests.stress.torture.multi_process_member import ID

pytestmark = pytest.mark.slow


@needs_posix
@pytest.mark.long
def test_each_call_takes_effect_once_while_processes_are_killed_and_restarted(tmp_path):
    load = MultiProcessLoad(tmp_path, seed=1)

    findings = load.run(seconds=20)

    assert not findings, "\n".join(findings)
    assert load.take_overs
    assert load.counts["calls in a standby"]
    assert load.counts["effects"]
    assert load.counts["contested calls"]
    assert load.counts["shared results"]
    assert load.counts["attempts of notes"]
    assert load.counts["arrivals in order"]


@pytest.mark.parametrize(
    ("second", "allowed"), [("done", []), ("refused", [0, 1]), ("QueueClosedError", [0, 1, 2])]
)
def test_how_often_the_check_allows_two_holds_to_take_effect(second, allowed):
    lines = [
        {"key": "k", "task": "t", "verb": "hold", "outcome": one}
        for one in ("begun", "begun", "done", second)
    ]

    assert [n for n in range(4) if not list(check_contests(lines, {"k": ["hold"] * n}))] == allowed


def answer(value, *changes):
    return {"kind": "answer", "answer": value, "changes": ["enqueue", *changes]}


def error(name):
    return {"kind": "error", "error": name, "text": ""}


@pytest.mark.parametrize(
    ("ending", "allowed"),
    [
        pytest.param([answer(ID, "retry")], [1], id="answered"),
        pytest.param([], [0, 1], id="caller killed"),
        pytest.param([error("QueueClosedError")], [0, 1], id="closed"),
        pytest.param([error("QueueInUseError")], [0], id="withdrawn"),
        pytest.param([answer(ID)], [], id="answered before its effect"),
        pytest.param([answer("TaskStateError", "retry")], [], id="answered by a repetition"),
        pytest.param([error("TaskNotFoundError")], [], id="task lost"),
    ],
)
def test_how_often_the_check_allows_a_retry_to_take_effect(ending, allowed):
    call = {"kind": "call"}
    lines = [call, answer(ID), call, answer("failed"), call, *ending]

    assert [n for n in range(3) if not check_calls("failing", lines, ["enqueue"] + ["retry"] * n)] == allowed
