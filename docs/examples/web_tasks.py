"""The queue and tasks of `web_flask.py` and `web_django.py`. Importing this module opens and starts nothing."""

import json
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta

from durable_queue import BlockingQueue, QueueStateError, TaskContext, TaskNotFoundError
from durable_queue_sqlite import SqliteQueueStorage

GRACE = timedelta(seconds=8)

queue = BlockingQueue(SqliteQueueStorage("reports.db"), standby=True, rerun_interrupted=True)
_lock, _started = threading.Lock(), threading.Event()


def start_once(**_: object) -> None:
    """Start the queue at the first call, so that a request during shutdown does not start it again."""
    with _lock:
        if not _started.is_set():
            queue.start()
            _started.set()


@dataclass
class Report:
    """A report to render."""

    task_type = "report"
    pages: int


@queue.handler(Report)
def render(report: Report, context: TaskContext) -> str:
    """Render a report page by page."""
    for page in range(report.pages):
        context.raise_if_cancelled()
        context.report_progress((page + 1) / report.pages)
        time.sleep(0.1)  # your work
    return f"{report.pages} pages"


def follow(task_id: str) -> Iterator[str]:
    """Yield the progress and the outcome of a task as server-sent events."""
    with suppress(QueueStateError, TaskNotFoundError):  # this worker is stopping, or the task was deleted
        while True:
            with suppress(TimeoutError):
                task = queue.wait(task_id, timeout=timedelta(seconds=0.5))
                break
            progress = queue.progress().get(task_id)
            yield f"event: progress\ndata: {progress.fraction if progress else 0}\n\n"
        yield f"event: end\ndata: {json.dumps([task.status.value, task.result])}\n\n"
