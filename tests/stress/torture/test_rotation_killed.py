"""A small `rotation`; ``make torture`` has 100,000 tasks."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow


@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system does not fork")
def test_a_rotation_that_is_killed_twelve_times_loses_nothing_and_leaves_no_trace(tmp_path):
    """S27.4, S27.7: SIGKILL just before or after a commit, in each of its stages."""
    done = subprocess.run(
        [sys.executable, "-m", "tests.stress.torture.rotation", "--tasks", "500", "--folder", tmp_path],
        cwd=Path(__file__).parents[3],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )

    assert done.returncode == 0, done.stdout
    assert "502 tasks have the new key after 12 kills" in done.stdout
