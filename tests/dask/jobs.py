"""What the workers run, and a consumer that kills itself after some tasks."""

import os
import signal
import threading
import time
from pathlib import Path

import attrs

from durable_queue import DurableQueue, TaskCompleted
from durable_queue.dask import DaskRunner
from durable_queue_sqlite import SqliteQueueStorage


@attrs.frozen
class Job:
    task_type = "job"
    folder: str
    name: str = "a"
    does: str = "add"


class RefusedError(Exception):
    def __init__(self, *, status):
        super().__init__(f"status {status}")
        self.status = status


def calls(folder):
    log = Path(folder, "calls")
    return log.read_text().split() if log.exists() else []


def work(job, context):
    """Log the call, and wait while there is a file `block`."""
    with Path(job.folder, "calls").open("a") as log:
        log.write(f"{job.name}\n")
    while Path(job.folder, "block").exists():
        context.report_progress(0.5, "blocked")
        if job.does != "ignore" and context.cancellation_requested:
            Path(job.folder, "asked").touch()
            return None
        time.sleep(0.02)
    match job.does:
        case "raise":
            raise RefusedError(status=503 if context.attempt == 1 else 404)
        case "count":
            return len(calls(job.folder))
        case "lock":
            return threading.Lock()
        case "object":
            return object()
        case "step":
            context.call(context.step("one", int))
        case "postpone":
            context.postpone()
    return 1 + sum(context.call(context.dependency_results()).values())


async def consume(path, address, count):
    async with SqliteQueueStorage(path) as storage:
        queue = DurableQueue(storage, max_concurrent_tasks=4, max_interruptions=None, rerun_interrupted=True)
        queue.register(Job, work, run_in=DaskRunner(address))
        with queue.subscribe(TaskCompleted) as events:
            await queue.start()
            for _ in range(int(count)):
                await anext(events)
            os.kill(os.getpid(), signal.SIGKILL)
