"""The lines that the command prints, and the names and markers of its log files."""

import sqlite3
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from durable_queue import QueueStorageFailure, TaskEnqueued, TaskFailed, TaskFailure, TaskStarted
from durable_queue._command.jobs.jobfile import Job
from durable_queue._command.jobs.logs import describe_begin, last_output, log_name, open_log, write_mark
from durable_queue._command.jobs.printer import Line
from durable_queue._command.jobs.report import Report
from durable_queue._command.terminal import Terminal
from durable_queue._operator.display import describe_duration

AT = datetime(2024, 2, 29, 7, 5, 9).astimezone()


@pytest.fixture
def report():
    """Words for one job without retries, whose task is ``t1``."""
    job = Job(name="pack", run="true", cwd=Path("/"))
    return Report({"pack": job}, {"t1": "pack"}, {"pack": Path("logs/pack.log")})


@pytest.mark.parametrize(
    ("seconds", "expected"),
    [
        (0, "0.0 s"),
        (0.04, "0.0 s"),
        (12.34, "12.3 s"),
        (59.94, "59.9 s"),
        (59.96, "1 min 0 s"),
        (125, "2 min 5 s"),
        (3599.6, "1 h 0 min"),
        (7380, "2 h 3 min"),
        (86400 * 365, "365 d 0 h"),
    ],
)
def test_durations(seconds, expected):
    """A duration is said with two units at most."""
    assert describe_duration(timedelta(seconds=seconds)) == expected


def test_a_line_begins_with_local_time():
    """Events carry UTC; lines show local time."""
    assert str(Line("started", "pack", AT.astimezone(UTC))) == "07:05:09 started     pack"


def test_a_terminal_gets_the_word_in_colour_and_the_log_apart():
    """Whatever the job is called."""
    line = Line("failed", "a; log: b: exit status 1", AT, Path("a.log"))

    assert line.rows(Terminal(width=80, has_colour=True)) == [
        "07:05:09 \x1b[31mfailed\x1b[0m      a; log: b: exit status 1",
        "\x1b[2m  log: a.log\x1b[0m",
    ]


def test_an_error_of_several_lines_is_said_on_one(report):
    """Whatever an error says, an event is one line."""
    failure = TaskFailure(error="no space\n  left", error_type="OSError", failed_at=AT, attempt=1)
    event = TaskFailed(task_id="t1", task_type="shell-job", at=AT, attempt=1, failure=failure)

    assert (
        str(report.line(event)) == f"07:05:09 failed      pack: no space left; log: {Path('logs/pack.log')}"
    )


def test_what_is_not_of_this_run_is_not_said(report):
    """Tasks of others, and events that say nothing to the user, have no line."""
    assert report.line(TaskStarted(task_id="t2", task_type="mail", at=AT, attempt=1)) is None
    assert report.line(TaskEnqueued(task_id="t1", task_type="shell-job", at=AT)) is None


@pytest.mark.parametrize("comes_and_goes", [False, True])
def test_a_storage_that_fails_is_said_once_in_a_minute(report, comes_and_goes):
    """S10.2: whether it fails every second without a break or works in between."""
    said = {}
    for second in range(130):
        failure = QueueStorageFailure(
            at=AT + timedelta(seconds=second),
            operation="apply",
            error=sqlite3.OperationalError("disk is full"),
            traceback="",
            consecutive=1 if comes_and_goes else second + 1,
        )
        if line := report.line(failure):
            said[second] = str(line)

    assert said == {
        0: "07:05:09 storage     apply failed and is tried again: OperationalError: disk is full",
        60: "07:06:09 storage     apply failed and is tried again: OperationalError: disk is full",
        120: "07:07:09 storage     apply failed and is tried again: OperationalError: disk is full",
    }


@pytest.mark.parametrize("name", ["pack", "a-b_c", "step.2", "0", "-"])
def test_plain_names_are_kept(name):
    """A plain name is the log's name."""
    assert log_name(name) == f"{name}.log"


@pytest.mark.parametrize(
    ("name", "kept"),
    [
        ("../../etc/passwd", "etc-passwd~"),
        ("/", "~"),
        ("..", "~"),
        (".hidden", "hidden~"),
        ("ends.", "ends~"),
        ("con", "con~"),
        ("nul.txt", "nul-txt~"),
        ("Pack", "pack~"),
        ("a b", "a-b~"),
        ("a~b", "a-b~"),
        ("größe", "gr-e~"),
        ("x" * 200, "x" * 80 + "~"),
    ],
)
def test_other_names_are_made_safe(name, kept):
    """Any other name keeps what is plain and is told apart by a digest."""
    result = log_name(name)

    assert result.startswith(kept)
    assert len(result) == len(kept) + 12 + len(".log")


def test_no_two_names_share_a_log():
    """Names that differ only in case, or in what is replaced, have logs of their own."""
    names = ["pack", "Pack", "PACK", "a b", "a/b", "a-b", "a\\b", "con", "CON", "x" * 200, "x" * 199]

    assert len({log_name(name).casefold() for name in names}) == len(names)


def test_a_mark_stands_on_its_own_line(tmp_path):
    """Output that does not end its line is not run together with what the command adds."""
    path = tmp_path / "a.log"
    with open_log(path, tmp_path) as log:
        write_mark(log, "one")
        log.write(b"no end of line")
        write_mark(log, "two")
    with open_log(path, tmp_path) as log:
        log.write(b"line\n")
        write_mark(log, "three")

    assert path.read_text() == "--- one\nno end of line\n--- two\nline\n--- three\n"


@pytest.mark.parametrize(
    ("output", "expected"),
    [
        (b"", []),
        (b"1\n2\n3", ["2", "3"]),
        (b"--- a/file\r\n10%\r99%\n\n", ["--- a/file", "99%"]),
        (b"\x1b[31mred\x1b[0m \x94\n", ["red \ufffd"]),
    ],
)
@pytest.mark.parametrize("length", [1, 100_000])
def test_the_last_output_is_that_of_the_last_attempt(tmp_path, output, expected, length):
    """It has no part of the command line, however long that is."""
    with open_log(tmp_path / "a.log", tmp_path) as log:
        for written in (b"earlier\n", output):
            write_mark(log, describe_begin(AT, "attempt 1 of 1", "x" * length))
            log.write(written)
            write_mark(log, "exit status 1 (attempt 1 of 1, 0.1 s)")

    assert last_output(tmp_path / "a.log", 2) == expected


def test_the_begin_of_an_attempt_is_one_line():
    """A program of several lines is shown on one."""
    at = datetime(2024, 2, 29, 7, 5, 9).astimezone()

    assert (
        describe_begin(at, "attempt 1 of 2", ("echo", "a b"))
        == "2024-02-29 07:05:09 attempt 1 of 2: echo 'a b'"
    )
    assert describe_begin(at, "attempt 1 of 1", "a\nb") == "2024-02-29 07:05:09 attempt 1 of 1: a\\nb"
