"""Run a program of this folder with this release or an earlier one."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

import durable_queue

THIS_RELEASE = Path(durable_queue.__file__).parents[1]
COMMITS = {
    "0.1.0": "d8ad652",
    "0.2.0.dev0": "4901caf",
    "0.3.0": "d02c466",
    "0.4.0": "2c04459",
    "0.5.0": "75df17a1",
    "0.6.0": "ed9de5c6",
    "0.7.0": "dd2b4bf5",
    "0.8.0": "37a051bd",
    "0.9.0": "207f835b",
}


def since(first):
    """Return a release and all later ones, as parameters of a test. Only the last release is in the default set."""
    *earlier, last = list(COMMITS)[list(COMMITS).index(first) :]
    return [*(pytest.param(release, marks=pytest.mark.long) for release in earlier), last]


def run_program(program, release, store, keys, *commands, meanwhile=None):
    """Run commands of a program with a release, and return their answers by name.

    `meanwhile` is called when the program has come to its command ``wait``, which has to be the first.
    """
    with subprocess.Popen(
        [sys.executable, Path(__file__).with_name(program), store, ",".join(keys), *commands],
        env={**os.environ, "PYTHONPATH": str(release)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as running:
        if meanwhile:
            assert running.stderr.readline() == "waiting\n"
            meanwhile()
        output, complaints = running.communicate()
    assert running.returncode == 0, complaints
    library, *answers = map(json.loads, output.splitlines())
    assert Path(library).parents[1] == release
    return dict(zip(commands, answers, strict=True))


def output_of(program, release, folder, given=b""):
    """Return the bytes that the text of a program prints with a release."""
    environment = os.environ | {"PYTHONPATH": str(release)}
    command = [sys.executable, "-c", program]
    return subprocess.check_output(command, cwd=folder, env=environment, input=given)
