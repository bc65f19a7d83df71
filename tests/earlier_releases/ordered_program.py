"""Store and run tasks with `in_order`: ``ordered_program.py ADDRESS KEYS COMMAND...``."""

import asyncio
import json
import os
import sys
import threading
from contextlib import closing

from consuming_program import queue_at

import durable_queue
from durable_queue import task

calls = []
started = threading.Semaphore(0)


@task(type="send")
async def send(text: str) -> None:
    if "leave_work" in sys.argv:
        started.release()
        await asyncio.Event().wait()
    calls.append(text)


@task(type="split")
async def split(text: str) -> None:
    return send.bind(text).output


def leave_work(queue):
    """End abruptly, with a front in each state that a group is named after."""
    queue.enqueue(split.bind("parent 1"), group="parent", in_order=True)
    queue.enqueue(send.bind("running 1"), group="running", in_order=True)
    queue.start()
    for _ in range(2):
        started.acquire()
    queue.enqueue(send.bind("pending 1"), group="pending", in_order=True)
    for group in "parent", "running", "pending":
        queue.enqueue(send.bind(f"{group} 2"), group=group, in_order=True, priority=9)
    print(json.dumps([one.status.value for one in queue.get_tasks() if one.reached_front]), flush=True)
    os._exit(0)


def append(queue):
    """Enqueue without a consumer. The first task of the order depends on a plain one, and a plain one on the last."""
    plain = queue.enqueue(send.bind("waiting 0"), group="waiting")
    queue.enqueue(send.bind("waiting 1"), group="waiting", in_order=True, depends_on=[plain])
    last = queue.enqueue(send.bind("waiting 2"), group="waiting", in_order=True)
    queue.enqueue(send.bind("waiting 3"), depends_on=[last])


def work(queue):
    queue.start()
    queue.drain()
    return calls


if __name__ == "__main__":
    print(json.dumps(durable_queue.__file__))
    with closing(queue_at(sys.argv[1], sys.argv[2], max_concurrent_tasks=2)) as queue:
        queue.register(send)
        queue.register(split)
        for command in sys.argv[3:]:
            print(json.dumps(globals()[command](queue)))
