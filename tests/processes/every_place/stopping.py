"""Task functions that meet a stop, in a module that another process imports quickly."""

import asyncio
import time
from pathlib import Path
from subprocess import CalledProcessError

from durable_queue import TaskContext, task
from durable_queue._core.engine.handlers.context import backend_of
from tests.processes.every_place import cases


@task
def run_case(case: cases.Case) -> object:
    return cases.as_function(case, TaskContext.current())


@task
async def run_case_async(case: cases.Case) -> object:
    return await cases.as_coroutine(case, TaskContext.current())


@task
def run_tool(status: int, form: str) -> None:
    error = CalledProcessError(status, ["tool"], output=b"")
    if form == "cause":
        raise RuntimeError("the tool has failed") from error
    raise ExceptionGroup("tools", [ValueError(), error]) if form == "group" else error


@task
def fail_when(path: str) -> None:
    TaskContext.current().report_progress(0)
    while not Path(path).exists():
        time.sleep(0.01)
    raise ValueError("its tool has gone")


@task(rerun_interrupted=False)
def finish_when(path: str) -> str:
    TaskContext.current().report_progress(0)
    while not Path(path).exists():
        time.sleep(0.01)
    TaskContext.current().raise_if_cancelled()
    return "was not asked to stop"


@task(rerun_interrupted=False)
async def finish_when_async(path: str) -> str:
    return await asyncio.to_thread(finish_when, path)


@task(rerun_interrupted=False)
def charge(reads_request: bool) -> None:
    """Wait for a reply that never comes. A thread cannot be cancelled, so it ends with an error of its own."""
    context = TaskContext.current()
    context.report_progress(0)
    while not backend_of(context).is_cancel_requested:
        time.sleep(0.01)
    if reads_request:
        context.raise_if_cancelled()
    raise ConnectionError


@task(rerun_interrupted=False)
async def charge_async(reads_request: bool) -> None:
    context = TaskContext.current()
    context.report_progress(0)
    try:
        await asyncio.Event().wait()
    except asyncio.CancelledError:
        if reads_request:
            context.raise_if_cancelled()
        raise
