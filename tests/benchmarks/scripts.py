"""What a command-line tool pays, from the start of Python to its end, beside the same tool with huey or joblib."""

from __future__ import annotations

import os
import random
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import attrs

from tests.benchmarks.measuring import Row, Table, at_most, duration, fresh_folder, median

_ROUNDS: Final = 5
"""More than elsewhere, because a process that lasts a tenth of a second feels every disturbance."""

_TASK: Final = """
from durable_queue import run, task

@task
def add(a: int, b: int) -> int:
    return a + b
"""

_HUEY_TASK: Final = """
from huey import SqliteHuey

huey = SqliteHuey(filename="huey.db", fsync=True)

@huey.task()
def add(a, b):
    return a + b
"""

_COUNT: Final = """
from pathlib import Path
from durable_queue import run, task

@task(cache=True)
def words_in(file: Path) -> int:
    return len(file.read_text().split())

@task
def added(numbers: list[int]) -> int:
    return sum(numbers)

@task
def words_below(folder: Path) -> int:
    return added.bind([words_in.bind(file).output for file in sorted(folder.iterdir())]).output

print(run(words_below.bind(Path("texts")), "count.db", max_concurrent_tasks=4))
"""

_JOBLIB_COUNT: Final = """
from pathlib import Path
import joblib

# joblib does not look at the file, so the time of its last change is an argument.
@joblib.Memory("joblib", verbose=0).cache
def words_in(file, changed_at):
    return len(file.read_text().split())

files = sorted(Path("texts").iterdir())
parallel = joblib.Parallel(n_jobs=4, prefer="threads")
print(sum(parallel(joblib.delayed(words_in)(file, file.stat().st_mtime_ns) for file in files)))
"""

# huey and joblib load these if they are installed, which a tool that does not need them would not pay for.
_WITHOUT_OPTIONAL_PACKAGES: Final = """
import sys

class NotInstalled:
    def find_spec(self, name, path, target=None):
        if name in {"gevent", "numpy", "psutil", "psycopg", "redis"}:
            raise ModuleNotFoundError(name)

sys.meta_path.insert(0, NotInstalled())
"""


@attrs.frozen(kw_only=True)
class _Tool:
    """One program, written with this queue and with another library.

    Attributes:
        ours: its source with this queue.
        peer: the name of the other library.
        theirs: its source with that library.
    """

    ours: str
    peer: str
    theirs: str


_DEFINING: Final = _Tool(ours=_TASK, peer="huey", theirs=_HUEY_TASK)
_ADDING: Final = _Tool(
    ours=_TASK + "print(run(add.bind(1, 2), 'add.db'))",
    peer="huey",
    theirs=_HUEY_TASK + "result = add(1, 2)\nhuey.execute(huey.dequeue())\nprint(result.get())",
)
_COUNTING: Final = _Tool(ours=_COUNT, peer="joblib", theirs=_JOBLIB_COUNT)


def tables(quick: bool) -> Iterator[Table]:
    """Measure."""
    files, times = (50, 1) if quick else (2_000, _ROUNDS)
    measures = [
        ("import, and define a task", _DEFINING, 1),
        ("a script of one task", _ADDING, 3),
        (f"count the words of {files:,} files in 4 slots", _COUNTING, 1),
        ("the same again after one file has changed", _COUNTING, 0.8),
    ]
    by_measure = zip(*(_round(files) for _ in range(times)), strict=True)
    yield Table(
        title="Scripts",
        rows=[_row(*measure, pairs) for measure, pairs in zip(measures, by_measure, strict=True)],
        notes=(f"Whole processes, from the start of Python to its end. Medians of {times}.",),
    )


def _round(files: int) -> list[tuple[float, float]]:
    with fresh_folder() as folder:
        (folder / "texts").mkdir()
        draw = random.Random(files)
        lengths = [draw.randint(100, 2_000) for _ in range(files)]
        for number, length in enumerate(lengths):
            (folder / "texts" / f"{number}.txt").write_text("word " * length)
        pairs = [
            _time_both(_DEFINING, folder, prints=""),
            _time_both(_ADDING, folder, prints="3"),
            _time_both(_COUNTING, folder, prints=str(sum(lengths))),
        ]
        (folder / "texts" / "0.txt").write_text("word " * (lengths[0] + 1))
        return [*pairs, _time_both(_COUNTING, folder, prints=str(sum(lengths) + 1))]


def _time_both(tool: _Tool, folder: Path, *, prints: str) -> tuple[float, float]:
    """Run both versions of a tool in a folder, and return the seconds of ours and of the other.

    Raises:
        RuntimeError: one of them has failed, or has printed something else than `prints`.
    """
    return (
        _time(folder / "with_durable_queue.py", tool.ours, prints),
        _time(folder / f"with_{tool.peer}.py", _WITHOUT_OPTIONAL_PACKAGES + tool.theirs, prints),
    )


def _time(script: Path, source: str, prints: str) -> float:
    script.write_text(source, "utf-8")
    # An installed library is compiled once, and not by every process.
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    command = [sys.executable, script.name]
    began = time.perf_counter()
    ended = subprocess.run(
        command, cwd=script.parent, env=environment, capture_output=True, text=True, check=False
    )
    taken = time.perf_counter() - began
    if ended.returncode:
        raise RuntimeError(f"{script.name} has failed:\n{ended.stderr}")
    if ended.stdout.strip() != prints:
        raise RuntimeError(f"{script.name} has printed {ended.stdout.strip()!r} instead of {prints!r}")
    return taken


def _row(measure: str, tool: _Tool, bound: float, pairs: tuple[tuple[float, float], ...]) -> Row:
    ours, theirs = zip(*pairs, strict=True)
    return at_most(
        bound,
        measure=measure,
        ours=duration(median(ours)),
        against=f"{tool.peer}: {duration(median(theirs))}",
        ratio=median([one / other for one, other in pairs]),
        section="scripts",
    )
