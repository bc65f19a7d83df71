"""Store and run a task with `try_for`: ``limited_program.py ADDRESS KEYS COMMAND...``. Time passes only by commands."""

import json
import math
import sys
from contextlib import closing

from consuming_program import queue_at

import durable_queue
from durable_queue import FakeQueueClock, task

clock = FakeQueueClock()


@task(type="notify", retries=math.inf, retry_delay=lambda error: 3600)
async def notify() -> None:
    raise ConnectionError("the line is down")


def add(queue):
    return queue.enqueue(notify.bind(), try_for=600, deduplication_key="news")


def later(queue):
    clock.advance(600)


def work(queue):
    queue.start()
    queue.drain()


def tasks(queue):
    return [
        [one.status.value, one.attempts, [failure.error for failure in one.failures]]
        for one in queue.get_tasks()
    ]


if __name__ == "__main__":
    print(json.dumps(durable_queue.__file__))
    with closing(queue_at(sys.argv[1], sys.argv[2], clock=clock)) as queue:
        queue.register(notify)
        for command in sys.argv[3:]:
            print(json.dumps(globals()[command](queue)))
