"""Leave trees waiting, held, failed and cancelled, or finish them. It is run like trees_program.py, without keys."""

import asyncio
import itertools
import json
import sys
from datetime import UTC, datetime

import durable_queue
from durable_queue import DurableQueue, FakeQueueClock, RateLimit, task
from durable_queue.testing import advance, run_until_idle
from durable_queue_sqlite import SqliteQueueStorage

out_of_order = set()
"""The trees whose leaf 2 fails."""

leaves = []
"""The leaves that have returned in this process."""


@task
async def leaf(tree: str, number: int) -> int:
    if number == 2 and tree in out_of_order:
        raise ValueError(tree)
    leaves.append(f"{tree}: {number}")
    return number


@task
async def add(numbers: list[int]) -> int:
    return sum(numbers)


def inputs(tree):
    shared = leaf.bind(tree, 1).output
    return add.bind([add.bind([shared, leaf.bind(tree, 2).output]).output, shared])


@task
async def parent(tree: str) -> int:
    return add.bind([leaf.bind(tree, 2).output, leaf.bind(tree, 3).output_or(0)]).output


@task
async def keyed_parent(tree: str) -> int:
    keyed = add.bind([leaf.bind(tree, 2).output]).options(key=tree)
    return add.bind([keyed.output, leaf.bind(tree, 4).options(deduplication_key=tree).output]).output


def mixed(tree):
    return add.bind([parent.bind(tree).output, leaf.bind(tree, 5).options(key=tree, group="aside").output])


SHAPES = {
    "inputs": (inputs, 4),
    "parent": (parent.bind, 5),
    "keyed children": (keyed_parent.bind, 6),
    "mixed": (mixed, 10),
}
"""For each name, a function that makes the root call of a tree, and the result of the plain call."""

FATES = {
    "waiting": None,
    "failed": None,
    "held": lambda queue, root, _: queue.hold(root),
    "held group": lambda queue, _, group: queue.hold(group=group),
    "cancelled": lambda queue, root, _: queue.cancel(root),
    "cancelled group": lambda queue, _, group: queue.cancel_group(group),
}


async def write(queue, clock):
    """Store each shape with each fate many times: with none of its tasks run, with one, and so on to its end."""
    queue.add_rate_limit("one at a time", RateLimit(1, per=60))
    await queue.start(paused=True)
    priorities = itertools.count()
    for (shape, (make, _)), (fate, befall) in itertools.product(SHAPES.items(), FATES.items()):
        for steps in itertools.count():
            tree = f"{shape}, {fate} after {steps}"
            if fate == "failed":
                out_of_order.add(tree)
            # The newest tree goes first, so the others stay as they were left.
            root = await queue.enqueue(make(tree), name=shape, group=tree, priority=next(priorities))
            for _ in range(steps):
                await advance(queue, clock, 60)
                await queue.resume()
                await run_until_idle(queue)
                await queue.pause()
            if (await queue.get_task(root)).status.is_terminal:
                break
            if befall:
                await befall(queue, root, tree)
    return leaves


async def records(queue, _):
    return {
        one.id: {
            "status": str(one.status),
            "held": one.held,
            "group": one.group,
            "key": one.key or one.deduplication_key,
            "depends_on": one.depends_on,
            "parent_id": one.parent_id,
            "payload": one.payload,
            "result": one.result,
        }
        for one in await queue.get_tasks()
    }


async def roots(queue):
    return [root for shape in SHAPES for root in await queue.get_tasks(name=shape)]


async def work(queue, _):
    await queue.start()
    await run_until_idle(queue)
    return await statuses(queue, _)


async def statuses(queue, _):
    return {root.group: str(root.status) for root in await roots(queue)}


async def finish(queue, _):
    """Undo each hold as it was made, and follow the advice of `explain`."""
    for root in await roots(queue):
        if "held group" in root.group:
            await queue.release(group=root.group)
        elif "held" in root.group:
            await queue.release(root.id)
        for task_id in (await queue.explain(root.id)).retries:
            await queue.retry(task_id, dependents=task_id != root.id)
    await run_until_idle(queue)
    return leaves


async def wrong_trees(queue, _):
    return {
        root.group: f"{root.result}. {await queue.explain(root.id)}"
        for root in await roots(queue)
        if root.result != SHAPES[root.name][1]
    }


async def main(store, _keys, *commands):
    if store.startswith("postgresql:"):
        from durable_queue.postgres import PostgresQueueStorage as Storage  # noqa: PLC0415 - it needs psycopg

        storage = Storage(store)
    else:
        storage = SqliteQueueStorage(store, synchronous="NORMAL")
    # What the writer has stored is due for every later program.
    clock = FakeQueueClock(datetime(2030 if "write" in commands else 2031, 1, 1, tzinfo=UTC))
    print(json.dumps(durable_queue.__file__))
    async with storage:
        queue = DurableQueue(storage, tasks=[leaf, add, parent, keyed_parent], clock=clock)
        try:
            for command in commands:
                print(json.dumps(await globals()[command](queue, clock)))
        finally:
            await queue.close()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
