"""Trees that the real release 0.3.0 has left waiting, held, failed and cancelled are finished by this one."""

from collections import Counter

import pytest

from tests.earlier_releases.releases import THIS_RELEASE, run_program

pytestmark = pytest.mark.slow


def run(release, store, *commands):
    return run_program("stopped_trees_program.py", release, store, [], *commands)


def test_stopped_trees_open_whole_and_end_with_the_result_of_the_plain_call(earlier_release, new_store):
    """S14.7, S22.9, S22.10, S23.6, S23.7: no record says who owns an input, or that a group is inherited."""
    store = new_store()
    written = run(earlier_release, store, "write", "records", "statuses")
    assert set(written["statuses"].values()) == {"pending", "waiting", "completed", "failed", "cancelled"}
    assert any(record["held"] for record in written["records"].values())

    finished = run(THIS_RELEASE, store, "records", "work", "finish", "wrong_trees")

    assert finished["records"] == written["records"]
    for tree, status in written["statuses"].items():
        if "waiting" in tree:
            assert finished["work"][tree] == "completed", tree
        elif "held group" in tree or status in {"failed", "cancelled"}:
            assert finished["work"][tree] == status, tree
    assert finished["wrong_trees"] == {}
    assert [leaf for leaf, runs in Counter(written["write"] + finished["finish"]).items() if runs > 1] == []
