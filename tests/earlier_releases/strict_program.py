"""Store, run and change tasks with ``in_order="strict"``: ``strict_program.py ADDRESS KEYS COMMAND...``."""

import json
import sys
from contextlib import closing

from consuming_program import queue_at

import durable_queue
from durable_queue import task

calls = []


@task(type="send")
async def send(text: str) -> None:
    calls.append(text)
    if text == "refused":
        raise PermissionError


def append(queue):
    queue.enqueue_all(map(send.bind, ["refused", "next"]), group="item", in_order="strict")


def append_more(queue):
    queue.enqueue(send.bind("later"), group="item", in_order="strict")
    queue.enqueue(send.bind("plain"))


def work(queue):
    queue.start()
    queue.drain()
    return calls


def purge(queue):
    return queue.purge(statuses=["failed"])


def cancel(queue):
    return [queue.cancel(one.id) for one in queue.get_tasks(status="failed")]


if __name__ == "__main__":
    print(json.dumps(durable_queue.__file__))
    with closing(queue_at(sys.argv[1], sys.argv[2])) as queue:
        queue.register(send)
        for command in sys.argv[3:]:
            print(json.dumps(globals()[command](queue)))
