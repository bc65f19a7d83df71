"""`plan`, `forget` and `run_each` see the same entries, whichever keys the state file has had."""

import pytest

from durable_queue import forget, plan, run, run_each, task
from tests.encryption.support import both, old

pytestmark = pytest.mark.medium

sent: list[str] = []


@task(cache_by=lambda address: address)
def send(address: str) -> str:
    sent.append(address)
    return address


@pytest.mark.parametrize(("before", "after"), [(None, old), (old, both)], ids=["turning on", "second key"])
def test_a_script_keeps_its_calls_with_a_new_key(tmp_path, before, after):
    """S29.10."""
    sent.clear()
    file, calls = tmp_path / "state.db", [send.bind(address) for address in "abc"]
    run(calls[:2], file, encryption=before)

    assert plan(calls, file, encryption=after)["send"].to_run == 1
    assert forget(calls[0], file, encryption=after) == 1
    assert plan(calls, file, encryption=after)["send"].to_run == 2
    assert list(run_each(calls, file, encryption=after)) == ["a", "b", "c"]

    assert sorted(sent) == ["a", "a", "b", "c"]
