"""What the command refuses, where it keeps its files, and that it shows no argument or variable of a job."""

import pytest

from durable_queue import StoredTask, SystemQueueClock, TaskStatus
from durable_queue_sqlite import SqliteQueueStorage
from tests.command.jobs.conftest import job, script
from tests.helpers.platforms import (
    IS_WINDOWS,
    needs_sh,
    not_on_windows,
)
from tests.sqlite.support import execute

pytestmark = pytest.mark.medium

needs_dev = not_on_windows("Windows has no /dev")

ONE_JOB = job("one", script("note('done', 'one')"))


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("[[job]]\nname = ", "jobs.toml:2: not valid TOML: Invalid value (column 8)"),
        (job("b", need=[]), 'jobs.toml: job "b": unknown key "need"; did you mean "needs"?'),
        (job("b", needs=["c"]), 'jobs.toml: job "b": needs "c", which is not a job of this file'),
        (job("b") + job("b"), 'jobs.toml: jobs 1 and 2 both have the name "b"'),
        (job("b", needs=["b"]), 'jobs.toml: job "b": needs itself'),
    ],
)
def test_a_bad_file_enqueues_nothing(bench, content, message):
    """A file at fault answers 2 with the line or the job; no job starts and no database is made."""
    bench.write(f'{content}\n[[job]]\nname = "a"\nrun = "echo a >> done"\n')

    assert bench.run().refusal() == f"{message}\n"
    assert [path.name for path in bench.folder.iterdir()] == ["jobs.toml"]


@needs_sh
def test_without_bash_a_shell_command_needs_another_shell(bench, monkeypatch):
    """S13.29."""
    monkeypatch.setattr("shutil.which", lambda *_, **__: None)
    jobs = ONE_JOB, job("two", "echo two >> done"), job("three", "echo three >> done")
    way_out = 'shell = ["/bin/sh", "-ec"]'
    bench.write(*jobs)

    [message] = bench.run().refusal().splitlines()
    assert message.startswith('jobs.toml: job "two": run needs bash')
    assert way_out in message
    assert [path.name for path in bench.folder.iterdir()] == ["jobs.toml"]

    bench.write(ONE_JOB)
    assert bench.run().status == 0
    bench.write(f"{way_out}\n", *jobs)
    assert (bench.run().status, bench.read("done")) == (0, ["one", "two", "three"])


def test_a_ring_enqueues_nothing(bench):
    """A ring answers 2 with the names on it."""
    bench.write(job("a", needs=["b"]), job("b", needs=["a"]))

    assert '"a" needs "b"' in bench.run().refusal()
    assert not (bench.folder / "jobs.queue.db").exists()


@pytest.mark.parametrize(
    "arguments",
    [
        [],
        ["walk"],
        ["run"],
        ["run", "jobs.toml", "--jobs", "0"],
        ["run", "jobs.toml", "--jobs", "many"],
        ["run", "jobs.toml", "--colour"],
    ],
)
def test_wrong_usage(bench, arguments):
    """A wrong usage answers 2 with the usage."""
    bench.write(ONE_JOB)

    assert bench.call(*arguments).refusal().startswith("usage: durable-queue")
    assert bench.read("done") == []


def test_the_database_is_kept_where_it_is_asked_for(bench):
    """`--db` names the database, its folder is made, and the logs lie beside it."""
    bench.write(job("a", "exit 1"))

    ended = bench.run("--db", "state/run.db")

    assert ended.lines[-1] == "failed      a: exit status 1; log: state/run.db-logs/a.log"
    assert (bench.folder / "state" / "run.db-logs" / "a.log").exists()
    assert not (bench.folder / "jobs.queue.db").exists()


def test_a_file_elsewhere_brings_its_folder(bench):
    """The database, the logs and a job's folder go with the file, wherever the command is called."""
    (bench.folder / "sub").mkdir()
    bench.write(job("a", script("note('where', os.getcwd())")), name="sub/jobs.toml")

    assert bench.run(file="sub/jobs.toml").status == 0
    assert bench.read("sub/where") == [str(bench.folder / "sub")]
    assert (bench.folder / "sub" / "jobs.queue.db").exists()


def test_a_database_that_cannot_be_used(bench):
    """What is no database of this kind is refused and left as it was."""
    bench.write(ONE_JOB)
    (bench.folder / "text.db").write_text("this is no database, but a text of some length\n" * 100)
    execute(bench.folder / "other.db", "create table songs (title text)")
    (bench.folder / "folder.db").mkdir()

    for name in ("text.db", "other.db", "folder.db"):
        before = (bench.folder / name).read_bytes() if name != "folder.db" else b""
        message = bench.run("--db", name).refusal()

        assert message.startswith(f"durable-queue run: error: {name}: cannot be used: "), name
        assert message.count("\n") == 1, name
        assert name == "folder.db" or (bench.folder / name).read_bytes() == before
    assert bench.run("--db", ":memory:").status == 2
    assert "not a URI" in bench.run("--db", "file:run.db").refusal()
    assert bench.read("done") == []


@pytest.mark.parametrize(
    "arguments",
    [
        ["-"],
        pytest.param(["/dev/stdin"], marks=needs_dev),
        pytest.param(["jobs.toml", "--db", "/dev/null/run.db"], marks=needs_dev),
    ],
)
def test_a_database_that_would_not_last_is_refused(bench, arguments):
    """The message asks for `--db`."""
    bench.write(ONE_JOB)

    assert bench.call("run", *arguments).refusal().endswith(" with --db\n")


@pytest.mark.slow
def test_jobs_from_standard_input_are_one_run(bench):
    """However the stream is named."""
    for file in ("-", "-" if IS_WINDOWS else "/dev/stdin"):
        running = bench.start("--db", "run.db", file=file)
        running.process.stdin.write(ONE_JOB)
        running.process.stdin.close()

        assert (running.end().status, bench.read("done")) == (0, ["one"])


async def test_a_database_of_another_program_is_refused(bench):
    """Unfinished tasks of another program would be run or failed by the command: it touches nothing."""
    bench.write(ONE_JOB)
    at = SystemQueueClock().now()
    task = StoredTask(id="mail-1", type="send-mail", created_at=at, status=TaskStatus.RUNNING, attempts=1)
    async with SqliteQueueStorage(bench.folder / "app.db") as storage:
        await storage.save(task)

    assert bench.start("--db", "app.db").end().refusal() == (
        "durable-queue run: error: app.db: holds unfinished tasks of another program; name another with --db\n"
    )
    async with SqliteQueueStorage(bench.folder / "app.db") as storage:
        assert await storage.get_all() == [task]


TOKEN = "tok-EXAMPLE-7731"

ENV = f'env = {{ API = "{TOKEN}" }}'
JOBS = (
    job("works", script(f"assert os.environ['API'] == '{TOKEN}'"), ENV)
    + job("fails", f"exit 1 && echo {TOKEN}", ENV, retries=1, retry_delay=0)
    + job("hangs", script("wait()"), ENV, timeout="50ms")
    + job("nothing", ["./nothing", TOKEN])
)


def holders(folder):
    """Return the files below a folder that the token stands in."""
    files = [path for path in folder.rglob("*") if path.is_file()]
    return sorted(
        path.relative_to(folder).as_posix() for path in files if TOKEN.encode() in path.read_bytes()
    )


def test_a_run_tells_nothing_of_arguments_and_variables(bench):
    """S1.8: not when jobs work, fail, are retried, hang or cannot start, nor in debug mode; a log has its command."""
    bench.environment["PYTHONASYNCIODEBUG"] = "1"
    bench.write(JOBS)

    ended = bench.start("--jobs", "1").end()

    assert ended.status == 1
    assert TOKEN not in "\n".join([*ended.lines, ended.errors])
    assert holders(bench.folder) == [
        "jobs.queue.db-logs/fails.log",
        "jobs.queue.db-logs/nothing.log",
        "jobs.queue.db-logs/works.log",
        "jobs.toml",
    ]


@pytest.mark.parametrize(
    "fault",
    [
        f'run = "{TOKEN}" \n env = {{ API = ["{TOKEN}"] }}',
        f'run = "{TOKEN}" \n env = "{TOKEN}"',
        f'run = ["{TOKEN}", 5]',
        f'run = {{ program = "{TOKEN}" }}',
        f'run = "{TOKEN}\\u0000"',
        f'run = "{TOKEN}" \n env = {{ API = "{TOKEN}\\u0000" }}',
        f'run = "{TOKEN}',
        f'run = "x" \n env = {{ API = {TOKEN} }}',
    ],
)
def test_a_fault_in_a_jobs_file_is_told_without_its_values(bench, fault):
    """S1.8: the message names the line, the job and the key."""
    bench.write(f'[[job]]\nname = "a"\n{fault}\n')

    message = bench.run().refusal()

    assert message != ""
    assert TOKEN not in message
