"""Cuts the power at each point of a script. The tests see the real syncs, and drop what those have not covered."""

import os
import shutil
import subprocess
import sys
from contextlib import suppress
from itertools import takewhile
from pathlib import Path

import pytest

from durable_queue import TaskFailedError
from durable_queue.encryption import new_key
from tests.helpers.platforms import needs_linux
from tests.helpers.syncs import replacing_syncs
from tests.script.syncs import program
from tests.script.syncs.program import FILE, WAYS, entries_in

pytestmark = [
    pytest.mark.slow,
    needs_linux,
    pytest.mark.skipif(not shutil.which("gcc"), reason="needs a C compiler"),
]

QUICK = ["cached"] * 4
# Twice, because the first result of each function changes the record of the run, and is synced for that reason.
MIXED = [*QUICK, "plain", "cached", "mail", *["together"] * 4, "once", "cached"] * 2 + ["plain"]
NAMES = {"run": MIXED, "run_each": [name for name in MIXED if name not in ("plain", "once")]}


@pytest.fixture
def play(tmp_path_factory):
    """Runs `program.main` in a process, and returns the lines that it has printed and its stderr."""
    variables = os.environ | replacing_syncs(tmp_path_factory.getbasetemp())
    variables["PYTHONPATH"] = str(Path(__file__).parents[3])

    def play(*arguments, **options):
        code = f"from {program.__name__} import main; main(*{arguments}, **{options})"
        done = subprocess.run(
            [sys.executable, "-c", code], env=variables, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.splitlines(), done.stderr

    return play


def cuts(lines):
    """Yield each state of the disk, with the calls that have begun by the last moment of that state."""
    disk, calls = None, []
    for line in lines:
        name, number = line.split()
        if name != "sync":
            calls.append(line)
            continue
        if disk:
            yield disk, [*calls]
        disk = Path("disks", number)


def last_disk(lines):
    return Path("disks", [line for line in lines if line.startswith("sync")][-1].split()[1])


def repeated_after_each_cut(lines, way, key, capfd):
    """Run the script again after each cut, check what it repeats, and return the most calls that it has repeated."""
    names, most = NAMES[way], 0
    for disk, before in cuts(lines):
        for file in Path().glob(f"{FILE}*"):
            file.unlink()
        entries_in(shutil.copytree(disk, ".", dirs_exist_ok=True))
        capfd.readouterr()
        # A call with `rerun_interrupted=False` fails if the cut has interrupted it. The cut may also interrupt
        # the next call, because the timer can sync between the claim and the first line of the function.
        last_and_next = names[max(len(before) - 1, 0) : len(before) + 1]
        with suppress(*[TaskFailedError] * ("once" in last_and_next)):
            assert program.work(way, names, key) == list(range(len(names)))
        again = set(before) & set(capfd.readouterr().out.splitlines())
        # Once a run has returned, the next one begins anew.
        may_repeat = ("cached", "together", "plain") if len(before) == len(names) else ("cached", "together")
        # As after a kill, the call that was running is repeated.
        running = {call for call in before[-1:] if not call.startswith("once")}
        # A quick call may also have passed its slot on in a relay, which encryption rules out (S36).
        relayed = takewhile(lambda call: key is None and call.startswith(("cached", "plain")), before[::-1])
        assert {call for call in again if not call.startswith(may_repeat)} <= running.union(relayed), disk
        most = max(most, len(again))
    return most


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("key", [None, new_key()], ids=["plain", "encrypted"])
def test_a_power_cut_repeats_only_cached_and_relayed_calls(play, way, key, capfd):
    """S30.27."""
    lines, _ = play(way, NAMES[way], key=key)

    # More than the running batch, so syncs were shared.
    assert repeated_after_each_cut(lines, way, key, capfd) > 2


@pytest.mark.parametrize("way", WAYS)
def test_the_syncs_of_the_timer_leave_a_whole_store(play, way, capfd):
    """S30.27: they come in the middle of other writes."""
    lines, _ = play(way, NAMES[way], delay=0.001)

    # How many calls are repeated depends on when the timer has fired, and may be none.
    assert len(list(cuts(lines))) > len(QUICK)
    repeated_after_each_cut(lines, way, None, capfd)


def test_no_uncached_call_begins_behind_a_gap_in_the_log(play, capfd):
    """S30.27: after a failed sync, a later one succeeds without writing what the first has dropped."""
    lines, stderr = play("run", MIXED, fails_after=len(QUICK) - 1)

    assert "a sync has failed" in stderr
    assert repeated_after_each_cut(lines, "run", None, capfd)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(
    "ending", [[], ["fails", *QUICK], ["presses_ctrl_c"]], ids=["result", "error", "Ctrl+C"]
)
def test_all_is_synced_at_the_end_although_a_reader_prevents_the_checkpoint(play, way, ending):
    """S30.27."""
    lines, _ = play(way, [*QUICK, *ending], has_reader=True)

    assert entries_in(last_disk(lines)) == entries_in(".") >= len(QUICK)


@pytest.mark.parametrize("way", WAYS)
def test_the_last_results_are_synced_while_the_next_call_blocks_the_event_loop(play, way):
    """S30.27."""
    lines, _ = play(way, [*QUICK, "blocks_the_loop"], delay=0.05)

    assert entries_in(last_disk(lines)) == len(QUICK)
