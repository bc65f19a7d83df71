"""Random stories under `simulate`: each has to end, and to have the same history in memory and on SQLite (S33.5).

As a program it also runs the checks of `test_seeds.py` at full size.
"""

import argparse
import asyncio
import logging
import math
import sys
import tempfile
import time
from datetime import timedelta
from itertools import pairwise
from pathlib import Path
from random import Random

from durable_queue import (
    BlockingQueue,
    DurableQueueError,
    ManualGate,
    MemoryQueueStorage,
    QueueStateError,
    RateLimit,
    RetryAfter,
    TaskContext,
    task,
)
from durable_queue.testing import FlakyStorage, advance, collect_events, crash, run_until_idle, simulate
from durable_queue_sqlite import SqliteQueueStorage
from tests.testing.simulation import workflow
from tests.testing.simulation.workflow import calls, note

rated_starts = []


def timed(seconds, began):
    assert TaskContext.current().now() - began == timedelta(seconds=seconds), "time has jumped too far"


@task(retries=2, timeout=20)
def plain(number: int) -> int:
    context = TaskContext.current()
    context.call(context.step("first", note, f"plain {number}"))
    began = context.now()
    time.sleep(number * 5)
    timed(number * 5, began)
    context.raise_if_cancelled()
    if context.attempt < number % 3:
        raise ConnectionError
    return number


@task(retries=1, timeout=20, rerun_interrupted=True)
async def coroutine(number: int) -> int:
    context = TaskContext.current()
    await asyncio.gather(context.step("a", note, f"a {number}"), context.step("b", asyncio.sleep, number * 5))
    context.report_progress(0.5)
    note(f"coroutine {number}")
    return number


@task(cache="arguments")
def cached(number: int) -> int:
    note(f"cached {number}")
    time.sleep(5)
    return number


@task(rate_limit=RateLimit(1, per=5), max_concurrent=2, requires={"online"})
async def limited(number: int) -> int:
    rated_starts.append(TaskContext.current().now())
    await asyncio.sleep(number)
    note(f"limited {number}")
    return number


@task(retries=1)
async def refused(number: int) -> None:
    note(f"refused {number}")
    if number % 2 and TaskContext.current().attempt == 1:
        raise RetryAfter(number * 5)


@task
def parent(number: int) -> list[int]:
    note(f"parent {number}")
    TaskContext.current().spawn(cached.bind(number))
    return [function.bind(number).output_or(-1) for function in (plain, coroutine, limited)]


@task
def postponing(number: int) -> None:
    context = TaskContext.current()
    note(f"postponing {number}")
    if context.now() - context.record.created_at < timedelta(seconds=number):
        context.postpone(delay=2)


@task
def outside(number: int) -> None:
    context = TaskContext.current()
    note(context.hand_off(deadline=context.now() + timedelta(seconds=number)))


FUNCTIONS = [plain, coroutine, cached, limited, parent, postponing, outside, refused]


class Story:
    def __init__(self, seed, new_storage, clock):
        self.chance, self.new_storage, self.clock = Random(seed), new_storage, clock
        self.ids, self.history, self.gate = [], [], ManualGate()
        self.options = {
            "max_concurrent_tasks": self.chance.randint(1, 4),
            "retention": self.chance.choice([None, None, 30]),
        }

    def play(self):
        for _ in range(3):
            self.storage = FlakyStorage(self.new_storage())
            self.queue = BlockingQueue(
                self.storage, tasks=FUNCTIONS, gates={"online": self.gate}, **self.options
            )
            with self.queue, collect_events(self.queue) as events:
                for _ in range(15):
                    self.step()
                self.storage.clear()
                self.gate.open()
                if self.chance.random() < 0.5:
                    run_until_idle(self.queue)
                    crash(self.queue)
                else:
                    self.history.append(self.queue.stop(grace=self.chance.choice([None, 30])))
            # The text of a failure names the frames of its storage.
            self.history += [event for event in events if not hasattr(event, "operation")]
        return self.history

    def step(self):
        queue, pick, task_id = self.queue, self.chance.choice, self.chance.choice(self.ids or ["none"])
        seconds = pick([0, 1, 5, 10, 60])
        moves = [
            *[self.enqueue] * 6,
            *[lambda: advance(queue, self.clock, seconds)] * 3,
            lambda: queue.wait(task_id, timeout=pick([None, seconds])).status,
            lambda: queue.wait_group("group", timeout=seconds),
            lambda: [one.id for one in queue.as_completed(self.ids[-3:])],
            lambda: queue.drain(within=seconds),
            lambda: queue.cancel(task_id, force=pick([False, True])),
            lambda: queue.hold(task_id, interrupt=pick([False, True])),
            lambda: queue.release(task_id),
            lambda: queue.retry(task_id),
            lambda: queue.retry_group("group"),
            lambda: queue.reschedule(task_id, delay=seconds),
            lambda: queue.schedule("often", cached.bind(1), every=25),
            pick([self.gate.open, self.gate.close]),
            self.outage,
        ]
        try:
            answer = pick(moves)()
        except (DurableQueueError, TimeoutError) as error:
            if "patience" in str(error):
                raise
            answer = str(error) if isinstance(error, QueueStateError) else type(error)
        self.history.append((answer, self.clock.monotonic()))

    def enqueue(self):
        pick = self.chance.choice
        options = pick(
            [
                {},
                {"delay": 10},
                {"expires_in": 5},
                {"group": "group", "try_for": 10},
                {"priority": 1},
                {"group": "group"},
                {"group": "group", "in_order": "skip_failed"},
                {"depends_on": self.ids[-1:]},
                {"deduplication_key": "key"},
            ]
        )
        self.ids.append(self.queue.enqueue(pick(FUNCTIONS).bind(self.chance.randrange(6)), **options))
        return self.ids[-1]

    def outage(self):
        self.storage.fail(
            self.chance.choice(["apply", "save_steps"]), times=2, after_commit=self.chance.random() < 0.5
        )
        advance(self.queue, self.clock, 5)
        self.storage.clear()
        advance(self.queue, self.clock, 1)


def history(seed, new_storage):
    calls.clear()
    rated_starts.clear()
    with simulate(seed=seed, sleeps_in=[sys.modules[__name__]], max_jumps=60) as clock:
        entries = [*map(repr, Story(seed, new_storage, clock).play()), *map(repr, calls)]
    gaps = [(later - earlier).total_seconds() for earlier, later in pairwise(rated_starts)]
    assert min(gaps, default=5) >= 5, f"story {seed}: the rate has not held over a restart (S14.21)"
    return entries


def first_difference(seed):
    """Return the first entries in which the two histories of a story differ, or None."""
    memory = MemoryQueueStorage()
    with tempfile.TemporaryDirectory() as folder:
        one = history(seed, lambda: memory)
        other = history(seed, lambda: SqliteQueueStorage(Path(folder, "tasks.db"), synchronous="NORMAL"))
    return next((pair for pair in zip([*one, ""], [*other, ""], strict=False) if pair[0] != pair[1]), None)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--stories", type=int, default=300)
    parser.add_argument("--runs", type=int, default=200, help="of the workflow, in four processes at once")
    parser.add_argument("--seeds", type=int, default=1000, help="that must break no dependency")
    options = parser.parse_args()
    logging.disable()
    seeds = range(options.seed, options.seed + options.stories)
    faults = [f"story {seed}: {found}" for seed in seeds if (found := first_difference(seed))]
    faults += [
        f"seed {seed} breaks a dependency"
        for seed in range(options.seed, options.seed + options.seeds)
        if workflow.order_of_calls(seed, is_declared=True) != ["write", "read"]
    ]
    digests = workflow.digests_of_processes(options.seed, processes=4, runs=math.ceil(options.runs / 4))
    faults += [f"the workflow has {len(digests)} histories"] if len(digests) > 1 else []
    summary = f"{options.stories} stories, {options.seeds} seeds, {options.runs} runs: {len(faults)} faults"
    sys.stdout.write("\n".join([*faults, *digests, summary, ""]))
    return bool(faults)


if __name__ == "__main__":
    sys.exit(main())
