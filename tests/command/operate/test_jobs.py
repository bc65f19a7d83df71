"""The commands on the run of a jobs file, and `log`."""

import os
from pathlib import Path

import pytest

from durable_queue._command.operate import log
from tests.command.operate.support import execute, states, store, task

pytestmark = pytest.mark.medium

JOBS = """
[[job]]
name = "Up load"
run = ["{python}", "-Sc", "open('network')"]

[[job]]
name = "prune"
run = ["{python}", "-Sc", "pass"]
needs = ["Up load"]
"""
FIRST = ["--- 2026-01-01 00:00:00 attempt 1 of 2: x", "one", "--- exit status 1 (attempt 1 of 2, 0.1 s)"]
SECOND = ["--- 2026-01-01 00:00:01 attempt 2 of 2: x", "two", "three"]


@pytest.fixture
def path():
    """The log of a running job, stored as release 0.1 does: without a name."""
    store(
        task(
            "a",
            "running",
            name=None,
            type="shell-job",
            group="run:1",
            payload={"name": "up", "file": "n.toml"},
        )
    )
    Path("q.db-logs").mkdir()
    return Path("q.db-logs/up.log")


@pytest.mark.parametrize(("database", "file"), [("n.queue.db", "n.toml"), ("state/x.db", "state/x.db")])
def test_the_printed_commands_finish_a_failed_run(cli, database, file):
    Path("n.toml").write_text(JOBS)
    assert "durable-queue run n.toml" in cli("list n.toml").err
    assert cli(f"run n.toml --db {database}").status == 1
    assert "FileNotFoundError" in cli(f"log {file} 'Up load'").out
    assert "has not started" in cli(f"log {file} prune").err
    Path("network").touch()
    told = cli(f"why {file} prune")
    assert "with exit status 1 on" in told.out
    run = cli(told.advice).advice
    assert cli(f"why {file} prune").advice == run
    assert cli(run).status == 0
    assert set(states(database).values()) == {"completed"}


@pytest.mark.parametrize("end", ["", "\n"])
def test_parts_of_a_log(cli, path, end):
    path.write_text("\n".join(FIRST + SECOND) + end)
    for options, lines in {
        "": FIRST + SECOND,
        "-n 2": SECOND[1:],
        "-n 0": [],
        "-n 99": FIRST + SECOND,
        "--attempt 1": FIRST,
        "--attempt 2 -n 9": SECOND,
        "--attempt 1 -n 1": FIRST[2:],
    }.items():
        assert cli(f"log q.db up {options}").lines == lines
    assert "no attempt 3" in cli("log q.db up --attempt 3").err


def test_a_log_is_text_unless_raw(cli, path):
    path.write_bytes(b"\x1b[31mred\x1b[0m\t\x1b[2J\r\n\x94")
    odd = "\\x94"
    assert cli("log q.db up").lines == ["red\t\\x1b[2J", odd]
    assert cli("log q.db up --raw").out.startswith("\x1b[31mred")
    assert cli("log q.db up --json").objects[1] == {"line": odd}


def test_follow_waits_for_the_log_and_ends_with_the_job(cli, path, monkeypatch):
    pieces, wait = [b"", b"caf\xc3", b"\xa9\n", b"last"], log._wait

    def write_meanwhile(*arguments):
        with path.open("ab") as file:
            file.write(pieces.pop(0))
        if not pieces:
            execute("UPDATE tasks SET status = 4")
        return wait(*arguments)

    monkeypatch.setattr(log, "_wait", write_meanwhile)
    monkeypatch.setattr(log, "_POLL_SECONDS", 0)
    assert cli("log q.db up -f").lines == ["café", "last"]


def test_purged_jobs_do_not_run_again_even_from_a_backup(cli):
    Path("n.toml").write_text(JOBS)
    Path("network").touch()
    cli("run n.toml")
    Path("network").unlink()
    Path("n.queue.db-runs").unlink()
    refused = cli("purge n.toml --older-than 0")
    assert (refused.status, refused.err.endswith("durable-queue run n.toml\n")) == (2, True)
    cli("run n.toml")
    assert cli("purge n.toml --older-than 0").lines == ["deleted 2 completed jobs"]
    assert "copy.db-runs" in cli("backup n.toml copy.db").out
    assert cli("run n.toml --db copy.db").status == 0


def test_watch_points_to_why_once_while_nothing_can_run(cli, monkeypatch):
    store(task("a"))
    statuses = [0, 0, 4]

    async def refresh(file):
        execute(f"UPDATE tasks SET status = {statuses.pop(0)}")

    monkeypatch.setattr("durable_queue._command.operate.queue_file.QueueFile.refresh", refresh)
    assert cli("watch q.db --every 1ms").err.count("durable-queue why q.db") == 1


def test_why_tells_that_an_edited_job_needs_no_retry(cli):
    Path("n.toml").write_text(JOBS)
    cli("run n.toml")
    assert "edited" not in cli("why n.toml").out
    Path("n.toml").write_text(JOBS.replace("open('network')", "pass"))
    os.utime("n.toml", (Path("n.toml").stat().st_mtime + 60,) * 2)
    assert "a job that was edited runs with the next run" in cli("why n.toml").out
