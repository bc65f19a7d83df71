"""Aim adds at the restart of a background worker: none may be stranded, repeated or run by old code (S13.21).

Each round edits the tool and enqueues a task, which makes the worker hand over. Adds follow at random moments of that
hand-over: in parallel, after another edit, or after a stop. No further command follows until all their tasks have run.
"""

import argparse
import os
import random
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from pathlib import Path

from durable_queue import BlockingQueue
from tests.docs.quiet import python_path
from tests.worker.tools import Tool, job

STRANDED_AFTER = 30.0
"""For how many seconds a task may stay unfinished."""

KINDS = ("alone", "in parallel", "after another edit", "after a stop", "beside a stop")


class Rounds:
    def __init__(self, tool, queues, chance):
        self.tool, self.queues, self.chance = tool, queues, chance
        self.versions, self.outcomes, self.names = {}, Counter(), count()
        self.restart_takes = 0.5

    def store(self, queue):
        name = str(next(self.names))
        self.versions[name] = self.tool.version
        return queue.enqueue(job.bind(name))

    def add(self, queue, after=0.0):
        time.sleep(after)
        task_id = self.store(queue)
        queue.ensure_worker(self.tool.command)
        return task_id

    def play(self, pool):
        """Play one round."""
        queue, kind, chance = self.queues[0], self.chance.choice(KINDS), self.chance
        self.tool.edit()
        # An add would return only after the hand-over.
        began, ids = time.monotonic(), [self.store(queue)]
        if not chance.randrange(8):
            # The aim follows the speed of the machine.
            self.finish(ids)
            self.restart_takes = time.monotonic() - began
            return
        time.sleep(chance.uniform(0, 1.1) * self.restart_takes)
        if kind == "after another edit":
            self.tool.edit()
        if kind == "after a stop":
            assert queue.stop_worker(), "no worker was seen"
            assert not (holder := queue.consumer()) or holder.is_borrowed, f"{holder} is left"
        stop = pool.submit(queue.stop_worker) if kind == "beside a stop" else None
        callers = self.queues[1:] if kind in ("in parallel", "beside a stop") else [queue]
        ids += pool.map(self.add, callers, [chance.uniform(0, 0.1) for _ in callers])
        self.outcomes[kind] += len(callers)
        if stop is not None:
            # The stop may have come last, and then it is right that the tasks stay.
            stop.result()
            ids.append(self.add(queue))
        self.finish(ids)

    def finish(self, ids):
        try:
            self.queues[0].wait_all(ids, timeout=STRANDED_AFTER)
        except TimeoutError:
            self.outcomes["stranded"] += 1
            self.finish([self.add(self.queues[0]), *ids])


def play(folder, adds, chance):
    """Return how many adds of each kind were aimed, and what went wrong."""
    tool = Tool(folder)
    tool.edit()
    with ExitStack() as stack, ThreadPoolExecutor(5) as pool:
        queues = [
            stack.enter_context(BlockingQueue(tool.database, tasks=[job], start=False)) for _ in range(4)
        ]
        stack.callback(queues[0].stop_worker)
        queues[0].enqueue(job.bind("never"), delay=86400)
        rounds = Rounds(tool, queues, chance)
        rounds.finish([rounds.add(queues[0])])
        while sum(rounds.outcomes[kind] for kind in KINDS) < adds:
            rounds.play(pool)
    runs, outcomes = tool.runs(), rounds.outcomes
    outcomes["repeated"] = len(runs) - len({run.name for run in runs})
    outcomes["old"] = sum(run.version < rounds.versions[run.name] for run in runs)
    outcomes["restarts"] = tool.log().count("the tool has changed")
    assert {run.name for run in runs} == set(rounds.versions)
    assert len(tool.log().splitlines()) == outcomes["restarts"], tool.log()
    return outcomes


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--adds", type=int, default=300)
    arguments = parser.parse_args()
    os.environ["PYTHONPATH"] = python_path()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        outcomes = play(Path(folder), arguments.adds, random.Random(arguments.seed))
    print(
        ", ".join(f"{outcomes[kind]} adds {kind}" for kind in KINDS) + f", in {outcomes['restarts']} restarts"
    )
    print(
        f"{outcomes['stranded']} were stranded, {outcomes['repeated']} repeated, {outcomes['old']} run by old code"
    )
    return int(bool(outcomes["stranded"] or outcomes["repeated"] or outcomes["old"]))


if __name__ == "__main__":
    sys.exit(main())
