"""mypy and pyright accept the right calls of the sample, and reject each wrong one."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

SAMPLE = Path(__file__).with_name("sample.py")
OPTIONS = {"mypy": ["--strict"], "pyright": ["--pythonpath", sys.executable]}


@pytest.mark.parametrize("checker", OPTIONS)
@pytest.mark.long_after_first
def test_exactly_the_marked_lines_are_rejected(checker):
    lines = SAMPLE.read_text("utf-8").splitlines()
    checked = subprocess.run(
        [sys.executable, "-m", checker, *OPTIONS[checker], SAMPLE],
        cwd=SAMPLE.parents[3],
        # Otherwise pyright asks the package index for a newer version.
        env={**os.environ, "PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"},
        capture_output=True,
        encoding="utf-8",
        errors="replace",
        check=False,
    )

    rejected = set(map(int, re.findall(r"sample\.py:(\d+):(?:\d+ -)? error", checked.stdout)))
    marked = {number for number, line in enumerate(lines, 1) if line.endswith("# error")}
    assert rejected == marked, checked.stdout + checked.stderr
