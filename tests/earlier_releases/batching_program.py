"""Store and run the tasks that 0.8.0 has brought: ``batching_program.py FILE KEYS COMMAND...``."""

import json
import os
import sys
from contextlib import closing
from pathlib import Path

from consuming_program import queue_at

import durable_queue
from durable_queue import TaskContext, batched, task


@task(type="measure", cache=True)
@batched(10)
def measure(texts: list[str]) -> list[str]:
    return [f"{text} in a call of {len(texts)}" for text in texts]


@task(type="list_locks")
def list_locks() -> list[str]:
    """Return the lock files of a running program, each without the random end of its name."""
    temporary = Path(os.environ["TMPDIR"])
    with TaskContext.current().popen(["sleep", "60"], check=False) as program:
        locks = [str(path.relative_to(temporary)).rpartition("-")[0] for path in temporary.glob("*/*")]
        program.kill()
    return locks


def store_items(queue):
    queue.enqueue_all([measure.bind(text) for text in "abc"])


def store_more_items(queue):
    queue.enqueue_all([measure.bind(text) for text in "cde"])


def store_program(queue):
    queue.enqueue(list_locks.bind())


def work(queue):
    """Run the stored tasks, and return the results of all."""
    queue.start()
    queue.drain()
    return [queue.result(one.id) for one in queue.get_tasks()]


if __name__ == "__main__":
    print(json.dumps(durable_queue.__file__))
    with closing(queue_at(sys.argv[1], sys.argv[2])) as queue:
        for function in measure, list_locks:
            queue.register(function)
        for command in sys.argv[3:]:
            print(json.dumps(globals()[command](queue)))
