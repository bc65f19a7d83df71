"""Unfinished trees of task functions go from the real release 0.3.0 to this one, and back."""

import json
import os
import secrets
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import durable_queue
from durable_queue.encryption import new_key
from tests.sqlite.earlier_program import archive_of

pytestmark = [
    pytest.mark.slow,
    pytest.mark.parametrize("encrypted", [False, True], ids=["plain", "encrypted"]),
]

THIS_RELEASE = Path(durable_queue.__file__).parents[1]


@pytest.fixture(scope="module")
def earlier_release(tmp_path_factory):
    folder = tmp_path_factory.mktemp("release")
    shutil.unpack_archive(archive_of("d02c466", folder), folder)
    return folder


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.postgres)])
def new_store(request, tmp_path):
    """A function that returns the address of a new store, which is empty or a copy of another."""
    server = request.getfixturevalue("postgres") if request.param == "postgres" else None
    databases = {}

    def new_file(copy_of=None):
        folder = tmp_path / secrets.token_hex(4)
        if copy_of:
            shutil.copytree(Path(copy_of).parent, folder)
        folder.mkdir(exist_ok=True)
        return str(folder / "queue.db")

    def new_database(copy_of=None):
        name = f"store_{secrets.token_hex(4)}"
        server.execute(f"CREATE DATABASE {name} TEMPLATE {databases.get(copy_of, 'template1')}")
        databases[address := server.dsn_of(database=name)] = name
        return address

    yield new_database if server else new_file
    for name in databases.values():
        server.execute(f"DROP DATABASE {name} WITH (FORCE)")


def run(release, store, keys, *commands):
    """Run commands of trees_program.py with a release, and return their answers by name."""
    done = subprocess.run(
        [sys.executable, Path(__file__).with_name("trees_program.py"), store, ",".join(keys), *commands],
        env={**os.environ, "PYTHONPATH": str(release)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    library, *answers = map(json.loads, done.stdout.splitlines())
    assert Path(library).parents[1] == release
    return dict(zip(commands, answers, strict=True))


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


def test_0_3_0_runs_and_reencrypts_what_this_release_has_stored(earlier_release, new_store, encrypted):
    """S22.2, S22.12: 0.3.0 finishes half of the trees, and this release reads all and finishes the others."""
    store, old_keys, key = new_store(), [new_key()] * encrypted, new_key()
    written = run(THIS_RELEASE, store, old_keys, "write", "hold_half", "records", "groups")

    earlier = run(earlier_release, store, [key, *old_keys], "reencrypt", "work", "records")
    assert earlier["reencrypt"] == len(written["records"])
    assert len(earlier["records"]) > len(written["records"])
    assert statuses(earlier["records"]) >= {"pending", "waiting"}

    finished = run(THIS_RELEASE, store, [key], "records", "release", "work", "results")
    assert finished["records"] == earlier["records"]
    assert not any(record["is_encrypted"] for record in finished["records"].values())
    for task_id, record in written["records"].items():
        assert finished["records"][task_id]["payload"] == record["payload"]
    assert sorted(finished["results"]) == written["groups"]
    assert wrong_trees(finished["results"]) == {}
