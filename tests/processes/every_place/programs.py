"""Task functions that start `tool.py`, in a module that another process imports quickly."""

import asyncio
import sys
from contextlib import suppress
from pathlib import Path
from subprocess import PIPE
from typing import Any

from durable_queue import TaskCancelledError, TaskContext, task

LONG_GRACE = 600
"""No test lasts that long, so a program with this grace has not ended by SIGKILL."""


def command(folder, manner="polite"):
    return [sys.executable, "-S", str(Path(__file__).with_name("tool.py")), str(folder), manner]


def popen(folder, manner="polite", **options):
    options = {"stdout": PIPE, "grace": 0 if manner == "deaf" else LONG_GRACE, **options}
    return TaskContext.current().popen(command(folder, manner), **options)


@task
def convert(folder: Path, manner: str = "polite", *, catches: bool = False, **options: Any) -> int:
    with suppress(*[TaskCancelledError] * catches), popen(folder, manner, **options) as child:
        for _ in child.stdout:
            TaskContext.current().report_progress(0.5)
    return child.returncode


@task
async def convert_async(
    folder: Path, manner: str = "polite", *, catches: bool = False, **options: Any
) -> int:
    with suppress(*[TaskCancelledError] * catches):
        async with popen(folder, manner, **options) as child:
            while await asyncio.to_thread(child.stdout.readline):
                TaskContext.current().report_progress(0.5)
    return child.returncode


@task
def forget(folder: Path) -> None:
    with popen(folder).stdout as output:
        output.readline()


@task
async def forget_async(folder: Path) -> None:
    forget(folder)


@task
def complain(folder: Path) -> None:
    with TaskContext.current().popen(
        [sys.executable, "-Sc", "raise SystemExit('no ' + 'codec')"], stderr=PIPE
    ):
        pass


@task
async def complain_async(folder: Path) -> None:
    await asyncio.to_thread(complain, folder)


@task
def convert_all(folders: list[Path]) -> list[int]:
    return [convert.bind(folder).output for folder in folders]
