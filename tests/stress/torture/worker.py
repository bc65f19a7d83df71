"""Aim adds at the exit of a background worker, and check that none is stranded (S13.20).

Each round lets the worker's last task end, and adds another task within the next milliseconds. No further command
follows until that task has run, so that no later add can rescue it.
"""

import argparse
import os
import random
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from durable_queue import BlockingQueue, task

STRANDED_AFTER = 15.0
"""For how many seconds a task may stay unstarted."""


@task
def stay(flag: Path) -> None:
    """Write the worker's process id into a file, and run until that file is deleted."""
    flag.with_suffix(".new").write_text(str(os.getpid()))
    flag.with_suffix(".new").replace(flag)
    while flag.exists():
        time.sleep(0.0005)


def worker_that_starts(flag):
    """Return the process id of the worker that starts a task, or None if the task is stranded."""
    deadline = time.monotonic() + STRANDED_AFTER
    while not flag.exists():
        if time.monotonic() > deadline:
            return None
        time.sleep(0.002)
    return flag.read_text()


def play(folder, adds, chance):
    """Return how many adds the same worker has run, how many a new one, and how many were stranded."""
    file, flag, outcomes = folder / "queue.db", folder / "first", Counter(same=0, new=0, stranded=0)
    command = [sys.executable, "-m", "tests.stress.torture.worker", "--work", file]
    exit_after = 0.005
    with BlockingQueue(file, tasks=[stay], start=False) as queue:
        last = queue.enqueue(stay.bind(flag))
        queue.ensure_worker(command)
        worker = worker_that_starts(flag)
        for number in range(adds):
            flag.unlink()
            time.sleep(chance.uniform(0, 1.5) * exit_after)
            flag = folder / str(number)
            last = queue.enqueue(stay.bind(flag), depends_on=[last] if number % 3 == 0 else [])
            queue.ensure_worker(command)
            earlier, worker = worker, worker_that_starts(flag)
            outcomes["stranded" if worker is None else "same" if worker == earlier else "new"] += 1
            # The aim follows the speed of the machine, so that about a third of the adds come too late for the worker.
            exit_after *= 1.05 if worker in (earlier, None) else 0.9
            if worker is None:
                queue.ensure_worker(command)
                worker = worker_that_starts(flag)
        flag.unlink()
        queue.wait(last)
        assert queue.counts()["completed"] == adds + 1
    assert Path(f"{file}.log").read_text() == ""
    return outcomes


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--adds", type=int, default=500)
    parser.add_argument("--work", metavar="FILE", help="be the worker")
    arguments = parser.parse_args()
    if arguments.work:
        with BlockingQueue(arguments.work, tasks=[stay], start=False) as queue:
            queue.work_until_done()
        return 0
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        outcomes = play(Path(folder), arguments.adds, random.Random(arguments.seed))
    print(
        "{same} adds ran in the same worker, {new} in a new one, {stranded} were stranded".format(**outcomes)
    )
    return int(bool(outcomes["stranded"]) or not (outcomes["same"] and outcomes["new"]))


if __name__ == "__main__":
    sys.exit(main())
