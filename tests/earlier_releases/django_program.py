"""A Django site with its queue in a file: ``django_program.py PATH "" COMMAND...``."""

import json
import sys
from datetime import UTC, datetime
from importlib import import_module

import django
from django.conf import settings
from django.tasks import default_task_backend

import durable_queue
from durable_queue.django import get_queue, with_worker


def enqueue(tasks):
    past = datetime(2020, 1, 1, tzinfo=UTC)
    tasks.greet.using(priority=3, queue_name="mail", run_after=past).enqueue("ada", times=2)
    tasks.fail.enqueue()
    return [[one.type, one.payload, dict(one.metadata), one.group] for one in _enqueued()]


def work(tasks):
    with_worker(lambda environ, start_response: [])({}, None)
    get_queue().wait_all([one.id for one in _enqueued()], timeout=60)
    return [[one.type, one.schedule.name] for one in get_queue().get_tasks() if one.schedule]


def results(tasks):
    greeted, failed = (default_task_backend.get_result(one.id) for one in _enqueued())
    return [
        [greeted.return_value, greeted.task.priority, greeted.task.queue_name, greeted.task.run_after.year],
        [failed.status, *(error.exception_class_path for error in failed.errors)],
    ]


def _enqueued():
    return [one for one in get_queue().get_tasks() if one.schedule is None]


if __name__ == "__main__":
    print(json.dumps(durable_queue.__file__))
    backend = {"BACKEND": "durable_queue.django.Backend", "QUEUES": [], "OPTIONS": {"path": sys.argv[1]}}
    settings.configure(INSTALLED_APPS=["durable_queue.django"], TASKS={"default": backend})
    django.setup()
    for command in sys.argv[3:]:
        print(json.dumps(globals()[command](import_module("site_tasks"))))
