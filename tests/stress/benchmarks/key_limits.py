"""What the tasks that wait for their keys cost those that may start."""

import asyncio
import gc
import time
from contextlib import nullcontext
from datetime import timedelta
from functools import partial

import attrs

from durable_queue import DurableQueue, MemoryQueueStorage
from durable_queue_sqlite import SqliteQueueStorage
from tests.stress.benchmarks.measuring import (
    Table,
    alternate,
    at_most,
    duration,
    fresh_folder,
    median,
    rounds,
)

SLOTS = 8
BLOCKED = "blocked"


@attrs.frozen
class Fetch:
    task_type = "fetch"
    host: str


def tables(quick):
    many, timed = (2_000, 200) if quick else (100_000, 5_000)
    one_key, a_key_each = ["free"] * timed, [f"host {number}" for number in range(many)]
    backlog = [BLOCKED] * many
    published = f"`limit_by`: CPU time for a task behind {many:,} of a blocked key"
    cases = {
        published: (backlog + one_key, one_key),
        f"`limit_by`: a key each, behind {many:,} of one key": (
            backlog + a_key_each[:timed],
            a_key_each[:timed],
        ),
        f"`limit_by`: {many:,} tasks of 1,000 keys": (
            (thousand := a_key_each[:1000] * (many // 1000)),
            thousand[: max(1000, 2 * timed)],
        ),
    }
    for name in ("memory", "SQLite"):
        rows = []
        for measure, (hosts, few) in cases.items():
            runs = {"ours": partial(_measure, name, hosts, timed), "few": partial(_measure, name, few, timed)}
            ours, other = map(median, alternate(rounds(quick), **runs).values())
            against = f"{len(few):,} tasks alone: {duration(other)}"
            section = "features" if (name, measure) == ("SQLite", published) else ""
            rows.append(
                at_most(
                    1.2,
                    measure=measure,
                    ours=duration(ours),
                    against=against,
                    ratio=ours / other,
                    section=section,
                )
            )
        yield Table(
            title=f"A limit for each key, {name}",
            rows=rows,
            notes=(
                f"CPU time for each of the first {timed:,} tasks, from `start` on; {SLOTS} slots, two for a key.",
            ),
        )


def _measure(name, hosts, timed):
    with fresh_folder() as folder:
        file = SqliteQueueStorage(folder / "queue.db", synchronous="NORMAL")
        return asyncio.run(
            _run(nullcontext(MemoryQueueStorage()) if name == "memory" else file, hosts, timed)
        )


async def _run(opening, hosts, timed):
    done, left = asyncio.Event(), timed

    async def fetch(task, context):
        nonlocal left
        if task.host == BLOCKED:
            await done.wait()
        elif (left := left - 1) == 0:
            done.set()

    async with opening as storage:
        queue = DurableQueue(storage, max_concurrent_tasks=SLOTS)
        queue.register(Fetch, fetch, max_concurrent=2, limit_by=lambda task: task.host)
        await queue.enqueue_all([Fetch(host) for host in hosts])
        gc.collect()
        began = time.process_time()
        await queue.start()
        await done.wait()
        taken = time.process_time() - began
        await queue.close(grace=timedelta(0))
    return taken / timed
