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

STRICT = 'shell = ["bash", "-euo", "pipefail", "-c"]\n'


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
@pytest.mark.parametrize("run", ["false | cat", "false\ntrue"])
async def test_the_shell_is_the_jobs_or_the_files_or_the_systems(attempt, run):
    assert (await attempt(job(run=run))).error is None
    assert (await attempt(STRICT, job(run=run))).error == "exit status 1"
    assert (await attempt(job(run=run), STRICT)).error == "exit status 1"
    assert (await attempt(STRICT, job(run=run, shell=["sh", "-c"]))).error is None


async def test_the_files_shell_does_not_apply_to_a_list(attempt):
    assert (await attempt(STRICT, job(run=["{python}", "-c", "print('$A')"]))).log == ["$A"]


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
