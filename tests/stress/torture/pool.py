"""Kill a queue with `run_in="process"` at random while a standby waits: no attempts overlap, no process is left."""

import argparse
import os
import random
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from itertools import groupby
from pathlib import Path

import psutil

from tests.helpers.waiting import until


def is_alive(process):
    with suppress(psutil.NoSuchProcess):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False


class Members(ExitStack):
    """Starts queues over one file, each in a session of its own, and leaves none of their processes behind."""

    def __init__(self, folder, tasks):
        super().__init__()
        self.folder, self.tasks = folder, tasks
        (folder / "journal").touch()

    def start(self):
        command = [sys.executable, "-m", "tests.stress.torture.pool_member", self.folder, str(self.tasks)]
        member = self.enter_context(
            subprocess.Popen(
                command, cwd=Path(__file__).parents[3], stdout=subprocess.PIPE, start_new_session=True
            )
        )
        self.callback(self._kill_all, member)
        assert member.stdout.readline() == b"started\n"
        return member

    def _kill_all(self, member):
        for process in self.processes_of(member):
            with suppress(psutil.NoSuchProcess):
                process.kill()

    def processes_of(self, member):
        """Return a member and its descendants, orphans included."""
        found = []
        for process in psutil.process_iter():
            with suppress(OSError, psutil.Error):
                # The folder too, because the id of an ended session may be reused.
                if os.getsid(process.pid) == member.pid and self.folder.samefile(process.cwd()):
                    found.append(process)
        return found

    def consumer_among(self, members):
        note = (self.folder / "queue.db.lock").read_text()
        return next((member for member in members if f'"pid": {member.pid},' in note), None)

    def journal(self):
        """Return the task, the process and the member of each line."""
        return [
            tuple(map(int, line.split())) for line in (self.folder / "journal").read_text().split("\n")[:-1]
        ]

    def wait_running(self, member):
        until(lambda: len({task for task, _, by in self.journal() if by == member.pid}) == self.tasks)

    def wait_gone(self, member):
        until(lambda: not self.processes_of(member))

    def count_attempts(self):
        """Return how many attempts have written; none may have done so after the start of a later one."""
        turns = [line for line, _ in groupby(sorted(self.journal(), key=lambda line: line[0]))]
        assert len(turns) == len(set(turns)), "an attempt ran beside an earlier one"
        return len(turns)


def kill_at_random(folder, kills, seed):
    """Return the number of attempts, or raise AssertionError."""
    chance = random.Random(seed)
    with Members(folder, tasks=2) as members:
        alive = []
        for number in range(kills):
            # Every other kill follows the take-over directly, and so falls into the start of processes.
            if number % 2 == 0:
                alive.extend(members.start() for _ in range(3 - len(alive)))
            consumer = until(lambda: members.consumer_among(alive))
            if number % 2 == 0:
                members.wait_running(consumer)
            time.sleep(chance.uniform(0, 0.4))
            consumer.kill()
            if number == kills - 1:
                (folder / "end").touch()
            alive.remove(consumer)
            members.wait_gone(consumer)
        for member in alive:
            assert member.wait(40) == 0
            members.wait_gone(member)
        return members.count_attempts()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m tests.stress.torture.pool", description=__doc__)
    parser.add_argument("--kills", type=int, default=50)
    parser.add_argument("--seed", type=int, default=0)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        attempts = kill_at_random(Path(temporary), arguments.kills, arguments.seed)
    print(f"{arguments.kills} queues killed, {attempts} attempts, none beside another, no process left")
