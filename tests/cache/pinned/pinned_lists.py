"""Leaves runs of lists unfinished, and reads what `run` knows them by. That is the same for each Python.

PYTHONPATH=release-0.7.0 python tests/cache/pinned/pinned_lists.py > tests/cache/pinned/lists.json
"""

import asyncio
import json
from contextlib import suppress

from durable_queue import MemoryQueueStorage, TaskFailedError, run, task


@task(retries=0)
def invert(number: float) -> float:
    return 1 / number


LISTS = {
    "calls": [invert.bind(2), invert.bind(0), invert.bind(1)],
    "equal calls": [invert.bind(0), invert.bind(0)],
    "a default": [invert.bind(0), invert.bind(1).output_or(None)],
    "an input": [invert.bind(invert.bind(0).output)],
    "names": [invert.bind(0).options(name="b"), invert.bind(0).options(name="a")],
}


def stored_root(items):
    """Return the type of the root, its mark without the working directory, and the rank of each item."""
    storage = MemoryQueueStorage()
    with suppress(TaskFailedError):
        run(items, storage, tasks=[invert])
    tasks = {one.id: one for one in asyncio.run(storage.get_all())}
    [root] = [one for one in tasks.values() if one.type != "invert"]
    call, _folder, digest = root.metadata["durable_queue.run"].split()
    text = root.payload_text
    for number, task_id in enumerate(sorted(tasks, key=lambda task_id: tasks[task_id].sequence)):
        text = text.replace(task_id, f"task {number}")
    return [root.type, call, digest, json.loads(text)]


def stored_roots():
    return {name: stored_root(items) for name, items in LISTS.items()}


if __name__ == "__main__":
    lines = [f"{json.dumps(name)}: {json.dumps(value)}" for name, value in stored_roots().items()]
    print("{", ",\n".join(lines), "}", sep="\n")
