"""The entries that release 0.9.0 has stored outlast new keys, and those of `cache_by` outlast a purge."""

import pytest

from durable_queue.encryption import new_key
from tests.earlier_releases.releases import run_program, since

OLD, NEW = new_key(), new_key()

# Whether the function with `cache` has run, and whether the one with `cache_by` has.
NEITHER, ONLY_CACHE, BOTH = [False, False], [True, False], [True, True]

pytestmark = [
    pytest.mark.slow,
    pytest.mark.parametrize("keys", [[], [OLD]], ids=["plain", "encrypted"]),
]


@pytest.fixture(params=since("0.9.0"))
def start(request, source_of, new_store, keys):
    """A function that runs commands with this release, on a store in which an earlier one has made the calls."""
    store = new_store()
    made = run_program("forgetting_program.py", source_of(request.param), store, keys, "call", "call_others")
    assert made == {"call": BOTH, "call_others": BOTH}
    return lambda *arguments: run_program("forgetting_program.py", source_of("this"), store, *arguments)


def test_they_stay_hits_through_a_rotation(start, keys):
    """S29.10."""
    assert start([NEW, *keys], "call", "reencrypt")["call"] == NEITHER
    assert start([NEW], "call", "call_others") == {"call": NEITHER, "call_others": NEITHER}


def test_a_purge_keeps_those_of_cache_by(start, keys):
    """S29.8: encrypted entries have no mark of their kind before the first start, so all of them stay until then."""
    assert start(keys, "purge", "call")["call"] == (NEITHER if keys else ONLY_CACHE)
    assert start(keys, "purge", "call_others")["call_others"] == ONLY_CACHE


def test_a_forgotten_call_stays_forgotten(start, keys):
    """S29.24: a purge must not delete the empty entry that hides the earlier one."""
    assert start([NEW, *keys], "forget", "reencrypt", "purge")["forget"] == 2
    assert start([NEW], "call", "call_others") == {"call": BOTH, "call_others": ONLY_CACHE}
