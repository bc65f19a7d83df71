"""The files of a run are deleted, damaged, copied or restored, between calls and during one."""

import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from tests.command.jobs.conftest import LONGEST, STOP, WAIT, step
from tests.helpers.platforms import (
    needs_linux,
    removes_open_files,
)

pytestmark = pytest.mark.slow

KILLED = step("a") + step("b", "a", then=STOP)
WAIT_ONCE = f"once('waited'); {WAIT}"


@pytest.fixture
def database(bench):
    return bench.folder / "jobs.queue.db"


def execute(database, statement):
    with closing(sqlite3.connect(database)) as connection, connection:
        connection.execute(statement)


def backup(database):
    execute(database, "PRAGMA wal_checkpoint(TRUNCATE)")
    return database.read_bytes()


@pytest.mark.parametrize("is_deleted", [False, True], ids=["same run", "another run"])
def test_a_restored_database_overrides_a_newer_journal(bench, database, is_deleted):
    bench.write(KILLED)
    bench.start().end()
    saved = backup(database)
    if is_deleted:
        database.unlink()
    bench.write(KILLED, step("c", "b"))
    assert bench.run().status == 0
    database.write_bytes(saved)

    assert bench.ran() == (0, "b c")
    bench.write(KILLED, step("c", "b"), step("d"))
    assert bench.ran() == (0, "d")
    with bench.queue() as queue:
        assert queue.purge() == 4
    assert bench.ran() == (0, "")


def test_a_file_restored_with_its_database_is_not_an_edit(bench, database):
    bench.write(step("a"))
    bench.run()
    saved = backup(database)
    bench.write(step("a", then="pass"))
    bench.run()
    database.write_bytes(saved)
    bench.write(step("a"))

    assert bench.ran() == (0, "")


def test_an_emptied_database_starts_anew(bench, database):
    bench.write(step("a"))
    bench.run()
    database.write_bytes(b"")

    assert bench.ran() == (0, "a")


@removes_open_files
def test_deleted_logs_fail_no_job(bench):
    bench.write(step("a", then="import shutil; shutil.rmtree('jobs.queue.db-logs')"), step("b", "a"))

    assert bench.ran() == (0, "a b")


@removes_open_files
def test_a_database_deleted_during_the_run_ends_it(bench, monkeypatch):
    monkeypatch.setattr("durable_queue._command.jobs.run._LOST_SECONDS", 0)
    bench.write(step("a", then="os.remove('jobs.queue.db')"), step("b", "a"))
    ended = bench.run()

    assert (ended.status, bench.read("starts")) == (2, ["a"])
    assert "jobs.queue.db: was moved, replaced or deleted during the run" in ended.errors


@pytest.mark.parametrize("text", ["'{'", "'{}'", "json_set(text, '$.revision', 'x')"])
def test_a_damaged_payload(bench, database, text):
    """A retry replaces the task. Without the journal nothing is known about the job."""
    bench.write(step("a", then="require('network')"))
    bench.run()
    (bench.folder / "network").touch()
    execute(database, f"UPDATE payloads SET text = {text}")
    assert bench.ran("--retry") == (0, "a")

    execute(database, f"UPDATE payloads SET text = {text}")
    (bench.folder / "jobs.queue.db-runs").unlink()
    assert 'the task "a" is damaged; restore' in bench.run().refusal()


def test_again_starts_over_if_only_removed_jobs_are_unfinished(bench):
    bench.write(KILLED)
    bench.start().end()
    bench.write(step("a"))

    assert bench.ran("--again") == (0, "a")


def test_a_warning_into_a_closed_pipe_stops_nothing(bench):
    bench.write(step("a", then="os.mkdir('later')"), step("b", cwd="later"))
    assert "warning" in bench.run("--plan").errors
    reader, writer = os.pipe()
    os.close(reader)
    bench.cleanup.callback(os.close, writer)
    command = [sys.executable, "-m", "durable_queue", "run", "jobs.toml", "-j1"]
    subprocess.run(
        command, cwd=bench.folder, env=bench.environment, stderr=writer, check=True, timeout=LONGEST
    )

    assert bench.read("later/starts") == ["b"]


@needs_linux
def test_leftovers_are_ended_although_the_database_was_deleted(bench, database):
    begun = bench.channel("begun")
    bench.write(step("a", then=WAIT_ONCE))
    running = bench.start()
    pid = begun.take()
    running.close()
    database.unlink()

    assert bench.ran() == (0, "a")
    assert not bench.is_alive(pid)


@needs_linux
def test_a_run_in_a_copied_folder_leaves_the_jobs_of_the_original_alone(bench):
    begun, go = bench.channel("begun"), bench.channel("go")
    bench.write(step("a", then=WAIT_ONCE))
    running = bench.start()
    begun.take()
    shutil.copytree(bench.folder, bench.folder / "copy", ignore=shutil.ignore_patterns("begun", "go"))

    assert bench.ran(file="copy/jobs.toml") == (0, "a")
    go.give()
    assert running.end().status == 0
