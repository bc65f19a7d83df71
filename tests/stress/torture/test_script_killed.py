"""A part of each sweep of a script; ``make torture`` has every write, with one slot and with three."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not hasattr(os, "fork"), reason="this system does not fork"),
]


def sweep(module, folder, *, every):
    options = ["--slots", "1", "--every", str(every), "--folder", folder]
    done = subprocess.run(
        [sys.executable, "-m", f"tests.stress.torture.{module}", *options],
        cwd=Path(__file__).parents[3],
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )

    assert done.returncode == 0, done.stdout
    assert "0" not in done.stdout.replace(",", "").split(), f"a run was never killed: {done.stdout}"


@pytest.mark.long
def test_a_script_that_is_killed_at_a_write_gives_the_plain_result(tmp_path):
    """S29.1, S29.7, S30.2, S30.3: SIGKILL just before or after a commit; no completed call is repeated."""
    sweep("script_sweep", tmp_path, every=9)


@pytest.mark.long
def test_a_script_that_is_killed_while_it_stores_its_history_keeps_its_keys(tmp_path):
    """S29.22, S30.3, S30.17: no payment gets a second key, and no completed call runs again."""
    sweep("script_payments_sweep", tmp_path, every=7)


def test_a_list_that_changes_between_kills_keeps_its_results_and_keys(tmp_path):
    """S30.3, S30.5, S30.17, S30.21: a kill of a start that is refused does not let the next one pass."""
    sweep("script_list_sweep", tmp_path, every=4)


def test_a_batched_script_that_is_killed_at_a_write_gives_the_plain_results(tmp_path):
    """S35.1, S35.8, S35.10, S30.3, S30.17: no completed item runs again, and no uncached item gets a second key."""
    sweep("script_batch_sweep", tmp_path, every=17)


def test_run_each_that_is_killed_at_a_write_gives_the_plain_results(tmp_path):
    """S30.30: at most one call a slot is repeated, also with batches and `cache_by`."""
    sweep("script_each_sweep", tmp_path, every=11)
