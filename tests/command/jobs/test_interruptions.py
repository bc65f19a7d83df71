"""Runs that are interrupted: by signals, by SIGKILL at any moment, and by a second process."""

import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest

from tests.command.jobs.conftest import KILLED_STATUS, WAIT, job, script, step
from tests.helpers.platforms import (
    IS_WINDOWS,
    needs_linux,
    not_on_windows,
)

pytestmark = pytest.mark.slow

ends_orphans = pytest.mark.skipif(
    sys.platform not in ("linux", "win32"), reason="the jobs of a killed run live on here"
)
THIRD_SIGNAL = signal.Signals["SIGBREAK" if IS_WINDOWS else "SIGHUP"]
CLEANED = [] if IS_WINDOWS else ["T cleaned     second: ended what its interrupted attempt had left running"]

# One job completed, one running until it is told to end, one that waits for it.
INTERRUPTED = step("first", priority=1) + step("second", then=WAIT) + step("third", "second")
UNTIL_THERE = [
    "jobs.toml: 3 jobs, at most 1 at a time, kept in jobs.queue.db",
    "T started     first",
    "T completed   first in N s",
    "T started     second",
]
TO_THE_END = [
    "T started     second",
    "T completed   second in N s",
    "T started     third",
    "T completed   third in N s",
    "3 completed, 0 failed, 0 cancelled of 3 jobs in N s",
]


class Interrupted:
    """A run whose second job is under way."""

    def __init__(self, bench):
        self.bench = bench
        bench.write(INTERRUPTED)
        self._begun = bench.channel("begun")
        self._go = bench.channel("go")
        self.running = self.start()
        self.job = self.begun()

    def start(self):
        return self.bench.start("--jobs", "1")

    def begun(self):
        """Wait for the second job to begin, and return its process id."""
        return int(self._begun.take())

    def go(self):
        """Let the second job end."""
        self._go.give()

    def kill(self):
        """Kill the command as a crash would, without a word to its jobs."""
        os.kill(self.running.process.pid, 9)
        assert self.running.end().status == KILLED_STATUS

    def go_on(self):
        """Run the same command to its end."""
        with ThreadPoolExecutor(1) as pool:
            pool.submit(self.begun).add_done_callback(lambda _: self.go())
            return self.bench.run()


@pytest.fixture
def interrupted(bench):
    return Interrupted(bench)


@ends_orphans
def test_goes_on_after_a_kill(bench, interrupted):
    """S13.12: after SIGKILL the same command runs what is left.

    No finished job runs again; the interrupted one does, after what the killed run left behind was ended.
    """
    interrupted.kill()
    assert bench.ends(interrupted.job) if IS_WINDOWS else bench.is_alive(interrupted.job)

    ended = interrupted.go_on()

    assert ended.lines == [
        "jobs.toml: going on with 2 of 3 jobs, at most 1 at a time, kept in jobs.queue.db",
        "T interrupted second: it starts again",
        *CLEANED,
        *TO_THE_END,
    ]
    assert ended.status == 0
    assert not bench.is_alive(interrupted.job)
    assert bench.read("starts") == ["first", "second", "second", "third"]


@ends_orphans
@pytest.mark.long
def test_any_number_of_kills_fails_no_job(bench, interrupted):
    """S13.12: interruptions use up no attempt and are not bounded: this job has one attempt and survives five kills."""
    for _ in range(5):
        interrupted.kill()
        interrupted.running = interrupted.start()
        interrupted.begun()
    interrupted.go()

    assert interrupted.running.end().lines[2:] == CLEANED + TO_THE_END
    assert bench.read("starts") == ["first"] + ["second"] * 6 + ["third"]


@ends_orphans
@pytest.mark.parametrize("name", ["second", "renamed"])
def test_an_edit_after_a_kill_ends_the_old_attempt(bench, interrupted, name):
    """S13.12: also with `--again`, the run goes on, and the orphan of a replaced or removed job is ended."""
    interrupted.kill()
    bench.write(step("first"), job(name, script("note('starts', 'mended')")))

    assert bench.run("--again").status == 0
    assert not bench.is_alive(interrupted.job)
    assert bench.read("starts") == ["first", "second", "mended"]


@ends_orphans
def test_another_file_in_the_database_of_an_unfinished_run_is_refused(bench, interrupted):
    """A database holds one unfinished run at a time; the other file is named."""
    interrupted.kill()
    bench.write(job("other", script("note('starts', 'other')")), name="other.toml")

    assert bench.run("--db", "jobs.queue.db", file="other.toml").refusal() == (
        "durable-queue run: error: jobs.queue.db: holds an unfinished run of jobs.toml (2 of 3 jobs left); "
        "finish that one first or name another database with --db\n"
    )
    assert interrupted.go_on().status == 0
    assert bench.run("--db", "jobs.queue.db", file="other.toml").status == 0
    assert bench.read("starts")[-1] == "other"


def test_a_second_process_is_refused(bench, interrupted):
    """S7.9: while a run is worked on, the same command answers 2 and touches nothing."""
    message = bench.run().refusal()

    assert f"another process works on it: process {psutil.Process(interrupted.job).ppid()} " in message
    assert "; 1/3 done, 1 running: second (" in message
    assert bench.run("--plan").lines[-1] == "2 of 3 jobs would run."
    interrupted.go()
    ended = interrupted.running.end()
    assert ended.lines == [*UNTIL_THERE, *TO_THE_END[1:]]
    assert ended.status == 0


@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM", THIRD_SIGNAL.name])
def test_a_signal_stops_the_run_gracefully(bench, interrupted, name):
    """The first signal ends running jobs after a grace and puts them back; the same command goes on."""
    number = signal.Signals[name]
    interrupted.running.send(number)
    ended = interrupted.running.end()

    assert ended.lines == [
        *UNTIL_THERE,
        f"T stopping    {number.name}: 1 running job may end within 2.0 s; once more to end them now",
        "T stopped     second: it starts again next time",
        "1 completed, 0 failed, 0 cancelled, 2 left of 3 jobs in N s",
        "stopped; the same command goes on with what is left",
    ]
    assert (ended.status, ended.errors) == (128 + number, "")
    assert not bench.is_alive(interrupted.job)
    again = interrupted.go_on()
    assert again.lines == [
        "jobs.toml: going on with 2 of 3 jobs, at most 1 at a time, kept in jobs.queue.db",
        *TO_THE_END,
    ]
    assert again.status == 0


def test_a_job_that_ends_within_the_grace_is_done(bench, interrupted):
    """A running job that ends within the grace is completed; nothing new starts."""
    interrupted.running.send(signal.SIGTERM)
    interrupted.running.wait_for("T stopping")
    interrupted.go()
    ended = interrupted.running.end()

    assert ended.lines[5:] == [
        "T completed   second in N s",
        "2 completed, 0 failed, 0 cancelled, 1 left of 3 jobs in N s",
        "stopped; the same command goes on with what is left",
    ]
    assert ended.status == 128 + signal.SIGTERM
    assert bench.run().status == 0
    assert bench.read("starts") == ["first", "second", "third"]


def test_a_stop_that_finds_everything_done_answers_as_usual(bench):
    """When the last job ends within the grace the run is finished, and so is its status."""
    begun, go = bench.channel("begun"), bench.channel("go")
    bench.write(job("only", script(f"{WAIT}; fail(4)")))
    running = bench.start()
    begun.take()
    running.send(signal.SIGINT)
    running.wait_for("T stopping")
    go.give()
    ended = running.end()

    assert ended.lines[-1] == "failed      only: exit status 4; log: jobs.queue.db-logs/only.log"
    assert ended.status == 1


STUBBORN = job("stubborn", script(f"ignore_sigterm(); once('once'); {WAIT}"))


def asked_to_stop(bench):
    """Start the command with a job that ignores signals, and send it the first one; return both."""
    begun = bench.channel("begun")
    bench.write(STUBBORN)
    running = bench.start()
    pid = int(begun.take())
    running.send(signal.SIGINT)
    running.wait_for("T stopping")
    return running, pid


def test_a_second_signal_ends_the_jobs(bench):
    """S13.9: the second signal ends the grace; a stubborn job is killed, and the run goes on next time."""
    running, pid = asked_to_stop(bench)
    running.send(signal.SIGTERM)
    ended = running.end()

    assert ended.lines[2:] == [
        "T stopping    SIGINT: 1 running job may end within 2.0 s; once more to end them now",
        "T stopped     stubborn: it starts again next time",
        "0 completed, 0 failed, 0 cancelled, 1 left of 1 job in N s",
        "stopped; the same command goes on with what is left",
    ]
    assert ended.status == 128 + signal.SIGINT
    assert bench.ends(pid)
    assert bench.run().status == 0


def test_a_third_signal_ends_at_once(bench):
    """S13.9: the third signal kills the jobs and ends the command where it stands; the run goes on next time."""
    running, pid = asked_to_stop(bench)
    running.send(signal.SIGTERM, THIRD_SIGNAL)
    ended = running.end()

    assert ended.status in {128 + signal.SIGTERM, 128 + THIRD_SIGNAL}
    assert ended.lines[-1].startswith("T stopping"), "there is no time for a summary"
    assert bench.ends(pid)
    assert bench.run().status == 0


@not_on_windows("a process inherits no ignored signals on Windows")
def test_an_ignored_signal_stays_ignored(bench):
    """What `nohup` or a shell's background job has had ignored does not stop the run."""
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        interrupted = Interrupted(bench)
    finally:
        signal.signal(signal.SIGHUP, before)
    interrupted.running.send(signal.SIGHUP)
    interrupted.go()

    assert interrupted.running.end().status == 0


@needs_linux
@pytest.mark.long
def test_random_kills(bench):
    """S13.12: killed at random moments and started again, the run loses no job and does none twice.

    No attempt of a job overlaps another, and the database stays whole.
    """
    sweep = [sys.executable, Path(__file__).with_name("kill_sweep.py"), "--kills", "3", "--rows", "3"]
    subprocess.run([*sweep, "--seed", "20240229"], cwd=bench.folder, env=bench.environment, check=True)
