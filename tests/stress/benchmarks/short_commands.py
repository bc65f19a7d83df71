"""Whole processes of the example ``compress.py``, beside the same tool with huey and with flexiq."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple
from uuid import uuid4

from tests.stress.benchmarks.measuring import (
    FLEXIQ_PYTHON,
    ROOT,
    Row,
    Table,
    alternate,
    duration,
    fresh_folder,
    median,
)
from tests.stress.benchmarks.whole_process import (
    TELL_MEMORY,
    WITHOUT_OPTIONAL_PACKAGES,
    Cost,
    environment,
    megabytes,
    run_script,
)

_ROUNDS: Final = 9
_LONGEST: Final = 30
"""How many seconds a worker may take to start, or to compress a file."""

_EXAMPLE: Final = ROOT / "docs" / "examples" / "compress.py"

# The example's own worker exits when it has nothing to do, and the next `add` would start another.
_OUR_WORKER: Final = """
import signal
from compress import DATABASE, BlockingQueue, compress

with BlockingQueue(DATABASE, tasks=[compress], max_concurrent_tasks=2):
    print("started", flush=True)
    signal.pause()
"""

_HUEY: Final = """
from huey import SqliteHuey

queue = SqliteHuey(filename="compress.db", fsync=True)
task = queue.task(name="compress", retries=3)

def add(file):
    return compress(str(file)).id

def status():
    # huey keeps no record of a task that has run.
    return [(one.id, one.args[0], "pending") for one in queue.pending(20)]

def work():
    queue.create_consumer(workers=2, max_delay=0.1).run()
"""

_FLEXIQ: Final = """
from flexiq import Queue

queue = Queue(db_path="compress.db", workers=2)
task = queue.task(name="compress", max_retries=3)

def add(file):
    return compress.apply_async(args=(str(file),), unique_key=str(file), metadata=file.name).id

def status():
    return [(one.id, one.metadata, one.status) for one in queue.list_jobs(limit=20)]

work = queue.run_worker
"""

_PEER_TOOL: Final = """
import argparse
import gzip
from pathlib import Path

@task
def compress(file):
    Path(f"{file}.gz").write_bytes(gzip.compress(Path(file).read_bytes()))

parser = argparse.ArgumentParser()
commands = parser.add_subparsers(dest="command", required=True)
commands.add_parser("add").add_argument("files", nargs="*", type=Path)
commands.add_parser("status")
commands.add_parser("work")
arguments = parser.parse_args()
if arguments.command == "add":
    for file in arguments.files:
        print(add(file.resolve())[-8:])
elif arguments.command == "status":
    for id, name, state in status():
        print(id[-8:], name, state)
else:
    print("started", flush=True)
    work()
"""


class _Tool(NamedTuple):
    python: str | Path
    script: Path


def tables(quick: bool) -> Iterator[Table]:
    """Measure."""
    times = 1 if quick else _ROUNDS
    sources = {
        "ours": (sys.executable, _EXAMPLE.read_text("utf-8"), ["-c", _OUR_WORKER]),
        "huey": (sys.executable, WITHOUT_OPTIONAL_PACKAGES + _HUEY + _PEER_TOOL, ["compress.py", "work"]),
        "flexiq": (FLEXIQ_PYTHON, _FLEXIQ + _PEER_TOOL, ["compress.py", "work"]),
    }
    rows: list[Row] = []
    with ExitStack() as stack:
        tools = {name: stack.enter_context(_with_worker(*source)) for name, source in sources.items()}
        for measure, command in ("`add`", _add), ("`status`", _status):
            runs = {name: partial(command, tool) for name, tool in tools.items()}
            # The first use compiles modules.
            alternate(1, **runs)
            rows += _rows(measure, alternate(times, **runs))
    yield Table(
        title="A short command beside a live worker",
        rows=rows,
        notes=(f"Medians of {times}. flexiq runs on Python 3.14.",),
    )


@contextmanager
def _with_worker(python: str | Path, source: str, worker_arguments: list[str]) -> Iterator[_Tool]:
    """Write a tool into a new folder, start its worker, and give the tool."""
    with fresh_folder() as made:
        folder = made.resolve()
        tool, log = folder / "compress.py", folder / "worker.log"
        tool.write_text(source + TELL_MEMORY, "utf-8")
        command = [python, *worker_arguments]
        with (
            log.open("w", encoding="utf-8") as output,
            subprocess.Popen(
                command, cwd=folder, env=environment(folder), stdout=output, stderr=output
            ) as worker,
        ):
            try:
                _wait(lambda: "started" in log.read_text("utf-8"), folder)
                yield _Tool(python, tool)
                if worker.poll() is not None:
                    raise RuntimeError(f"a worker ended during the measurement:\n{log.read_text('utf-8')}")
            finally:
                worker.kill()


def _wait(is_done: Callable[[], bool], folder: Path) -> None:
    deadline = time.monotonic() + _LONGEST
    while not is_done():
        if time.monotonic() > deadline:
            raise RuntimeError(f"a worker does not work:\n{(folder / 'worker.log').read_text('utf-8')}")
        time.sleep(0.01)


def _add(tool: _Tool) -> Cost:
    file = tool.script.with_name(f"{uuid4().hex}.txt")
    file.write_text("word " * 100, "utf-8")
    cost, _ = run_script(tool.script, "add", file.name, python=tool.python)
    _wait(Path(f"{file}.gz").exists, file.parent)
    return cost


def _status(tool: _Tool) -> Cost:
    cost, _ = run_script(tool.script, "status", python=tool.python)
    return cost


def _rows(command: str, costs: dict[str, list[Cost]]) -> Iterator[Row]:
    for measure, field, show in (
        (command, "seconds", duration),
        (f"{command}: peak memory", "peak", megabytes),
    ):
        figures = {name: [getattr(cost, field) for cost in each] for name, each in costs.items()}
        ours = figures.pop("ours")
        for name, theirs in figures.items():
            yield Row(
                measure=measure,
                ours=show(median(ours)),
                against=f"{name}: {show(median(theirs))}",
                ratio=median([one / other for one, other in zip(ours, theirs, strict=True)]),
                section="short_commands",
            )
