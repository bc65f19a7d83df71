"""The checks of the PostgreSQL run accept a successor (S2.10), and nothing that only looks like one."""

import pytest

pytest.importorskip("psycopg")

from tests.stress.torture import postgres_checks
from tests.stress.torture.postgres_audit import Change, Record

pytestmark = pytest.mark.slow


def record_of(*statuses, key="k", follows=True):
    """Return a record in which the tasks "old" and "new" get these statuses, each in a commit of its own."""
    commits = []
    for task_id, status in statuses:
        own = (key, ["old"] if follows else []) if task_id == "new" else ("k", [])
        commits.append([Change(0, "0", 0.0, "p", 0, "update", task_id, task_id, None, status, *own)])
    return Record(commits, dict(statuses), [], set())


@pytest.mark.parametrize(("follows", "findings"), [(True, 0), (False, 1)])
def test_a_second_holder_has_to_follow_the_first(follows, findings):
    record = record_of(("old", "running"), ("new", "waiting"), follows=follows)
    assert len(list(postgres_checks.keys(record, []))) == findings


@pytest.mark.parametrize(("key", "is_early", "findings"), [("k", False, 0), ("k", True, 1), (None, False, 1)])
def test_only_a_successor_starts_after_a_cancelled_dependency(key, is_early, findings):
    middle = [("old", "cancelled"), ("new", "running")][:: -1 if is_early else 1]
    record = record_of(("old", "running"), *middle, ("new", "completed"), key=key)
    assert len(list(postgres_checks.histories(record, []))) == findings
