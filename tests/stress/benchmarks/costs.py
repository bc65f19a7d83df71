"""The instructions and the written bytes of one task, which show a drift that is too small for a stopwatch."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.helpers.earlier_releases import packages_of
from tests.stress.benchmarks.measuring import ROOT, Row, Table, at_most, fresh_folder

_RELEASE, _COMMIT = "0.5.0", "75df17a1"

_MAX_INSTRUCTIONS: Final = {"enqueue": 0.85, "run": 0.93}
"""As multiples of the earlier release, because the counts differ by a fifth between builds of Python."""

_MAX_KILOBYTES: Final = {"enqueue": 20, "run": 12}

_ACTIONS: Final = {"enqueue": "enqueue, 1 caller", "run": "run plain functions, 1 slot"}
_CACHEGRIND: Final = ("valgrind", "--quiet", "--tool=cachegrind", "--cache-sim=no")


def tables(quick: bool) -> Iterator[Table]:
    """Measure."""
    if not shutil.which("valgrind"):
        raise FileNotFoundError("this benchmark needs valgrind; on Debian: sudo apt-get install valgrind")
    try:
        earlier = packages_of(_COMMIT)
    except pytest.skip.Exception as missing:
        raise FileNotFoundError(f"this benchmark {missing}") from None
    # The bytes come first: their runs compile the library, which would take long under valgrind.
    written = list(_byte_rows(100 if quick else 3_000))
    counted = list(_instruction_rows(earlier, 20 if quick else 300))
    yield Table(
        title="Instructions and bytes for each task",
        rows=counted + written,
        notes=("The kernel's instructions are left out. The bytes include the log and its checkpoints.",),
    )


def _instruction_rows(earlier: Path, count: int) -> Iterator[Row]:
    now, before = (_measure(release, "instructions", count) for release in (ROOT, earlier))
    for (kind, action), ours in now.items():
        measure, figure = f"instructions, `{kind}`: {_ACTIONS[action]}", f"{round(ours, -3):,.0f}"
        yield Row(measure=measure, ours=figure, section="costs")
        # The page has only current figures.
        yield at_most(
            _MAX_INSTRUCTIONS[action],
            measure=measure,
            ours=figure,
            against=f"{_RELEASE}: {round(before[kind, action], -3):,.0f}",
            ratio=ours / before[kind, action],
        )


def _byte_rows(count: int) -> Iterator[Row]:
    for (kind, action), ours in _measure(ROOT, "bytes", count).items():
        yield Row(
            measure=f"bytes written, `{kind}`: {_ACTIONS[action]}",
            ours=f"{ours / 1e3:.1f} kB",
            wanted=f"at most {_MAX_KILOBYTES[action]} kB",
            met=ours / 1e3 <= _MAX_KILOBYTES[action],
            section="costs",
        )


def _measure(release: Path, unit: str, count: int) -> dict[tuple[str, str], float]:
    """Run `default_paths` with the packages in a folder, and return its figures by kind of queue and action."""
    tool = _CACHEGRIND if unit == "instructions" else ()
    command = [*tool, sys.executable, "-P", Path(__file__).with_name("default_paths.py"), unit, str(count)]
    # With random hashes, the collisions in dictionaries would change the count from run to run.
    environment = {**os.environ, "PYTHONPATH": str(release.resolve()), "PYTHONHASHSEED": "0"}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    with fresh_folder() as folder:
        ended = subprocess.run(
            command, cwd=folder, env=environment, capture_output=True, text=True, check=False
        )
    if ended.returncode:
        raise RuntimeError(f"counting the {unit} of {release} has failed:\n{ended.stderr}")
    library, figures = json.loads(ended.stdout)
    if not release.samefile(Path(library).parents[1]):
        raise RuntimeError(f"{library} was measured instead of the packages in {release}")
    return {(kind, action): figure for kind in figures for action, figure in figures[kind].items()}
