"""Unfinished trees of task functions go from the real release 0.3.0 to this one."""

import pytest

from durable_queue.encryption import new_key
from tests.earlier_releases.releases import THIS_RELEASE, run_program

pytestmark = [
    pytest.mark.slow,
    pytest.mark.parametrize("encrypted", [False, True], ids=["plain", "encrypted"]),
]


def run(release, store, keys, *commands, **options):
    return run_program("trees_program.py", release, store, keys, *commands, **options)


def statuses(records):
    return {record["status"] for record in records.values()}


def wrong_trees(results):
    return {tree: result["text"] for tree, result in results.items() if not result["is_right"]}


def test_trees_that_0_3_0_has_begun_end_as_they_would_have_there(earlier_release, new_store, encrypted):
    """S22.2, S23.2: a call that 0.3.0 has stored gets its arguments as in 0.3.0, which a decorator can tell."""
    store, keys = new_store(), [new_key()] * encrypted
    written = run(earlier_release, store, keys, "write", "records", "groups")
    assert statuses(written["records"]) >= {"pending", "waiting", "completed", "failed"}

    expected = run(earlier_release, new_store(copy_of=store), keys, "work", "results")["results"]
    finished = run(THIS_RELEASE, store, keys, "records", "work", "results")

    assert finished["records"] == written["records"]
    assert finished["results"] == expected
    assert sorted(expected) == written["groups"]
    assert wrong_trees(expected) == {}
