"""`Backend`: the interface that Django asks of a task backend."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from django.core.checks import CheckMessage
from django.tasks import Task, TaskResult
from django.tasks.exceptions import TaskResultDoesNotExist
from django.tasks.signals import task_enqueued

from durable_queue.django._checks import check_site
from durable_queue.django._finding import find_task
from durable_queue.django._results import enqueue_options, result_of
from durable_queue.django._running import bind
from durable_queue.django._settings import ConfiguredBackend
from durable_queue.django._site import current_site
from durable_queue.django._transactions import find_record, submit


class Backend(ConfiguredBackend):
    """The backend to name in the setting ``TASKS``. Django makes it, and calls its methods."""

    supports_async_task = True
    supports_defer = True
    supports_get_result = True
    supports_priority = True

    def enqueue(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskResult:
        """Store a task with the open transaction, or at once if there is none."""
        self.validate_task(task)
        site = current_site()
        enqueued = submit(site, bind(site.function_of(task), task, args, kwargs), enqueue_options(task))
        result = result_of(enqueued.draft, task, self.alias)
        task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        """Return the state of a Django task that is stored, or that the open transaction has enqueued."""
        site = current_site()
        try:
            record = find_record(site, str(result_id))
        except ValueError:
            # An id often comes from a URL, and the queue refuses a text that no id could be.
            record = None
        if record is None or (task := find_task(record.type)) is None:
            raise TaskResultDoesNotExist(result_id)
        return result_of(record, task, self.alias)

    def check(self, **kwargs: object) -> list[CheckMessage]:  # noqa: ARG002 - Django's signature
        """Return the mistakes in the settings and in the options of tasks. No database is opened."""
        return list(check_site())
