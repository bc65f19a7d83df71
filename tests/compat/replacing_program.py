"""Replace and reschedule tasks: ``replacing_program.py ADDRESS KEYS COMMAND...``."""

import json
import sys
from contextlib import closing
from datetime import UTC, datetime, timedelta

from consuming_program import queue_at, upload

import durable_queue

LATER = datetime(2100, 1, 1, tzinfo=UTC)


def save(queue, text, delay):
    return queue.enqueue(
        upload.bind(text), deduplication_key="note", replace=True, delay=delay, max_delay=7200
    )


def first(queue):
    return save(queue, "old", 3600)


def replace(queue):
    task = queue.get_task(save(queue, "new", 7200))
    return [task.id, task.payload, task.next_attempt_at - task.created_at == timedelta(hours=2)]


def reschedule(queue):
    [task] = queue.get_tasks()
    queue.reschedule(task.id, run_at=LATER, priority=5)
    task = queue.get_task(task.id)
    return [task.next_attempt_at == LATER, task.priority]


def explain(queue):
    [task] = queue.get_tasks()
    explanation = queue.explain(task.id)
    return [explanation.is_unanswered, explanation.reasons[0].kind.value]


def start_now(queue):
    [task] = queue.get_tasks()
    queue.reschedule(task.id, delay=0)
    return queue.wait(task.id, timeout=60).status.value


if __name__ == "__main__":
    print(json.dumps(durable_queue.__file__))
    with closing(queue_at(sys.argv[1], sys.argv[2])) as queue:
        for command in sys.argv[3:]:
            print(json.dumps(globals()[command](queue)))
