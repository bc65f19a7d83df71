"""Release 0.8.0 would go on after a failure, so it has to leave strict tasks alone."""

import pytest

from durable_queue.encryption import new_key
from tests.compat.releases import run_program

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_a_stop_holds_between_processes_and_0_8_0_runs_only_the_other_tasks(
    source_of, new_store, is_encrypted
):
    """S32.10, S32.11, C21.4."""
    address, keys = new_store(), [new_key()] if is_encrypted else []

    def call(release, *commands):
        return run_program("strict_program.py", source_of(release), address, keys, *commands)[commands[-1]]

    call("this", "append")
    assert call("0.8.0", "work") == []
    assert call("this", "work") == ["refused"]
    call("this", "append_more")
    assert call("0.8.0", "purge", "work") == ["plain"]
    assert call("this", "purge", "work") == []

    assert call("this", "cancel") == [True]

    assert call("this", "work") == ["next", "later"]
