"""A part of `tree_sweep`; ``make torture`` has every write in every place."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow


@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system does not fork")
@pytest.mark.parametrize(
    ("place", "every"),
    [
        ("coroutine", 2),
        ("thread", 5),
        ("process", 14),
        pytest.param("dask", 15, marks=pytest.mark.integration),
    ],
)
@pytest.mark.long_after_first
def test_a_tree_that_is_killed_at_a_write_gives_the_same_result(tmp_path, place, every):
    """S7.10, S22.6, S23.1, S23.2, S23.5, S23.8: SIGKILL just before or after a commit; no task is stored twice."""
    options = ["--place", place, "--every", str(every), "--folder", tmp_path]
    done = subprocess.run(
        [sys.executable, "-m", "tests.stress.torture.tree_sweep", *options],
        cwd=Path(__file__).parents[3],
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )

    assert done.returncode == 0, done.stdout
    assert int(done.stdout.split()[-1]) >= 2
