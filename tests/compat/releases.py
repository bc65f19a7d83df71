"""Run a program of this folder with this release or an earlier one."""

import json
import os
import subprocess
import sys
from pathlib import Path

import durable_queue

THIS_RELEASE = Path(durable_queue.__file__).parents[1]


def run_program(program, release, store, keys, *commands):
    """Run commands of a program with a release, and return their answers by name."""
    done = subprocess.run(
        [sys.executable, Path(__file__).with_name(program), store, ",".join(keys), *commands],
        env={**os.environ, "PYTHONPATH": str(release)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    library, *answers = map(json.loads, done.stdout.splitlines())
    assert Path(library).parents[1] == release
    return dict(zip(commands, answers, strict=True))
