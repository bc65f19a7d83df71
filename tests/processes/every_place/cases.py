"""Handlers that are written once and run in every place, in a module that another process imports quickly.

A case is a coroutine function that awaits only `wait`, which in a plain handler stands for `context.call`.
"""

import asyncio
import contextvars
import functools
import json
import os
import sqlite3
import sys
import threading
from collections import defaultdict
from contextlib import closing, suppress
from datetime import date, timedelta
from pathlib import Path

import attrs

from durable_queue import BlockingQueue, DurableQueue, MemoryQueueStorage, RetryAfter, TaskCancelledError
from durable_queue._core.engine.handlers.context import backend_of
from durable_queue_sqlite import SqliteEffects, SqliteQueueStorage

tenant = contextvars.ContextVar("tenant", default=None)


@attrs.frozen
class Case:
    task_type = "case"
    name: str
    arguments: list[str] = attrs.Factory(list)


class RefusedError(ConnectionError):
    """Cannot be pickled."""

    def __init__(self, *, status):
        super().__init__(f"status {status}")
        self.status, self.lock = status, threading.Lock()


class Abort(BaseException):
    pass


async def as_coroutine(task, context):
    return await globals()[task.name](context, lambda coroutine: coroutine, *task.arguments)


def as_function(task, context):
    async def wait(coroutine):
        return context.call(coroutine)

    try:
        globals()[task.name](context, wait, *task.arguments).send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("a case awaits only `wait`")


async def describe(context, wait):
    return [
        context.task_id,
        context.attempt,
        context.max_attempts,
        context.deduplication_key,
        context.step_key("a"),
    ]


async def give(context, wait, what):
    return {
        "tuple": (date(2030, 1, 2), b"a"),
        "instance": Case("a"),
        "unpicklable": defaultdict(lambda: 1, one=1),
        "object": object(),
        "lock": threading.Lock(),
    }.get(what, what)


def _wrapped_error():
    error = RuntimeError("the shop failed")
    error.__cause__ = RefusedError(status=503)
    error.__cause__.__context__ = KeyError("host")
    return error


async def throw(context, wait, what):
    circle = ValueError("circle")
    circle.__cause__ = circle
    raise {
        "refused": RefusedError(status=503),
        "wrapped": _wrapped_error(),
        "group": ExceptionGroup("several", [_wrapped_error()]),
        "circle": circle,
        "pause": RetryAfter("Thu, 01 Jan 2099 00:00:00 GMT"),
        "no pause": RetryAfter(0),
        "cancel": TaskCancelledError("enough"),
        "CancelledError": asyncio.CancelledError(),
        "Abort": Abort(),
    }[what]


async def exit_with(context, wait, status):
    sys.exit(int(status))


async def parse(context, wait):
    return json.loads("{")


async def swap_tenant(context, wait):
    before = tenant.get()
    tenant.set("ann")
    return before


async def read(context, wait, method):
    found = await wait(getattr(context, method)())
    return list(found.values()) if isinstance(found, dict) else [task.result for task in found]


async def read_in_own_loop(context, wait):
    async def main():
        return [
            *context.call(context.dependency_results()).values(),
            *(await context.dependency_results()).values(),
        ]

    return asyncio.run(main())


async def share_a_future(context, wait):
    async def begin():
        return asyncio.ensure_future(asyncio.sleep(0.01, "shared"))

    return await wait(asyncio.wait_for(await wait(begin()), 60))


async def use_a_copy_of_a_queue(context, wait):
    return await wait(DurableQueue(MemoryQueueStorage()).counts())


async def report(context, wait):
    for number in range(101):
        context.report_progress(number / 100, f"part {number}")


async def report_wrongly(context, wait):
    context.report_progress(float("nan"))


async def report_percent(context, wait):
    for percent in range(101):
        context.report_progress(percent)


async def until_asked(context, wait, then, note=None):
    context.report_progress(0, "waiting")
    await wait(context.wait_cancelled())
    if note:
        _touch(note)
    if then == "raise":
        context.raise_if_cancelled()
    return then or None


async def _until_requested(context):
    """Wait for a request to stop in a way that does not count as seeing it."""
    context.report_progress(0, "waiting")
    while not backend_of(context).is_cancel_requested:  # noqa: ASYNC110 - no event tells that
        await asyncio.sleep(0.01)


async def import_some(context, wait, way):
    """Leave the work at a request to stop, and return a count as if it were done."""
    with suppress(asyncio.CancelledError):
        await wait(_until_requested(context))
    if way == "flag":
        return 1 if context.cancellation_requested else 100
    try:
        context.raise_if_cancelled()
    except Exception:  # noqa: BLE001 - as a loop does that skips bad rows
        return 1
    return 100


async def upload(context, wait, go_on):
    """Never look for a request, and finish once one has come and a file exists."""
    await wait(_until_requested(context))
    while not os.access(go_on, os.F_OK):
        await wait(asyncio.sleep(0.01))
    return "uploaded"


async def pay(context, wait, ledger, then):
    """Note a payment. The first one is followed by the death of the process, an error or a wait for a reply."""
    if _append(ledger, "paid\n") > 1:
        return "paid again"
    if then == "die":
        os._exit(1)
    if then == "wait":
        await wait(_until_requested(context))
    raise ChildProcessError


def _append(path, line):
    with Path(path).open("a") as file:
        file.write(line)
    return Path(path).read_text().count(line)


def _touch(path):
    Path(path).touch()


async def wait_through(context, wait, path, method, task_id=None):
    """Wait with a queue of its own: for a stored task, or for one that it runs itself."""
    with closing(BlockingQueue(SqliteQueueStorage(path))) as queue:
        queue.register(Case, as_function)
        if task_id is None:
            task_id = queue.enqueue(Case("give", ["child"]))
            queue.start()
        return getattr(queue, method)(
            [task_id] if method == "wait_all" else task_id, timeout=timedelta(seconds=20)
        )


async def mark(context, wait, path, then):
    with closing(sqlite3.connect(path, timeout=60)) as database, database:
        database.execute("BEGIN IMMEDIATE")
        SqliteEffects(database).done(context, "paid")
    if then == "die":
        os._exit(1)
    if then == "hang":
        context.report_progress(0, "waiting")
        threading.Event().wait()
    if then == "raise":
        raise ConnectionError
    return "paid"


async def mark_late(context, wait, path, go_on):
    context.report_progress(0, "waiting")
    while not os.access(go_on, os.F_OK):
        await wait(asyncio.sleep(0.01))
    return await mark(context, wait, path, "return")


async def use(context, wait, feature):
    if feature == "step":
        return await wait(context.step("a", abs, -1))
    return context.hand_off() if feature == "hand_off" else context.postpone(delay=timedelta(hours=1))


def timed(function):
    @functools.wraps(function)
    def wrapper(*arguments):
        return function(*arguments)

    return wrapper


def with_session(function):
    @functools.wraps(function)
    def wrapper(task, context):
        return function(task, context, "done")

    return wrapper


def with_keyword(function):
    @functools.wraps(function)
    def wrapper(*arguments):
        return function(*arguments, session="done")

    return wrapper


def replaced(function):
    return functools.wraps(function)(lambda task, context: "the outer decorator was called")


@timed
@with_session
def injected(task, context, session):
    return session


@with_keyword
def injected_by_name(task, context, session):
    return session


@timed
async def wrapped_coroutine(task, context):
    return await asyncio.sleep(0, "done")


@replaced
def decorated_later(task, context):
    return "done"


_lock = threading.Lock()


def locked(task, context):
    with _lock:
        return "done"


class Service:
    def __call__(self, task, context, result="done"):
        return result

    @timed
    def handle(self, task, context):
        return "done"


async def meet(context, wait, folder, count):
    """Return once so many tasks are in this function."""
    context.report_progress(0, "waiting")
    _touch(Path(folder, context.task_id))
    while len(os.listdir(folder)) < int(count):  # noqa: PTH208 - the linter refuses `Path` in a coroutine
        context.raise_if_cancelled()
        await wait(asyncio.sleep(0.01))
    return "met"
