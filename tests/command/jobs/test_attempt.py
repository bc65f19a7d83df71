"""One attempt of a job: its shell, its output, and the reasons that it gives."""

from types import SimpleNamespace

import pytest

from durable_queue._command.jobs.attempt import JobFailedError, JobRunner, ShellJob
from durable_queue._command.jobs.jobfile import read_job_file
from durable_queue._command.jobs.process import Processes
from tests.command.jobs.conftest import job
from tests.helpers.platforms import (
    needs_linux,
    needs_sh,
)

LENIENT = 'shell = ["sh", "-c"]\n'


@pytest.fixture
def attempt(bench):
    """Runs the job ``a`` of a text; returns its error, its log without the outer marks, and what was printed."""

    async def attempt(*parts):
        bench.write(*parts)
        said, error = [], None
        jobs = read_job_file(bench.folder / "jobs.toml").jobs
        runner = JobRunner(
            jobs, {"a": bench.folder / "log"}, bench.folder, Processes(), lambda *line: said.append(line)
        )
        try:
            await runner(ShellJob("a", "jobs.toml"), SimpleNamespace(attempt=1, task_id="id"))
        except JobFailedError as failure:
            error = str(failure)
        return SimpleNamespace(error=error, log=bench.read("log")[1:-1], said=said)

    return attempt


@needs_sh
@pytest.mark.parametrize(
    "run", ["false | cat", "false\ntrue", "false; true", "a=$(false; true)", "(false; true)"]
)
async def test_a_failed_command_fails_its_job_unless_another_shell_is_named(attempt, run):
    """S13.29."""
    assert (await attempt(job(run=run))).error == "exit status 1"
    assert (await attempt(LENIENT, job(run=run))).error is None
    assert (await attempt(job(run=run), LENIENT)).error is None
    assert (await attempt(LENIENT, job(run=run, shell=["false"]))).error == "exit status 1"


@needs_sh
async def test_a_job_ends_at_its_first_failure_that_is_not_handled(attempt):
    """S13.29."""
    ended = await attempt(job(run="false || echo handled $UNSET\n(exit 3) | cat\necho late"))

    assert (ended.error, ended.log) == ("exit status 3", ["handled"])


@needs_sh
async def test_bash_needs_no_place_on_the_path_and_reads_no_start_up_file(attempt, bench, monkeypatch):
    """S13.29."""
    bench.write("echo read", name="profile")
    monkeypatch.setenv("PATH", "nowhere")

    ended = await attempt(job(run="echo ran\nfalse | true", more='env.BASH_ENV = "./profile"'))

    assert (ended.error, ended.log) == ("exit status 1", ["ran"])


async def test_the_files_shell_does_not_apply_to_a_list(attempt):
    assert (await attempt(LENIENT, job(run=["{python}", "-c", "print('$A')"]))).log == ["$A"]


@pytest.mark.parametrize(("inherited", "expected"), [(None, ["epoch"]), ("", [])])
async def test_python_output_is_unbuffered_by_default(attempt, monkeypatch, inherited, expected):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    if inherited is not None:
        monkeypatch.setenv("PYTHONUNBUFFERED", inherited)

    ended = await attempt(job(run="import os; print('epoch'); os._exit(3)", shell=["{python}", "-c"]))

    assert (ended.error, ended.log) == ("exit status 3", expected)


@needs_linux
@pytest.mark.parametrize(("count", "told"), [(1, "1 process"), (2, "2 processes")])
async def test_ended_background_processes_are_reported(attempt, count, told):
    ended = await attempt(job(run="sleep 60 & " * count))

    text = f'ended {told} that "a" left running'
    assert (ended.error, ended.said, ended.log) == (None, [("cleaned", text)], [f"--- {text}"])


@needs_sh
@pytest.mark.parametrize("text", [job(run="true & wait"), job(run="sleep 60 & wait", timeout=0.05)])
async def test_awaited_processes_are_not_reported(attempt, text):
    assert (await attempt(text)).said == []
