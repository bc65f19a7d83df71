"""Limits, private files, and what a pipe and a terminal show of a run."""

import contextlib
import os
import re
import subprocess
import sys

import pytest

from tests.command.jobs.conftest import job, script, step
from tests.helpers.platforms import (
    needs_modes,
    needs_pty,
)

pytestmark = pytest.mark.medium


def test_a_job_that_waits_for_a_limit_occupies_no_slot(bench):
    """The limit spans jobs with different sets of `uses`."""
    bench.write(
        "[limits]\ngpu = 1\nnet = 2\n",
        job("a", script("wait()"), uses=["gpu"]),
        job("b", uses=["net", "gpu"]),
        job("c", script("note('go')"), uses=["net"]),
    )

    lines = bench.run("--jobs", "2").lines

    assert lines[1:3] == ["T started     a", "T started     c"]
    assert lines.index("T completed   a in N s") < lines.index("T started     b")


@needs_modes
def test_new_files_are_private_and_an_existing_folder_keeps_its_mode(bench):
    bench.write(job())
    bench.run()
    logs = bench.folder / "jobs.queue.db-logs"
    paths = [logs, logs / "a.log", bench.folder / "jobs.queue.db-runs"]
    assert [path.stat().st_mode & 0o777 for path in paths] == [0o700, 0o600, 0o600]
    logs.chmod(0o750)
    bench.run("--again")
    assert logs.stat().st_mode & 0o777 == 0o750


def test_a_cascade_is_one_line_and_its_cause_comes_last(bench):
    """With the end of its output, in which control characters are visible."""
    install = job("install", script(r"print(*range(1, 21), '\033]0;title', sep='\n'); fail()"))
    bench.write(install, *(step(f"t{number}", "install") for number in range(300)))

    assert bench.run().lines[3:] == [
        "T cancelled   300 jobs cancelled because of install",
        "0 completed, 1 failed, 300 cancelled of 301 jobs in N s",
        "cancelled   300 jobs cancelled because of install",
        "failed      install: exit status 1; log: jobs.queue.db-logs/install.log",
        *(f"  | {number}" for number in range(12, 21)),
        r"  | \x1b]0;title",
    ]


@needs_pty
def test_a_narrow_terminal_gets_colour_progress_and_wrapped_lines(bench):
    import termios  # noqa: PLC0415

    go = bench.channel("go")
    bench.write(job("fetch"), job("encode", script("wait(); fail()"), needs=["fetch"], timeout=30))
    screen, terminal = os.openpty()
    bench.cleanup.callback(os.close, screen)
    termios.tcsetwinsize(terminal, (24, 40))
    environment = {**bench.environment, "TERM": "xterm", "NO_COLOR": ""}
    command = [sys.executable, "-m", "durable_queue", "run", "jobs.toml"]
    progress = "1/2 done, 1 running: encode ("
    output = ""
    with subprocess.Popen(command, cwd=bench.folder, env=environment, stdout=terminal):
        os.close(terminal)
        # Linux reports the end of a terminal's output as an error.
        with contextlib.suppress(OSError):
            while chunk := os.read(screen, 4096):
                output += chunk.decode()
                if progress in output:
                    go.give()

    assert progress in output
    assert "\x1b[31mfailed\x1b[0m" in output
    rows = [re.sub(r".*\r\x1b\[K|\x1b\[\d+m", "", row) for row in output.split("\r\n")]
    assert max(map(len, rows)) <= 40
    assert not any(" done" in row for row in rows)
    assert rows[-3:] == [
        "  log: jobs.queue.db-logs/encode.log",
        "edit a job and run again, or add --retry",
        "",
    ]
