"""Delete the release of a background worker, and break and repair the new one (S13.21, S13.27).

Each round has a backlog and a delayed task. No task may fail, be stranded or be repeated. No task may run with an older
release than the one that has added it. After the last add of a round, no command follows until all its tasks have run.
"""

import argparse
import os
import random
import shutil
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from pathlib import Path

from durable_queue import BlockingQueue, DurableQueueError, QueueStateError
from tests.docs.quiet import python_path
from tests.worker.tools import Tool, job

STRANDED_AFTER = 30.0
"""For how many seconds a task may stay unfinished."""

KINDS = ("deleted", "deleted during a restart", "broken", "deleted and broken", "away for a while")

BROKEN = "sys.exit(3)"


class Releases(Tool):
    """A tool whose script lies in a folder of its release, beside the database."""

    def edit(self, lines=""):
        super().edit(f"HERE = HERE.parent\n{lines}")

    def install(self, lines=""):
        """Install the next release in a new folder, and delete the old one."""
        old, self.script = self.script, self.folder / f"release {self.version + 1}" / "tool.py"
        self.script.parent.mkdir()
        self.command = [sys.executable, self.script, "work"]
        self.edit(lines)
        if old.parent != self.folder:
            shutil.rmtree(old.parent)


class Rounds:
    def __init__(self, tool, queues, chance, pool):
        self.tool, self.queues, self.chance, self.pool = tool, queues, chance, pool
        self.versions, self.outcomes, self.names, self.unfinished = {}, Counter(), count(), []

    def store(self, queue, then=""):
        name = str(next(self.names))
        self.versions[name] = self.tool.version
        self.unfinished.append(queue.enqueue(job.bind(name, then)))

    def add(self, queue, after=0.0):
        """Return whether the add has raised."""
        time.sleep(after)
        self.store(queue)
        try:
            queue.ensure_worker(self.tool.command)
        except DurableQueueError:
            return True
        return False

    def add_in_parallel(self):
        callers = self.queues[: self.chance.randint(1, len(self.queues))]
        return list(self.pool.map(self.add, callers, [self.chance.uniform(0, 0.3) for _ in callers]))

    def pause(self):
        time.sleep(self.chance.uniform(0, 0.8))

    def play(self):
        """Play one round."""
        tool, queue, kind = self.tool, self.queues[0], self.chance.choice(KINDS)
        self.outcomes[kind] += 1
        for _ in range(self.chance.randrange(8)):
            self.store(queue, f"time.sleep({self.chance.uniform(0, 0.2)})")
        if kind == "deleted during a restart":
            tool.edit()
            self.store(queue)
            self.pause()
        if kind == "away for a while":
            away = tool.script.parent.rename(tool.folder / "away")
            self.store(queue)
            self.pause()
            away.rename(tool.script.parent)
        if "deleted" in kind:
            tool.install(BROKEN if "broken" in kind else "")
        elif kind == "broken":
            tool.edit(BROKEN)
        if "broken" in kind:
            self.store(queue)
            self.pause()
            if self.chance.random() < 0.7:
                self.outcomes["untold"] += not any(self.add_in_parallel())
            tool.edit()
            self.pause()
        self.outcomes["refused"] += sum(self.add_in_parallel())
        self.finish()

    def finish(self):
        try:
            self.queues[0].wait_all(self.unfinished, timeout=STRANDED_AFTER)
        except TimeoutError, QueueStateError:
            self.outcomes["stranded"] += 1
            self.add(self.queues[0])
            self.queues[0].wait_all(self.unfinished, timeout=STRANDED_AFTER)
        self.unfinished.clear()


def play(folder, number, chance):
    """Return how many rounds of each kind were played, and what went wrong."""
    tool = Releases(folder)
    tool.install()
    with ExitStack() as stack, ThreadPoolExecutor(3) as pool:
        queues = [
            stack.enter_context(BlockingQueue(tool.database, tasks=[job], start=False)) for _ in range(3)
        ]
        stack.callback(queues[0].stop_worker)
        queues[0].enqueue(job.bind("never"), delay=86400)
        rounds = Rounds(tool, queues, chance, pool)
        rounds.add(queues[0])
        for _ in range(number):
            rounds.play()
        rounds.outcomes["failed"] = queues[0].counts()["failed"]
    runs, outcomes = tool.runs(), rounds.outcomes
    outcomes["repeated"] = len(runs) - len({run.name for run in runs})
    outcomes["old"] = sum(run.version < rounds.versions[run.name] for run in runs)
    assert {run.name for run in runs} == set(rounds.versions)
    return outcomes


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--rounds", type=int, default=100)
    arguments = parser.parse_args()
    os.environ["PYTHONPATH"] = python_path()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        outcomes = play(Path(folder), arguments.rounds, random.Random(arguments.seed))
    print("rounds: " + ", ".join(f"{outcomes[kind]} {kind}" for kind in KINDS))
    faults = {
        "stranded": "were stranded",
        "failed": "failed",
        "repeated": "repeated",
        "old": "run by old code",
        "refused": "adds refused with right code",
        "untold": "rounds with broken code and no error",
    }
    print(", ".join(f"{outcomes[name]} {words}" for name, words in faults.items()))
    return int(any(outcomes[name] for name in faults))


if __name__ == "__main__":
    sys.exit(main())
