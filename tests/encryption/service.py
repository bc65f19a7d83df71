"""A service that puts the secret into everything that a task has; it runs until its input ends."""

import asyncio
import logging
import sys
from contextlib import contextmanager

from durable_queue import BlockingQueue, RateLimit, TaskContext, task
from durable_queue_sqlite import SqliteQueueStorage
from tests.encryption import support
from tests.encryption.support import SECRET


@task(run_in="process")
def elsewhere(path: str, text: str) -> str:
    return support.mark(path, text)


@task(max_concurrent=1, rate_limit=RateLimit(100, per=1), limit_by=lambda text: text)
def limited(text: str) -> str:
    TaskContext.current().spawn(support.echo.bind(text))
    return text


@task
def marked_step(path: str, text: str) -> None:
    context = TaskContext.current()
    context.call(context.step("mark", support.mark, path, text))
    raise ExceptionGroup(text, [KeyError(text)])


@task
def unstorable(text: str) -> object:
    return {text: object()}


@task
async def reporting(text: str) -> None:
    TaskContext.current().report_progress(0.5, text)
    await asyncio.Event().wait()


@task
def postponing(text: str) -> None:
    TaskContext.current().postpone(delay=3600)


@contextmanager
def failing_once(context):
    if context.attempt < context.max_attempts:
        raise PermissionError(context.metadata["request"])
    yield


def make_queue(path, is_encrypted):
    return BlockingQueue(
        SqliteQueueStorage(path, synchronous="NORMAL"),
        tasks=[*support.TASKS, elsewhere, limited, marked_step, unstorable, reporting, postponing],
        encryption=support.both if is_encrypted else None,
        middleware=[failing_once],
        capture=lambda: {"request": SECRET},
        failure_history=3,
        max_concurrent_tasks=3,
        stop_grace=0,
    )


def main(path, mode):
    logging.basicConfig(filename=f"{path}.log", level=logging.DEBUG)
    with make_queue(path, mode == "encrypted"):
        print("started", flush=True)
        sys.stdin.read()
