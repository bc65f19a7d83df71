"""Cached functions that run in every place. Each call adds a line to a file that no argument names as a `Path`."""

import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from durable_queue import TaskContext, task
from tests.helpers.waiting import until
from tests.processes.every_place.cases import Case


@dataclass
class Copy:
    file: Path
    words: set[str]


def _note(calls: str) -> None:
    with Path(calls).open("a") as file:
        file.write("called\n")


@task(cache=True)
def read(calls: str, source: Path) -> str:
    _note(calls)
    return source.read_text()


@task(cache=True)
def shout(calls: str, text: str) -> str:
    _note(calls)
    return text.upper()


@task(cache=True)
def copy(calls: str, source: Path, target: str) -> Copy:
    """The cache learns of the target only from the result."""
    _note(calls)
    Path(target).write_text(source.read_text())
    return Copy(Path(target), set(source.read_text().split()))


@task(cache=True)
def ending_with(calls: str, ending: str) -> str:
    _note(calls)
    if ending == "failure":
        raise ValueError("told to fail")
    if ending == "spawn":
        TaskContext.current().spawn(Case("describe"))
    return shout.bind(f"{calls} of the child", "a").output if ending == "output" else "A"


@task(cache=True)
def read_slowly(calls: str, source: Path, go_on: str) -> str:
    """Wait for the file `go_on`, or return a part of the text when it is cancelled."""
    _note(calls)
    text, context = source.read_text(), TaskContext.current()
    context.report_progress(0, "has read")
    until(lambda: Path(go_on).exists() or context.cancellation_requested)
    return text if Path(go_on).exists() else text[:1]


@task(cache=True)
def for_tenant(calls: str) -> str:
    _note(calls)
    return TaskContext.current().metadata["tenant"]


@task(cache=True)
def count_dependencies(calls: str) -> int:
    _note(calls)
    context = TaskContext.current()
    return len(context.call(context.dependencies()))


@task
def shout_plainly(calls: str) -> str:
    return shout(calls, "a")


@task(cache="arguments")
def shout_twice(calls: str) -> str:
    return shout(calls, "a") * 2


@task(cache_by=lambda calls, address: (calls, address))
def send(calls: str, address: str, go_on: str | None = None) -> str:
    """With `go_on`, wait for that file, and never look for a request to stop."""
    _note(calls)
    if go_on is not None:
        TaskContext.current().report_progress(0, "has sent")
        until(Path(go_on).exists)
    return f"sent to {address}"


@task(cache_by=lambda calls: calls)
def send_with_wrong_result(calls: str) -> int:
    _note(calls)
    return "sent"


@task(cache_by=lambda calls: calls)
def send_and_shout(calls: str) -> str:
    return shout.bind(calls, "sent").output


@task(cache=True)
def read_beside(calls: str, name: str) -> str:
    return Path(calls).with_name(name).read_text()


@task(cache=True)
def ignore_status(calls: str) -> str:
    subprocess.run([sys.executable, "-c", "raise SystemExit(1)"], check=False)
    return "half"


ALL = [
    read_beside,
    ignore_status,
    send_and_shout,
    send,
    send_with_wrong_result,
    read,
    shout,
    copy,
    ending_with,
    read_slowly,
    for_tenant,
    count_dependencies,
    shout_plainly,
    shout_twice,
]
