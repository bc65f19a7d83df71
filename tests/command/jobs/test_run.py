"""``python -m durable_queue run``: what it runs, says and answers when it is not interrupted."""

import shutil
import sys
from pathlib import Path

import pytest

import durable_queue
from tests.command.jobs.conftest import job, script
from tests.docs.quiet import twice_without_warnings
from tests.sqlite.support import run_python

pytestmark = pytest.mark.medium

THREE_JOBS = (
    job("one", script("note('done', 'one')"))
    + job("two", script("note('done', 'two')"), needs=["one"])
    + job("urgent", script("note('done', 'urgent')"), priority=5)
)


def test_runs_every_job_in_order_and_once(bench):
    """Jobs run by priority, then in the order of the file, after what they need; status 0 when all completed."""
    bench.write(THREE_JOBS)

    ended = bench.start("--jobs", "1").end()

    assert ended.lines == [
        "jobs.toml: 3 jobs, at most 1 at a time, kept in jobs.queue.db",
        "T started     urgent",
        "T completed   urgent in N s",
        "T started     one",
        "T completed   one in N s",
        "T started     two",
        "T completed   two in N s",
        "3 completed, 0 failed, 0 cancelled of 3 jobs in N s",
    ]
    assert (ended.status, ended.errors) == (0, "")
    assert bench.read("done") == ["urgent", "one", "two"]

    # S13.12: the same file again runs nothing and has the same status.
    again = bench.run()
    assert again.lines == [
        "jobs.toml: nothing to do, this run has finished before; --again runs it once more",
        "3 completed, 0 failed, 0 cancelled of 3 jobs",
    ]
    assert again.status == 0
    assert bench.read("done") == ["urgent", "one", "two"]

    # S13.12: a changed job runs again.
    bench.write(job("one", script("note('done', 'changed')")))
    assert bench.run().status == 0
    assert bench.read("done") == ["urgent", "one", "two", "changed"]


def test_a_failure_names_its_reason_and_its_log(bench):
    """A failed job makes the status 1; its line and the summary tell the reason and the log, which has its output."""
    bench.write(job("bad", "echo to out&& (echo to err)>&2&& exit 3"))

    ended = bench.start("--jobs", "1").end()

    assert ended.lines[1:] == [
        "T started     bad",
        "T failed      bad: exit status 3; log: jobs.queue.db-logs/bad.log",
        "0 completed, 1 failed, 0 cancelled of 1 job in N s",
        "failed      bad: exit status 3; log: jobs.queue.db-logs/bad.log",
        "  | to out",
        "  | to err",
    ]
    # Nor does the log of the queue say it once more.
    assert (ended.status, ended.errors) == (1, "")
    begin, *output, end = bench.read("jobs.queue.db-logs/bad.log")
    assert begin.endswith("attempt 1 of 1: echo to out&& (echo to err)>&2&& exit 3")
    assert output == ["to out", "to err"]
    assert end.startswith("--- exit status 3 (attempt 1 of 1, ")

    # S13.12: the finished run keeps its status and its summary.
    again = bench.run()
    assert again.status == 1
    assert again.lines[1:] == ["0 completed, 1 failed, 0 cancelled of 1 job", *ended.lines[-3:]]


def test_retries(bench):
    """`retries` is how many attempts follow the first, `retry_delay` apart; every attempt is kept in the log."""
    bench.write(
        job(
            "third-time",
            script("note('tries', ATTEMPT); ATTEMPT == 3 or fail()"),
            retries=2,
            retry_delay="20ms",
        ),
        job("never", "exit 7", retries=1, retry_delay=0),
    )

    ended = bench.run()

    log = "log: jobs.queue.db-logs"
    assert sorted(ended.lines[1:-2]) == sorted(
        [
            "T started     third-time (attempt 1 of 3)",
            f"T retry       third-time (attempt 1 of 3): exit status 1; again in N s; {log}/third-time.log",
            "T started     third-time (attempt 2 of 3)",
            f"T retry       third-time (attempt 2 of 3): exit status 1; again in N s; {log}/third-time.log",
            "T started     third-time (attempt 3 of 3)",
            "T completed   third-time in N s",
            "T started     never (attempt 1 of 2)",
            f"T retry       never (attempt 1 of 2): exit status 7; again in N s; {log}/never.log",
            "T started     never (attempt 2 of 2)",
            f"T failed      never (attempt 2 of 2): exit status 7; {log}/never.log",
        ]
    )
    assert ended.lines[-2:] == [
        "1 completed, 1 failed, 0 cancelled of 2 jobs in N s",
        f"failed      never (attempt 2 of 2): exit status 7; {log}/never.log",
    ]
    assert bench.read("tries") == ["1", "2", "3"]
    assert (
        len([line for line in bench.read("jobs.queue.db-logs/third-time.log") if line.startswith("---")]) == 6
    )


def test_what_cannot_start_is_a_failed_attempt(bench):
    """A missing program or folder fails the attempt with the system's error and is retried like any failure."""
    bench.write(
        job("typo", ["no-such-program"], retries=1, retry_delay=0),
        job("nowhere", cwd="none"),
        job("later", "mkdir later"),
        job("inside", "echo x> here", cwd="later", needs=["later"]),
    )

    ended = bench.run()

    assert ended.status == 1
    typo, nowhere = ended.lines[-2:]
    assert typo.startswith("failed      typo (attempt 2 of 2): cannot start 'no-such-program': ")
    assert nowhere.startswith("failed      nowhere: cannot start ")
    assert (bench.folder / "later" / "here").exists()


def test_a_timeout_ends_the_attempt(bench):
    """`timeout` bounds one attempt: the reason is told, and a retry may follow."""
    bench.write(job("slow", script("wait()"), timeout="100ms", retries=1, retry_delay=0))

    log = "log: jobs.queue.db-logs/slow.log"
    assert bench.run().lines[2:5] == [
        f"T retry       slow (attempt 1 of 2): timed out after 0.1 s; again in N s; {log}",
        "T started     slow (attempt 2 of 2)",
        f"T failed      slow (attempt 2 of 2): timed out after 0.1 s; {log}",
    ]


def test_the_world_of_a_job(bench):
    """A job sees `cwd`, `env` on top of the inherited variables, its name and attempt, and the same Python."""
    (bench.folder / "sub").mkdir()
    bench.environment["INHERITED"] = "from outside"
    bench.environment["CHANGED"] = "from outside"
    code = (
        "import os, sys; names = ['INHERITED', 'CHANGED', 'DURABLE_QUEUE_JOB', 'DURABLE_QUEUE_ATTEMPT'];"
        "print(*(os.environ[name] for name in names), os.getcwd(), sep='|');"
        "print(sys.executable == os.environ['DURABLE_QUEUE_PYTHON'], sys.argv[1:], sys.stdin.read() == '')"
    )
    run = ["{python}", "-c", code, "{python}", "{python}!"]
    bench.write(job("look around", run, 'env = {CHANGED = "from the file"}', cwd="sub"))

    assert bench.start("--jobs", "1").end().status == 0
    (log,) = (bench.folder / "jobs.queue.db-logs").glob("look-around~*.log")
    assert log.read_text().splitlines()[1:-1] == [
        f"from outside|from the file|look around|1|{bench.folder / 'sub'}",
        f"True [{sys.executable!r}, '{{python}}!'] True",
    ]


def test_the_three_ways_when_a_needed_job_fails(bench):
    """S4.3: `cancel`, the default, cancels the job, `fail` fails it, `run` runs it; each line tells the cause."""
    bench.write(
        job("bad", "exit 1"),
        job("default", script("note('done', 'default')"), needs=["bad"]),
        job("cancels", script("note('done', 'cancels')"), needs=["default"], if_needed_fails="cancel"),
        job("fails", script("note('done', 'fails')"), needs=["bad"], if_needed_fails="fail"),
        job("runs", script("note('done', 'runs')"), needs=["bad", "cancels"], if_needed_fails="run"),
    )

    ended = bench.run()

    bad = "failed      bad: exit status 1; log: jobs.queue.db-logs/bad.log"
    assert ended.lines[1:3] == ["T started     bad", f"T {bad}"]
    assert sorted(ended.lines[3:6]) == [
        "T cancelled   cancels: because of bad",
        "T cancelled   default: because of bad",
        "T failed      fails: because of bad",
    ]
    assert ended.lines[6:] == [
        "T started     runs",
        "T completed   runs in N s",
        "1 completed, 2 failed, 2 cancelled of 5 jobs in N s",
        "cancelled   default: because of bad",
        "cancelled   cancels: because of bad",
        "failed      fails: because of bad",
        bad,
    ]
    assert ended.status == 1
    assert bench.read("done") == ["runs"]


def test_jobs_run_side_by_side(bench):
    """S3.2: as many jobs run at a time as `--jobs` says: these two wait for each other."""
    bench.write(job("a", script("note('a'); wait('b')")), job("b", script("note('b'); wait('a')")))

    assert bench.run("--jobs", "2").status == 0


def test_a_reader_that_goes_away_loses_only_lines(bench):
    """A broken pipe on standard output stops no job and changes no status."""
    go = bench.channel("go")
    bench.write(
        job("a", script("wait(); note('done', 'a')")), job("b", script("note('done', 'b')"), needs=["a"])
    )

    running = bench.start()
    running.wait_for("T started     a")
    running.process.stdout.close()
    go.give()
    status = running.process.wait()

    assert (status, running.process.stderr.read()) == (0, "")
    assert bench.read("done") == ["a", "b"]


def test_names_that_the_terminal_cannot_show(bench):
    """Where standard output lacks a character, its escape is printed and nothing fails."""
    bench.environment["PYTHONIOENCODING"] = "ascii"
    bench.write(job("größe"))

    ended = bench.start("--jobs", "1").end()

    assert ended.lines[1] == "T started     gr\\xf6\\xdfe"
    assert ended.status == 0


def test_the_package_does_not_load_the_command():
    """`import durable_queue` loads nothing of the command, nor what only the command needs."""
    code = (
        "import sys; before = set(sys.modules); import durable_queue; loaded = sys.modules.keys() - before; "
        "print([name for name in loaded if '_command' in name or name in ('argparse', 'tomllib', 'aiosqlite')])"
    )
    assert run_python(code) == "[]\n"


def test_the_example_packs_the_documentation(bench):
    """The example of the documentation does what it says, on a copy of the documentation."""
    docs = Path(durable_queue.__file__).parents[1] / "docs"
    shutil.copytree(docs, bench.folder / "docs")

    with twice_without_warnings("pack_docs.toml", "pack_docs.py"):
        for again in ([], ["--again"]):
            options = "--db", "run-demo/pack_docs.db", "--jobs", "2", *again
            ended = bench.run(*options, file="docs/examples/pack_docs.toml")
            # The check sees the jobs. The command runs in this process, and its log is among its errors.
            assert (ended.status, ended.errors) == (0, "")

    (report,) = bench.read("run-demo/report.txt")
    count = len([path for path in docs.rglob("*") if path.is_file() and "__pycache__" not in path.parts])
    assert report.startswith(f"{count} files, ")
    assert len(bench.read("run-demo/checksums.txt")) == count
    assert not list((bench.folder / "run-demo").glob("*.unfinished"))
