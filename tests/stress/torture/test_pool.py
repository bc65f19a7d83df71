"""Signals to a queue with `run_in="process"`; ``make torture`` kills it 50 times."""

import os
import re
import signal
from pathlib import Path

import pytest

from tests.helpers.platforms import needs_linux, needs_posix
from tests.helpers.waiting import until
from tests.stress.torture.pool import Members, kill_at_random

pytestmark = pytest.mark.slow


@needs_posix
@pytest.mark.long
def test_a_killed_queue_leaves_no_process_and_no_overlap(tmp_path):
    """S21.3."""
    assert kill_at_random(tmp_path, kills=3, seed=1) >= 4


@needs_linux
def test_an_attempt_waits_for_an_earlier_one_that_is_slow_to_die(tmp_path):
    """S21.3: the test takes the place of the watchdog, and acts only once the next attempt waits."""

    def is_waiting():
        members.count_attempts()
        waiting = re.findall(r"-> POSIX +ADVISORY +WRITE (\d+)", Path("/proc/locks").read_text())
        return any(str(process.pid) in waiting for process in members.processes_of(standby))

    with Members(tmp_path, tasks=1) as members:
        consumer, standby = members.start(), members.start()
        members.wait_running(consumer)
        watchdog = os.getpgid(members.journal()[0][1])
        os.kill(watchdog, signal.SIGKILL)
        consumer.kill()

        until(is_waiting)
        os.killpg(watchdog, signal.SIGKILL)

        members.wait_running(standby)
        assert members.count_attempts() == 2


@needs_posix
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_to_the_group_of_the_queue_lets_the_handler_finish(tmp_path, capfd, number):
    """S21.2."""
    with Members(tmp_path, tasks=1) as members:
        consumer = members.start()
        members.wait_running(consumer)

        os.killpg(consumer.pid, number)

        assert (consumer.wait(40), members.count_attempts(), capfd.readouterr().err) == (0, 1, "")
        members.wait_gone(consumer)
