"""A part of `script_sweep`; ``make torture`` has every write, with one slot and with three."""

import os
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system does not fork")
def test_a_script_that_is_killed_at_a_write_gives_the_plain_result(tmp_path):
    """S29.1, S29.7, S30.2, S30.3, S30.4: SIGKILL just before or after a commit; no completed call is repeated."""
    options = ["--slots", "1", "--every", "9", "--folder", tmp_path]
    done = subprocess.run(
        [sys.executable, "-m", "tests.torture.script_sweep", *options],
        cwd=Path(__file__).parents[2],
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )

    assert done.returncode == 0, done.stdout
    assert "0" not in done.stdout.replace(",", "").split(), f"a run was never killed: {done.stdout}"
