"""docs/examples/weather.py, on files with empty cells and times without a zone."""

import os
import subprocess
import sys

import pytest

from tests.docs.pages import ROOT
from tests.docs.quiet import twice_without_warnings

STATIONS = {
    "coast": "2024-03-01 06:00,4.0,0.5\n2024-03-01 18:00,,\n,9.0,9.0\n2024-03-03 06:00,8.0,2.5\n",
    "hill": "2024-03-01 06:00,,0\n",
    "new": "",
}


@pytest.mark.medium
@twice_without_warnings("weather.py")
def test_it_runs_at_the_first_try_and_then_from_its_cache(tmp_path):
    """S2.2: NaN, pandas' timestamps and numpy's scalars pass between the stages without a warning."""
    for name, rows in STATIONS.items():
        file = tmp_path / f"{name}.csv"
        file.write_text(f"time,celsius,rain\n{rows}")
        os.utime(file, (1e9, 1e9))

    def start():
        command = [sys.executable, ROOT / "docs" / "examples" / "weather.py", "."]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert (done.returncode, done.stderr) == (0, "")
        written = {file.name: file.stat().st_mtime_ns for file in tmp_path.glob("*.parquet")}
        return [line.split() for line in done.stdout.splitlines()], written

    lines, written = start()

    assert lines == [
        ["station", "gaps", "mean_celsius", "wettest_day"],
        ["coast", "1", "6.0", "2024-03-03"],
        ["hill", "1", "NaN", "NaT"],
        ["new", "0", "NaN", "NaT"],
    ]
    assert len(written) == len(STATIONS)
    assert start() == (lines, written)
