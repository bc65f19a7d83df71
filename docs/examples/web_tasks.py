"""The queue and tasks of `web_flask.py` and `web_django.py`. Importing this module opens and starts nothing."""
# ruff: noqa: BLE001, TRY300, TRY400

import json
import logging
import threading
import time
from collections.abc import Iterator
from contextlib import suppress

from durable_queue import BlockingQueue, QueueStateError, StorageError, TaskContext, TaskNotFoundError, task

GRACE = 8  # seconds


@task
def render(pages: int) -> str:
    """Render a report page by page."""
    context = TaskContext.current()
    for page in range(pages):
        context.raise_if_cancelled()
        context.report_progress((page + 1) / pages)
        time.sleep(0.1)  # your work
    return f"{pages} pages"


queue = BlockingQueue("reports.db", tasks=[render], standby=True, start=False)
_lock, _started = threading.Lock(), threading.Event()


def start_once(**_: object) -> None:
    """Start the queue at the first call, so that a request during shutdown does not start it again."""
    with _lock:
        if not _started.is_set():
            try:
                queue.start()
            except StorageError as error:
                if not error.is_outage:
                    raise
                threading.Thread(target=start_when_possible, daemon=True).start()
            _started.set()


def start_when_possible() -> None:
    """Go on trying in the background, and log each failure."""
    while not queue.is_closed:
        try:
            queue.start()
            return
        except Exception as error:
            logging.getLogger(__name__).error("this worker runs no tasks yet: %r", error)
        time.sleep(5)


def follow(task_id: str) -> Iterator[str]:
    """Yield the progress and the outcome of a task as server-sent events."""
    with suppress(QueueStateError, TaskNotFoundError):  # this worker is stopping, or the task was deleted
        while True:
            with suppress(TimeoutError):
                record = queue.wait(task_id, timeout=0.5)
                break
            progress = queue.progress().get(task_id)
            yield f"event: progress\ndata: {progress.fraction if progress else 0}\n\n"
        yield f"event: end\ndata: {json.dumps([record.status.value, record.to_json()['result']])}\n\n"
