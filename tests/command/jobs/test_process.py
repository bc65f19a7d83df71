"""Child processes: how they end, and that nothing of them is left."""

import asyncio
import contextlib
import os
import signal
import sys
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from durable_queue._command.jobs import attempt
from durable_queue._command.jobs.jobfile import Job
from durable_queue._command.jobs.leftovers import TASK_VARIABLE, end_leftovers
from durable_queue._command.jobs.process import NotStartedError, Processes, describe_status
from tests.command.jobs.conftest import WAIT, job, script
from tests.helpers.platforms import (
    IS_WINDOWS,
    needs_linux,
    not_on_windows,
)
from tests.helpers.waiting import until

pytestmark = pytest.mark.medium

STUBBORN = f"ignore_sigterm(); {WAIT}"

LONG = 20
"""Seconds that nothing here takes."""


@pytest.fixture
def run(tmp_path):
    """Runs a program; its output goes to ``out``."""

    async def run(command, *, timeout=None, cwd=tmp_path, grace=0.3, cancel_grace=0.3):
        processes = Processes(grace=timedelta(seconds=grace), cancel_grace=timedelta(seconds=cancel_grace))
        env = {**os.environ, TASK_VARIABLE: str(tmp_path)}
        with (tmp_path / "out").open("ab", buffering=0) as output:
            return await processes.run(command, cwd=cwd, env=env, output=output, timeout=timeout)

    return run


@pytest.fixture
def begun(bench):
    return bench.channel("begun")


def python(code, *arguments):
    """Return the command that runs some code."""
    return (sys.executable, "-c", code, *map(str, arguments))


def alive(folder):
    """Return the processes that were started by this test and still run."""
    return [
        process.pid
        for process in psutil.process_iter(["environ"])
        if (process.info["environ"] or {}).get(TASK_VARIABLE) == str(folder)
    ]


async def test_output_and_status(run, tmp_path):
    """Output and errors go to the log, input is empty, and the status is told."""
    code = "import sys; print(repr(sys.stdin.read()), flush=True); print('e', file=sys.stderr); sys.exit(3)"

    assert await run(python(code)) == 3
    assert (tmp_path / "out").read_text() == "''\ne\n"


async def test_a_text_is_for_the_shell(run, tmp_path):
    """A text goes to the shell, in the folder that was asked for."""
    (tmp_path / "sub").mkdir()

    assert await run("cd" if IS_WINDOWS else "pwd | cat", cwd=tmp_path / "sub") == 0
    assert (tmp_path / "out").read_text() == f"{tmp_path / 'sub'}\n"


@not_on_windows("no signal ends a process on Windows")
async def test_an_end_by_a_signal_is_told(run):
    """A program that a signal has ended says which."""
    status = await run("kill -9 $$")

    assert describe_status(status) == "ended by SIGKILL"
    assert describe_status(4) == "exit status 4"


async def test_what_cannot_start(run, tmp_path):
    """A missing program, one that may not run, and a missing folder are told apart."""
    (tmp_path / "text.exe").write_text("no program")
    # The words of Windows depend on its language.
    missing, forbidden, no_folder = (
        (".+", ".+", ".+")
        if IS_WINDOWS
        else ("No such file or directory", "Permission denied", "No such file or directory: '.*none'")
    )

    with pytest.raises(NotStartedError, match=f"^cannot start 'no-such-program': {missing}$"):
        await run(("no-such-program", "x"))
    with pytest.raises(NotStartedError, match=f"^cannot start '.*text.exe': {forbidden}$"):
        await run((str(tmp_path / "text.exe"),))
    with pytest.raises(NotStartedError, match=f"^cannot start the shell: {no_folder}$"):
        await run("true", cwd=tmp_path / "none")


@pytest.mark.parametrize("stays", [WAIT, STUBBORN], ids=["ends", "ignores SIGTERM"])
@pytest.mark.parametrize("error", [TimeoutError, asyncio.CancelledError])
async def test_a_timeout_or_cancellation_ends_the_whole_tree(bench, begun, run, monkeypatch, stays, error):
    """S7.11: also a process whose parent has ended. Each has a grace of its own; the other would outlast the test."""
    deadline = asyncio.timeout(None)
    other_grace = {"cancel_grace" if error is TimeoutError else "grace": 3600}
    middle = f"spawn({stays!r})"
    with monkeypatch.context() as patch:
        patch.setattr(asyncio, "timeout", lambda _: deadline)
        task = asyncio.create_task(run(script(f"note('begun'); spawn({middle!r}); wait()"), **other_grace))
        pids = [await asyncio.to_thread(begun.take) for _ in range(2)]
    deadline.reschedule(0) if error is TimeoutError else task.cancel()

    with pytest.raises(error):
        await task
    assert not any(map(bench.is_alive, pids))


@not_on_windows("on Windows what outlives a job's program is left alone")
async def test_what_a_program_leaves_running_is_ended(bench, begun, run):
    """An attempt is over when its whole tree is over; its status is the program's own."""
    assert await run(script(f"spawn({WAIT!r}); wait('begun')")) == 0
    assert not bench.is_alive(begun.take())


@needs_linux
async def test_leftovers_of_a_task_are_ended(begun, tmp_path):
    """Processes that were started for a task are asked to end, then killed; no others are.

    They are found by the task's id, in whatever session.
    """
    processes = {}
    for name, code in {"left": WAIT, "stubborn": STUBBORN, "other": WAIT}.items():
        processes[name] = await asyncio.create_subprocess_exec(
            *script(code),
            cwd=tmp_path,
            env={**os.environ, TASK_VARIABLE: f"{tmp_path}/{name}"},
            start_new_session=True,
        )
        await asyncio.to_thread(begun.take)

    try:
        found = await end_leftovers(
            [f"{tmp_path}/left", f"{tmp_path}/stubborn", f"{tmp_path}/none"], grace=0.2, patience=LONG / 2
        )
        async with asyncio.timeout(LONG / 2):
            ended = [await processes[name].wait() for name in ("left", "stubborn")]

        assert found == [f"{tmp_path}/left", f"{tmp_path}/stubborn"]
        assert ended == [-signal.SIGTERM, -signal.SIGKILL]
        assert processes["other"].returncode is None
    finally:
        for process in processes.values():
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()


# Takes the command for the first process of a container: it is told so, and what loses its parent comes to it.
FIRST_PROCESS = """
import ctypes, os, sys
if "durable_queue" in sys.orig_argv:
    first, getpid = os.getpid(), os.getpid
    os.getpid = lambda: 1 if getpid() == first else getpid()
    ctypes.CDLL(None).prctl(36, 1, 0, 0, 0)  # PR_SET_CHILD_SUBREAPER
"""


@needs_linux
def test_the_first_process_of_a_container_collects_what_jobs_leave_behind(bench):
    """S7.11: a process that leaves its job and ends is reaped. Signals reach the run."""
    bench.write(FIRST_PROCESS, name="sitecustomize.py")
    bench.environment["PYTHONPATH"] += os.pathsep + str(bench.folder)
    orphan, go = bench.channel("orphan"), bench.channel("go")
    bench.write(job("build", "(setsid sh -c 'echo $$ > orphan' &); until test -s go; do sleep 0.01; done"))
    running = bench.start()
    entry = Path("/proc", orphan.take())
    until(lambda: not entry.exists())

    running.send(signal.SIGTERM)
    running.wait_for("T stopping    SIGTERM")
    go.give()
    ended = running.end()
    assert ended.lines[-1] == "1 completed, 0 failed, 0 cancelled of 1 job in N s"
    assert (ended.status, ended.errors) == (0, "")


@pytest.mark.parametrize(
    ("platform", "expected"), [("win32", {"PATH": "own"}), ("linux", {"PATH": "inherited", "Path": "own"})]
)
def test_case_counts_in_names_where_it_does_for_the_system(monkeypatch, platform, expected):
    """Windows shows the variable as ``Path``, so that is what its users write."""
    monkeypatch.setattr(attempt, "sys", SimpleNamespace(platform=platform, executable="python"))
    build = Job(name="build", run="make", cwd=Path(), env={"Path": "own"})

    given = attempt._environment({"PATH": "inherited"}, build, SimpleNamespace(attempt=1, task_id="id"))

    assert {name: value for name, value in given.items() if name.upper() == "PATH"} == expected


@not_on_windows("Windows has no pidfd to do without")
@pytest.mark.parametrize("refused", [False, True], ids=["missing", "refused"])
async def test_children_are_awaited_without_pidfd(run, tmp_path, monkeypatch, refused):
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    if refused:
        monkeypatch.setattr(os, "pidfd_open", lambda _: os.dup(-1), raising=False)

    assert await run("exit 3") == 3
    with pytest.raises(TimeoutError):
        await run("sleep 60", timeout=timedelta(milliseconds=10))
    assert alive(tmp_path) == []


@not_on_windows("counts file descriptors")
async def test_many_children_at_once_leave_no_descriptor_open(run):
    before = psutil.Process().num_fds()

    assert await asyncio.gather(*(run(f"exit {status}") for status in range(80))) == list(range(80))
    assert psutil.Process().num_fds() <= before
