"""Processes that are killed at their writes, and what the next ones find; ``make torture`` has every write."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not hasattr(os, "fork"), reason="this system does not fork"),
]

ROOT = Path(__file__).parents[3]

# A run makes some 150 writes, fewer where more of them are joint: the last kill stays well below.
AT_WORK = [f"{write}:{moment}" for write in range(2, 126, 12) for moment in ("before", "after")]
IN_RECOVERY = [
    "14:after 2:after 3:before",
    "38:before 3:before 3:before",
    "62:after 4:after 1:after",
    "86:before 5:before 2:after",
    "104:after 6:after 3:before",
    "122:before 7:before 2:after",
]
# The first ones come while a replace and a cancel pass through the mailbox. That run makes some 50 writes.
OF_CHANGES = [f"{write}:after changes" for write in (7, 8, 11, 22, 29, 36, 42)]
IN_ORDER = [f"{write}:after order" for write in (9, 14, 19, 29, 38, 66, 72)]
# That run makes some 55 writes.
IN_BATCHES = [f"{write}:{moment} batches" for write in (14, 26, 38) for moment in ("before", "after")]
IN_RELAYS = [f"{write}:{moment} relays" for write in (12, 16, 20) for moment in ("before", "after")]
# These scenarios enqueue tasks that depend on a failed one.
DRAWN = ["51:before seed:284252", "43:after 18:after seed:284244", "52:after 18:after 1:before seed:284233"]


def play(folder: Path, rounds: list[str]) -> subprocess.CompletedProcess[str]:
    chosen = [word for kills in rounds for word in ("--round", kills)]
    return subprocess.run(
        [sys.executable, "-m", "tests.stress.torture", "--folder", folder, *chosen],
        cwd=ROOT,
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )


@pytest.mark.parametrize(
    ("rounds", "deaths"),
    [(AT_WORK, 22), (IN_RECOVERY, 18), (OF_CHANGES, 7), (IN_ORDER, 7)],
    ids=["at work", "in recovery", "of changes", "in order"],
)
def test_a_process_that_is_killed_at_a_write_loses_nothing(
    tmp_path: Path, rounds: list[str], deaths: int
) -> None:
    """S7.2, S4.7, S2.1, S3.2, S32.1: SIGKILL just before or after a commit, also during recovery and the next one.

    `invariants.py` has what is checked after each kill, and once the last process has ended what all have begun.
    """
    done = play(tmp_path, rounds)

    assert done.returncode == 0, done.stdout
    assert f"{len(rounds)} rounds, {deaths} processes killed, 0 rounds with a loss" in done.stdout
    assert ("; 0 requests left open" not in done.stdout) == (rounds is OF_CHANGES), done.stdout


def test_a_kill_repeats_at_most_one_batched_call_a_slot(tmp_path: Path) -> None:
    """S35.1, S35.2, S35.8, S35.11: each item keeps its key and gets its plain result; `batch_law.py` has the checks."""
    done = play(tmp_path, IN_BATCHES)

    assert done.returncode == 0, done.stdout
    assert "6 rounds, 6 processes killed, 0 rounds with a loss" in done.stdout


def test_a_kill_amid_relays_loses_nothing(tmp_path: Path) -> None:
    done = play(tmp_path, IN_RELAYS)

    assert done.returncode == 0, done.stdout
    assert "6 rounds, 6 processes killed, 0 rounds with a loss" in done.stdout
    assert "relays have passed 0 slots on" not in done.stdout


def test_a_drawn_scenario_loses_nothing(tmp_path: Path) -> None:
    done = play(tmp_path, DRAWN)

    assert done.returncode == 0, done.stdout
    assert f"{len(DRAWN)} rounds, " in done.stdout
    assert ", 0 processes killed" not in done.stdout
