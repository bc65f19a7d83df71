"""An upgrade repeats no payment and no mail. The earlier releases themselves make the runs that come before it."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from durable_queue.encryption import new_key
from tests.earlier_releases.releases import since

pytestmark = pytest.mark.slow

EARLIER_OPTIONS = {"0.4.0": "cache=True", "0.5.0": 'cache="arguments"'}
CACHE_BY = "cache_by=lambda row: row.address"

START = """
import os, sys
from dataclasses import dataclass
import durable_queue
from durable_queue import TaskContext, TaskFailedError, run, task
from durable_queue.encryption import Keys

@dataclass
class Row:
    address: str

def request(name, key):
    os.write(1, f"{name} {key}\\n".encode())
    if os.environ["FAULT"] == f"kill in {name}":
        os._exit(0)
    if os.environ["FAULT"] and name != "root":
        raise TimeoutError("the answer was lost")
"""
END = """
print(durable_queue.__file__, flush=True)
try:
    keys = Keys(sys.argv[1:]) if sys.argv[1:] else None
    print("returned", *run(root.bind(), "tool.db", encryption=keys, max_concurrent_tasks=1))
except TaskFailedError:
    pass
"""
PAYMENTS = """
@task(cache=True)
def price(order: int) -> int:
    return 500

@task(retries=0)
def charge(name: str, cents: int) -> int:
    request(name, TaskContext.current().idempotency_key)
    return cents

@task(retries=0)
async def in_step(cents: int) -> int:
    context = TaskContext.current()
    await context.step("charge", request, "step", context.step_key("charge"))
    return cents

@task(OPTION, retries=0)
def settle(row: Row, cents: int) -> int:
    request("settle", TaskContext.current().idempotency_key)
    return cents

@task
def root() -> list[int]:
    request("root", TaskContext.current().idempotency_key)
    cents = price.bind(7).output
    calls = [charge.bind(name, cents) for name in ("twice", "twice", "once")]
    return [one.output for one in (*calls, in_step.bind(cents), settle.bind(Row("a"), cents))]
"""
MAILS = """
HOST = "old"

@task(OPTION, retries=0)
def send(row: Row, subject: str) -> str:
    print("mail", row.address)
    if os.environ["FAULT"] == row.address:
        raise ConnectionError
    return f"{row.address}@{HOST}"

@task(OPTION)
def remind(row: Row) -> None:
    print("reminder", row.address)

@task
def root() -> list[str | None]:
    return [*(send.bind(Row(one), "hello").output for one in "ab"), remind.bind(Row("a")).output]
"""
PAID = ("returned", "500 500 500 500 500")

each_release = pytest.mark.parametrize("release", EARLIER_OPTIONS)
each_with_cache_by = pytest.mark.parametrize("writer", since("0.6.0"))
plain_and_encrypted = pytest.mark.parametrize(
    "keys", [[], pytest.param([new_key()], marks=pytest.mark.long)], ids=["plain", "encrypted"]
)


@pytest.fixture
def start(source_of, tmp_path):
    """Return a function that runs a script, and returns its sorted lines as pairs of a first word and the rest."""

    def start(source, keys, *, release="this", fault=""):
        library = source_of(release)
        source = source.replace("OPTION", EARLIER_OPTIONS.get(release, CACHE_BY))
        (tmp_path / "tool.py").write_text(START + source + END)
        environment = os.environ | {"PYTHONPATH": str(library), "FAULT": fault}
        command = [sys.executable, "tool.py", *keys]
        done = subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        used, *lines = done.stdout.splitlines()
        assert Path(used).parents[1] == library
        return sorted(tuple(line.split(" ", 1)) for line in lines)

    return start


@each_release
@plain_and_encrypted
def test_a_start_takes_the_keys_of_the_earlier_release(start, release, keys):
    """S30.17, S30.18: the keys outlast a second start."""
    first = start(PAYMENTS, keys, release=release, fault="lost answers")
    assert [name for name, _key in first] == ["once", "root", "settle", "step", "twice", "twice"]

    assert start(PAYMENTS, keys, fault="lost answers") == first
    assert start(PAYMENTS, keys) == sorted([*first, PAID])


@each_release
def test_a_payment_in_which_the_earlier_release_was_killed_keeps_its_key(start, release):
    """S30.17."""
    first = start(PAYMENTS, [], release=release, fault="kill in once")
    assert "once" in dict(first)

    second = start(PAYMENTS, [])

    assert set(second) >= {*first, PAID}
    assert len(set(second)) == 7


@each_release
@plain_and_encrypted
def test_cache_by_takes_the_results_of_the_earlier_release_and_then_outlasts_edits(start, release, keys):
    """S29.23, S30.3: only the mail that has failed is sent. Once a result is taken, no other argument counts."""
    first = start(MAILS, keys, release=release, fault="b")
    assert first == [("mail", "a"), ("mail", "b"), ("reminder", "a")]
    edited, returned = MAILS.replace('"old"', '"new"'), ("returned", "a@old b@new None")

    assert start(edited, keys) == [("mail", "b"), returned]

    assert start(edited.replace("subject", "title").replace("hello", "welcome"), keys) == [returned]


@each_release
def test_cache_by_takes_the_results_of_a_run_that_has_returned_but_none_of_another_version(start, release):
    """S29.23."""
    start(MAILS, [], release=release)

    lines = start(MAILS.replace("OPTION)", "OPTION, version=2)"), [])

    assert lines == [("reminder", "a"), ("returned", "a@old b@old None")]


@each_with_cache_by
@plain_and_encrypted
def test_kept_keys_pass_between_releases(start, writer, keys):
    """S30.17: the second run stores the keys of the first, which its own ids would not give."""
    first = start(PAYMENTS, keys, release=writer, fault="lost answers")
    edited = PAYMENTS.replace("price.bind(7)", "price.bind(8)")
    assert start(edited, keys, release=writer, fault="lost answers") == first

    assert start(PAYMENTS, keys) == sorted([*first, PAID])


@each_with_cache_by
@plain_and_encrypted
def test_the_entries_of_cache_by_pass_between_releases(start, writer, keys):
    """S29.20: the first run has returned, so only the entries know of its mails."""
    assert ("mail", "a") in start(MAILS, keys, release=writer)
    edited = MAILS.replace('"old"', '"new"').replace('"ab"', '"abc"').replace("hello", "welcome")

    assert start(edited, keys) == [("mail", "c"), ("returned", "a@old b@old c@new None")]


@each_with_cache_by
def test_a_key_that_the_earlier_release_has_kept_and_not_given_out_finds_its_call(start, writer):
    """S30.18."""
    first = start(PAYMENTS, [], release=writer, fault="lost answers")
    start(PAYMENTS, [], release=writer, fault="kill in root")

    assert start(PAYMENTS, []) == sorted([*first, PAID])


TREES = """
from datetime import datetime
from zoneinfo import ZoneInfo

NOON = datetime(2026, 1, 1, 12, tzinfo=ZoneInfo("Asia/Tokyo"))

@task
def mail(row: Row, at: datetime = NOON) -> str:
    print("mail", row.address, flush=True)
    if os.environ["FAULT"] == row.address:
        os._exit(0)
    return row.address

@task
def order(name: str) -> str:
    print("order", name)
    if SPAWNS:
        TaskContext.current().spawn(mail.bind(Row(f"{name}-spawned"), NOON))
    return mail.bind(Row(name), NOON).output

@task
def root() -> list[str]:
    return [one.output for one in (*map(order.bind, ROWS), mail.bind(Row("last"), NOON))]
"""


@pytest.mark.parametrize("writer", since("0.4.0"))
@pytest.mark.parametrize("spawns", [False, True], ids=["children", "spawns"])
def test_a_killed_run_of_uncached_calls_goes_on_and_repeats_only_the_call_under_way(start, writer, spawns):
    """S30.18: one parent has completed, and one has not. An added row counts, unless the run has spawned."""
    source = f"SPAWNS = {spawns}\nROWS = 'abc'{TREES}"
    first = start(source, [], release=writer, fault="b")
    second = start(source.replace("'abc'", "'abcd'"), [], fault="c")
    *third, returned = start(source.replace("'abc'", "'abcd'"), [])

    rows = "abc" if spawns else "abcd"
    once = [(function, row) for function in ("order", "mail") for row in rows] + [("mail", "last")]
    once += [("mail", f"{row}-spawned") for row in rows if spawns]
    assert sorted([*first, *second, *third]) == sorted([*once, ("mail", "b"), ("mail", "c")])
    assert returned == ("returned", " ".join([*rows, "last"]))
