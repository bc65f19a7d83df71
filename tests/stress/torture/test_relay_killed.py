"""A part of `relay_sweep`, and engines that it has to catch; ``make torture`` has every write of every program."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not hasattr(os, "fork"), reason="this system does not fork"),
]

_PROGRAM = """
import sys
from durable_queue._core.engine.loop.joining import Joining
from durable_queue._core.rules import relay_entries
from durable_queue_sqlite._file import relay_log
from tests.stress.torture.relay_sweep import main
{}
sys.exit(main())
"""

SABOTAGES = {
    "the log is not replayed": (
        "relay_log.FileRelayLog.read = lambda log: []",
        "completed, and called again",
    ),
    "the checksum is ignored": (
        "relay_log.zlib = type('zlib', (), {'crc32': lambda entry, earlier: 0})",
        ":torn, the side file is kept",
    ),
    "every task joins": (
        "Joining.type_of = lambda joining, task: joining._registry.types[task.type]",
        "a sync of their own",
    ),
    "the claims are not replayed": (
        "relay_entries._Entry.begins = lambda entry, task: False",
        "the interruptions of",
    ),
}


def sweep(folder, options, sabotage=""):
    return subprocess.run(
        [sys.executable, "-c", _PROGRAM.format(sabotage), "--folder", folder, *options.split()],
        cwd=Path(__file__).parents[3],
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )


@pytest.mark.parametrize(
    "options",
    [
        "--work mixed --form function --slots 1 --every 6",
        "--work children --form coroutine --slots 3 --every 4",
        "--work cached --form function --slots 1 --every 5",
    ],
)
@pytest.mark.long_after_first
def test_a_kill_or_a_power_cut_in_a_relay_loses_no_task(tmp_path, options):
    """S36.2, S36.6, S36.7: SIGKILL at an append or a commit. The side file is kept, lost or out of date."""
    done = sweep(tmp_path, options)

    assert done.returncode == 0, done.stdout
    assert all(what in done.stdout for what in ("kills at appends", "kills at commits", "power cuts"))


@pytest.mark.parametrize(("sabotage", "finding"), SABOTAGES.values(), ids=SABOTAGES)
def test_the_sweep_catches_a_broken_relay(tmp_path, sabotage, finding):
    done = sweep(tmp_path, "--work mixed --form function --slots 1 --every 3", sabotage)

    assert (done.returncode, finding in done.stdout) == (1, True), done.stdout
