"""S13.12: which jobs a second call runs, after failures, edits and moves, and with each option."""

import shutil
import subprocess
import sys

import pytest

from tests.command.jobs.conftest import KILLED_STATUS, LONGEST, SHELL, STOP, job, step
from tests.helpers.earlier_releases import packages_of
from tests.helpers.platforms import needs_sh
from tests.sqlite.support import needs_fork

pytestmark = pytest.mark.slow

CHAIN = step("a") + step("b", "a") + step("c", "b")
FAILING = step("a") + step("b", "a", then="require('network')") + step("c", "b")
KILLED = step("a") + step("b", "a", then=STOP) + step("c", "b")
FAILED_AND_KILLED = step("x", then="require('network')") + KILLED


@pytest.mark.parametrize(
    ("first", "second", "plain", "retry", "again"),
    [
        (FAILED_AND_KILLED, None, (1, "b c"), (0, "x b c"), (1, "b c")),
        (KILLED, f"{KILLED}# checked\n", (0, "b c"), (0, "b c"), (0, "b c")),
        (FAILING, None, (1, ""), (0, "b c"), (0, "a b c")),
        (FAILING, f"{FAILING}# checked\n", (1, ""), (0, "b c"), (0, "a b c")),
        (CHAIN, None, (0, ""), (0, ""), (0, "a b c")),
        (CHAIN, CHAIN.replace("\n", "\r\n"), (2, ""), (2, ""), (0, "a b c")),
        (CHAIN, FAILING, (0, "b c"), (0, "b c"), (0, "a b c")),
        (KILLED, CHAIN, (0, "b c"), (0, "b c"), (0, "b c")),
        (FAILING, FAILING + step("d") + step("e", "c"), (1, "d"), (0, "b c d e"), (0, "a b c d e")),
        (FAILING, step("a"), (0, ""), (0, ""), (0, "a")),
    ],
    ids=lambda _: "",
)
def test_the_table_of_runs(bench, first, second, plain, retry, again):
    """Each cell runs in a copy of the folder. A further call runs nothing and has the same status."""
    (bench.folder / "first").mkdir()
    bench.write(first, name="first/jobs.toml")
    if STOP in first:
        bench.start("-j1", file="first/jobs.toml").end()
    else:
        bench.run(file="first/jobs.toml")
    (bench.folder / "first/network").touch()
    bench.write(second or first, name="first/jobs.toml")

    for number, (options, expected) in enumerate([((), plain), (["--retry"], retry), (["--again"], again)]):
        shutil.copytree(bench.folder / "first", bench.folder / str(number))
        assert bench.ran(*options, file=f"{number}/jobs.toml") == expected, options
        assert bench.ran(file=f"{number}/jobs.toml") == (expected[0], ""), options


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ({"more": 'env = {A = "1"}'}, "good bad"),
        ({"shell": [SHELL[0], "-B", *SHELL[1:]]}, "good bad"),
        ({"cwd": "jobs.queue.db-logs/.."}, "good bad"),
        ({"timeout": 600}, "bad"),
        ({"priority": 1}, "bad"),
        ({"description": "text", "retry_delay": "1000ms", "cwd": "."}, ""),
    ],
)
def test_what_counts_as_a_change(bench, keys, expected):
    """Settings rerun only a job that has not completed."""
    jobs = {"good": "note('starts', 'good')", "bad": "note('starts', 'bad'); fail()"}
    bench.write(*(job(name, run, shell=SHELL) for name, run in jobs.items()))
    bench.run()
    bench.write(*(job(name, run, **{"shell": SHELL} | keys) for name, run in jobs.items()))

    assert bench.ran() == (1, expected)


def test_a_completed_job_that_is_removed_and_put_back_is_kept(bench):
    bench.write(CHAIN)
    bench.run()
    bench.write(step("d"))
    assert bench.ran() == (0, "d")
    bench.write(CHAIN, step("e"))
    assert bench.ran() == (0, "e")


def test_digests_differ_between_databases(bench):
    """They are salted. Deleting only the database also starts anew."""
    bench.write(step("a"))
    digests = set()
    for _ in range(2):
        assert bench.ran() == (0, "a")
        digests.add(bench.tasks()[0].payload["work"])
        (bench.folder / "jobs.queue.db").unlink()

    assert len(digests) == 2


def test_the_database_alone_is_enough(bench):
    """As after restoring a backup. A damaged journal is named."""
    bench.write(FAILING)
    bench.run()
    (bench.folder / "jobs.queue.db-runs").write_text("[1]")
    assert "jobs.queue.db-runs is damaged" in bench.run().refusal()
    (bench.folder / "jobs.queue.db-runs").unlink()
    bench.write(CHAIN)

    assert bench.ran() == (0, "b c")


def test_a_file_that_moves_away_from_its_database_goes_on(bench):
    """A copy is another file."""
    bench.write(KILLED)
    bench.start("--db", "run.db").end()
    bench.write(KILLED, name="moved.toml")
    assert bench.ran("--db", "run.db", file="moved.toml") == (2, "")
    (bench.folder / "jobs.toml").unlink()

    assert bench.ran("--db", "run.db", file="moved.toml") == (0, "b c")
    assert bench.ran("--db", "run.db", file="moved.toml") == (0, "")


def test_nightly_runs_do_not_accumulate(bench):
    """Neither tasks nor logs, even with a new name every night."""
    for night in range(4):
        bench.write(step("a"), step(f"n{night}", "a"))
        assert bench.ran("--again") == (0, f"a n{night}")

    assert [task.name for task in bench.tasks()] == ["a", "n3"]
    logs = {path.name: len(bench.read(path)) for path in bench.folder.glob("*-logs/*")}
    assert logs == {"a.log": 2, "a.log.1": 2, "n3.log": 2}


def test_named_jobs_run_with_their_needs(bench):
    """Their dependents follow in a later call."""
    bench.write(CHAIN, step("#2", "#1"), step("#1"))

    assert 'has no job "bb"; did you mean "b"?' in bench.run("bb").refusal()
    assert bench.ran("b") == (0, "a b")
    assert bench.ran("b") == (0, "")
    assert bench.ran() == (0, "c #1 #2")
    assert bench.ran("a", "--again") == (0, "a")
    assert bench.ran() == (0, "b c")


def test_named_jobs_of_an_unfinished_run(bench):
    """The others neither start nor stay held, even if this call is killed too."""
    bench.write(FAILED_AND_KILLED, step("d"))
    bench.start("-j1").end()
    (bench.folder / "stopped").unlink()
    assert bench.start("b").end().status == KILLED_STATUS

    assert bench.ran("b", "--retry") == (0, "b")
    assert not any(task.held for task in bench.tasks())
    assert bench.ran() == (1, "c d")


def test_a_plan_changes_nothing(bench):
    bench.write(FAILING)
    assert bench.run("--plan").lines[-2:] == ["run    c  new", "3 of 3 jobs would run."]
    assert [path.name for path in bench.folder.iterdir()] == ["jobs.toml"]
    bench.run()
    tasks = bench.tasks()
    bench.write(FAILING, step("d", "c"))

    kept, failed, *rest = bench.run("--plan").lines

    assert kept.startswith("keep   a  completed ")
    assert failed.endswith("(exit status 1); with --retry")
    assert rest == ["run    c  needs b", "run    d  new", "3 of 4 jobs would run with --retry, none without."]
    assert bench.tasks() == tasks


KILL_AT_EACH_WRITE = """
import itertools, os, shutil, sys
from durable_queue import DurableQueue
from durable_queue._command.main import main
from durable_queue._command.jobs.journal import Journal
from durable_queue_sqlite import SqliteQueueStorage

def count():
    if next(writes) == number:
        os._exit(9)

def before(method):
    return lambda *arguments: count() or method(*arguments)

for name in ("apply", "save", "update", "delete"):
    setattr(SqliteQueueStorage, name, before(getattr(SqliteQueueStorage, name)))
Journal.write = before(Journal.write)
DurableQueue.resume = lambda _: os._exit(0)
writes = itertools.count()
for number in range(100):
    shutil.copytree("first", f"kill-{number}")
    if os.fork() == 0:
        os._exit(main(["run", f"kill-{number}/jobs.toml", *sys.argv[1:]]))
    if (status := os.waitstatus_to_exitcode(os.wait()[1])) != 9:
        sys.exit(status)
"""


@needs_fork
@pytest.mark.parametrize(
    ("first", "option", "put_back", "expected"),
    [(KILLED, "--retry", step("d"), "b c d"), (FAILING, "--again", "", "a b c")],
    ids=["unfinished", "finished"],
)
def test_a_kill_at_any_write_of_a_changed_file(bench, first, option, put_back, expected):
    """No job is lost or repeated, not even one that was being removed and is put back."""
    (bench.folder / "first").mkdir()
    bench.write(first, step("d"), name="first/jobs.toml")
    bench.start("-j1", file="first/jobs.toml").end()
    bench.write(CHAIN, name="first/jobs.toml")
    command = [sys.executable, "-c", KILL_AT_EACH_WRITE, option]
    subprocess.run(command, cwd=bench.folder, env=bench.environment, check=True, timeout=LONGEST)

    folders = list(bench.folder.glob("kill-*"))
    assert len(folders) >= 5
    for bench.folder in folders:
        bench.write(CHAIN, put_back)
        status, started = bench.ran("--again")
        assert (status, sorted(started.split())) == (0, expected.split()), bench.folder
        assert sorted(task.name for task in bench.tasks() if task.name != "d") == ["a", "b", "c"]


@needs_sh
@pytest.mark.parametrize(
    ("line", "expected"), [("", (1, "b")), ('shell = ["/bin/sh", "-c"]\n', (0, "b c"))], ids=["bash", "sh"]
)
def test_a_run_that_began_under_sh_goes_on(bench, line, expected):
    """S13.29: release 0.9.0 ran these jobs with /bin/sh."""
    kill = "test -e killed || { touch killed; kill -9 $PPID; }"
    jobs = (
        job("a", "echo a >> starts; false | cat"),
        job("b", f"echo b >> starts; {kill}; false | cat", needs=["a"]),
        job("c", "echo c >> starts", needs=["b"]),
    )
    bench.write(*jobs)
    bench.environment["PYTHONPATH"] = str(packages_of("207f835b"))
    assert bench.start().end().status == KILLED_STATUS
    bench.write(line, *jobs)

    assert bench.ran() == expected
    assert bench.ran() == (expected[0], "")


@needs_sh
@pytest.mark.parametrize(("shell", "expected"), [("/bin/sh", "bad"), ("bash", "good bad")])
def test_naming_the_systems_shell_repeats_no_completed_job(bench, shell, expected):
    """S13.29."""
    jobs = job("good", "echo good >> starts"), job("bad", "echo bad >> starts; false | cat")
    bench.write(*jobs)
    assert bench.ran() == (1, "good bad")
    bench.write(f'shell = ["{shell}", "-ec"]\n', *jobs)

    assert bench.ran() == (0, expected)


@pytest.mark.parametrize(
    ("text", "expected", "retried"),
    [(KILLED, (0, "b c"), "b c d"), (FAILING, (1, ""), "b c d"), (CHAIN, (0, ""), "d")],
    ids=["unfinished", "failed", "completed"],
)
def test_a_run_of_the_earlier_release(bench, text, expected, retried):
    """It is recognised, also in another folder. If the file was edited first, the user has to choose."""
    (bench.folder / "old").mkdir()
    bench.write(text, name="old/jobs.toml")
    bench.environment["PYTHONPATH"] = str(packages_of("d8ad652"))
    # That release calls what Python 3.14 deprecates.
    bench.start(file="old/jobs.toml", warnings="ignore").end()
    assert not (bench.folder / "old/jobs.queue.db-runs").exists()
    shutil.copytree(bench.folder / "old", bench.folder / "moved")

    assert bench.run("--plan", file="old/jobs.toml").lines[0].startswith("keep   a")
    before = (bench.folder / "old/jobs.queue.db").read_bytes()
    assert bench.ran(file="old/jobs.toml") == expected
    # It is migrated only if a job has to run.
    assert ((bench.folder / "old/jobs.queue.db").read_bytes() != before) is (text is KILLED)
    bench.write(step("a"), step("b", "a", then="pass"), name="old/jobs.toml")
    assert bench.ran(file="old/jobs.toml") == (0, "b")

    shutil.rmtree(bench.folder / "old")
    bench.write(CHAIN, step("d"), name="moved/jobs.toml")
    assert "--retry keeps the completed jobs" in bench.run(file="moved/jobs.toml").refusal()
    assert bench.ran("--retry", file="moved/jobs.toml") == (0, retried)


def test_the_same_input_in_another_folder_is_other_work(bench):
    """Jobs from standard input run in the current folder."""
    for bench.folder in [bench.folder / name for name in ("x", "y", "x")]:
        bench.folder.mkdir(exist_ok=True)
        running = bench.start("--db", "../run.db", file="-")
        running.process.stdin.write(step("a"))
        running.process.stdin.close()

        assert (running.end().status, bench.read("starts")) == (0, ["a"])
