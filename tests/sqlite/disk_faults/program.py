"""A program that stores and runs tasks all the time: ``python program.py HOW FILE MARKS``.

It prints the ids of what it has stored, once the queue has said so. Its handlers note the id of their task in MARKS at
every start. HOW says how it ends.
"""

import asyncio
import signal
import sys
from datetime import timedelta
from itertools import count
from pathlib import Path

import attrs

from durable_queue import DurableQueue, QueueInUseError, RetryPolicy, TaskGraph
from durable_queue_sqlite import SqliteQueueStorage

NODES = 4
POLICY = RetryPolicy.fixed(max_attempts=10, delay=timedelta(0))


@attrs.frozen
class Node:
    """A task of a diamond, or by itself."""

    task_type = "node"
    graph: int
    name: str


class Program:
    """A queue with a handler that now and then fails, and an endless list of things to do."""

    def __init__(self, storage, marks):
        self.queue = DurableQueue(storage, max_concurrent_tasks=4)
        self.queue.register(Node, self._run, retry_policy=POLICY)
        self._marks = marks

    async def feed(self, *, graphs=None):
        """Store diamonds, and tell of each; for ever unless a number is given."""
        for number in count() if graphs is None else range(graphs):
            graph = TaskGraph()
            top = graph.add(Node(number, "top"))
            sides = [graph.add(Node(number, side), depends_on=[top]) for side in ("left", "right")]
            graph.add(Node(number, "bottom"), depends_on=sides)
            print(*(await self.queue.enqueue_graph(graph)).values(), flush=True)

    async def _run(self, node, context):
        with self._marks.open("a") as marks:
            marks.write(f"{context.task_id}\n")
        await asyncio.sleep(0.001)
        if node.name == "left" and context.attempt == 1:
            raise ValueError("the first attempt always fails")
        return node.name


async def work(how, file, marks):
    """Run until something ends the program."""
    storage = await SqliteQueueStorage.open(file)
    program = Program(storage, marks)
    if how == "beside another":
        try:
            await program.queue.start()
        except QueueInUseError:
            print("in use", flush=True)
        await program.feed()
    await program.queue.start()
    if how == "leaves":
        await program.feed(graphs=20)
        return
    feeding = asyncio.create_task(program.feed())
    if how == "stops":
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, feeding.cancel)
    await asyncio.wait([feeding])
    interrupted = await program.queue.stop(grace=timedelta(0))
    await program.queue.close()
    await storage.close()
    print("interrupted", *interrupted, flush=True)


if __name__ == "__main__":
    asyncio.run(work(sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3])))
