"""Some seconds of the stage `postgres`; ``make torture`` runs five minutes, adds partitions and judges the times."""

import pytest

from tests.helpers.platforms import needs_posix
from tests.stress.torture.postgres import FiveProcesses
from tests.stress.torture.postgres_audit import Change, Record
from tests.stress.torture.postgres_checks import enqueues
from tests.stress.torture.postgres_events import BRIEF


@needs_posix
@pytest.mark.postgres
@pytest.mark.slow
@pytest.mark.long
def test_nothing_is_lost_or_repeated_while_processes_connections_and_the_server_end(tmp_path):
    five = FiveProcesses(tmp_path, seed=1, pace=0.2)

    findings = five.run(seconds=0, names=BRIEF)

    assert not findings, "\n".join(findings)
    assert five.counts["acknowledged enqueues"]
    assert five.counts["effects"]


@pytest.mark.parametrize(
    ("ending", "is_committed", "allowed"),
    [
        pytest.param([{"kind": "acknowledged", "call": "c", "ids": ["t0"]}], True, [1], id="acknowledged"),
        pytest.param([{"kind": "rollback", "call": "c"}], False, [0], id="rolled back"),
        pytest.param([{"kind": "rollback", "call": "c"}], True, [], id="committed in spite of a rollback"),
        pytest.param([], True, [1], id="committed without an answer"),
        pytest.param([], False, [0], id="killed before the commit"),
        pytest.param([{"kind": "attempt", "label": "c.0"}], False, [], id="run without a commit"),
    ],
)
def test_how_often_the_check_allows_a_transaction_to_store_its_task(ending, is_committed, allowed):
    lines = [
        {"kind": "enqueue", "call": "c", "labels": ["c.0"], "options": {}, "isolation": "READ_COMMITTED"},
        *ending,
    ]
    insert = Change(1, "1", 0, "p1", 1, "insert", None, "c.0", None, "pending", None, [])

    def record(times):
        commits = [[insert._replace(task_id=f"t{number}")] for number in range(times)]
        return Record(commits, statuses={}, effects=[], orders={"c"} if is_committed else set())

    assert [times for times in range(3) if not list(enqueues(record(times), lines))] == allowed
