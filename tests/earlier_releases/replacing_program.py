"""Store a call, and replace it: ``replacing_program.py ADDRESS KEYS COMMAND...``."""

import json
import sys
from contextlib import closing
from datetime import timedelta

from consuming_program import queue_at, upload

import durable_queue


def save(queue, text, delay):
    return queue.enqueue(
        upload.bind(text), deduplication_key="note", replace=True, delay=delay, max_delay=7200
    )


def first(queue):
    return save(queue, "old", 3600)


def replace(queue):
    task = queue.get_task(save(queue, "new", 7200))
    return [task.id, task.payload, task.next_attempt_at - task.created_at == timedelta(hours=2)]


if __name__ == "__main__":
    print(json.dumps(durable_queue.__file__))
    with closing(queue_at(sys.argv[1], sys.argv[2])) as queue:
        for command in sys.argv[3:]:
            print(json.dumps(globals()[command](queue)))
