"""The limit of `try_for` passes from one process to the next, and release 0.8.0 knows only a part of it."""

import pytest

from durable_queue.encryption import new_key
from tests.compat.releases import run_program

pytestmark = pytest.mark.slow

KEY = new_key()
EXPIRED = ["cancelled", 1, ["the line is down"]]


@pytest.fixture
def call(source_of, new_store):
    address = new_store()

    def call(*commands, release="this", keys=()):
        return run_program("limited_program.py", source_of(release), address, keys, *commands)[commands[-1]]

    return call


@pytest.mark.parametrize("keys", [[], [KEY]], ids=["plain", "encrypted"])
def test_one_process_sets_the_limit_and_the_others_keep_it(call, keys):
    """S8.2, S8.3, S8.4."""
    first = call("add", keys=keys)
    assert call("add", keys=keys) == first
    call("work", keys=keys)

    assert call("later", "work", "tasks", keys=keys) == [EXPIRED]
    assert call("add", keys=keys) != first


def test_0_8_0_keeps_the_limit_for_the_first_attempt(call):
    call("add")

    assert call("later", "work", "tasks", release="0.8.0") == [["cancelled", 0, []]]


def test_0_8_0_drops_the_limit_of_a_task_that_it_has_run(call):
    call("add")
    call("work", release="0.8.0")

    assert call("later", "work", "tasks") == [["retryScheduled", 1, []]]
