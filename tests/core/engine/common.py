"""Set-up that the queue tests share: storages to run on, tasks in a given state, and checks of their records."""

import asyncio
import sys
from contextlib import contextmanager
from datetime import timedelta

import attrs
import pytest

from durable_queue import (
    DependencyFailurePolicy,
    FakeQueueClock,
    RetryPolicy,
    RunState,
    StoredTask,
    TaskGraph,
    TaskStatus,
    Update,
)
from durable_queue.testing import FAKE_START, run_until_idle
from tests.core.engine.handlers import succeed
from tests.helpers.settling import settle
from tests.helpers.support import Anything, Other, Work

HOUR = timedelta(hours=1)
TICK = timedelta(microseconds=1)
SECOND = timedelta(seconds=1)
GRACE = timedelta(seconds=5)
NOW = timedelta(0)
MINUTE = timedelta(minutes=1)
DAY = timedelta(days=1)

ACTIVE = ("pending", "waiting", "running", "retryScheduled")

memory_only = pytest.mark.parametrize("storage", ["memory"], indirect=True)
sqlite_only = pytest.mark.parametrize("storage", ["sqlite"], indirect=True)
atomic_only = pytest.mark.parametrize(
    "storage", ["memory", "sqlite", pytest.param("postgres", marks=pytest.mark.postgres)], indirect=True
)
with_mailbox = pytest.mark.parametrize(
    "storage", ["sqlite", pytest.param("postgres", marks=pytest.mark.postgres)], indirect=True
)
in_process = pytest.mark.parametrize("storage", ["memory", "thirteen"], indirect=True)

CANCEL, FAIL, RUN = DependencyFailurePolicy.CANCEL, DependencyFailurePolicy.FAIL, DependencyFailurePolicy.RUN
POLICIES = (CANCEL, FAIL, RUN)
# How a dependent ends whose dependency did not complete.
ENDS = {CANCEL: "cancelled", FAIL: "failed", RUN: "completed"}


@attrs.frozen
class Changed:
    """The type of `Work` with a field that its stored payloads lack."""

    task_type = "work"
    text: str


def tries(max_attempts, delay=timedelta(0)):
    return RetryPolicy.fixed(max_attempts=max_attempts, delay=delay)


def kinds(events):
    return [type(event) for event in events]


def record_of(task_id, status, n, **fields):
    """Return the record of `Work(n)` as an earlier run left it."""
    fields = {"created_at": FakeQueueClock().now(), "sequence": n, **fields}
    return StoredTask(id=task_id, type="work", payload={"n": n}, status=status, **fields)


@contextmanager
def counted_calls():
    """Give a function that returns how many function calls this thread has made in the block."""
    calls = 0

    def count(frame, kind, argument):
        nonlocal calls
        calls += kind in ("call", "c_call")

    sys.setprofile(count)
    try:
        yield lambda: calls
    finally:
        sys.setprofile(None)


async def pass_turns(count):
    for _ in range(count):
        await asyncio.sleep(0)


async def delete_completed(queue):
    """Delete the completed tasks, even those that `purge` would keep for a retry. Return how many."""
    tasks = await queue.get_tasks(status="completed")
    for task in tasks:
        await queue.delete(task.id)
    return len(tasks)


async def run_all(queue):
    """Start a queue and wait until nothing runs and nothing is ready."""
    await queue.start()
    return await queue.drain()


async def submit(queue, handler, **options):
    """Register a handler for `Work`, enqueue one task, start the queue, and return the task's id."""
    queue.register(Work, handler, **options)
    task_id = await queue.enqueue(Work())
    await queue.start()
    return task_id


async def outcome(queue, handler, **options):
    """Like `submit`, but return the task's final record."""
    return await queue.wait(await submit(queue, handler, **options))


async def task_in(state, queue, clock, depends_on=(), **options):
    """Return the id of a new task in a status, or "handed off", "expired", "deleted" or "purged".

    The queue must be started, with a `Work` that succeeds and an `Other` that fails.
    A running task completes when it is asked to cancel.
    """
    task, began = Work(), asyncio.Event()

    async def run(task, context):
        began.set()
        return context.hand_off("r") if state == "handed off" else await context.wait_cancelled()

    match state:
        case "pending" | "cancelled":
            options.update(delay=HOUR)
        case "expired":
            options.update(delay=HOUR, expires_in=HOUR)
        case "waiting":
            depends_on = [*depends_on, await queue.enqueue(Work(), delay=HOUR)]
        case "failed" | "retryScheduled":
            task = Other()
            options.update(retry_policy=tries(1 if state == "failed" else 2, HOUR))
        case "running" | "handed off":
            task = Anything()
            queue.register(Anything, run)
    task_id = await queue.enqueue(task, depends_on=depends_on, **options)
    if state == "cancelled":
        await queue.cancel(task_id)
    elif state == "expired":
        clock.advance(HOUR)
    await (began.wait() if state == "running" else queue.drain())

    if state == "deleted":
        await queue.delete(task_id)
    elif state == "purged":
        assert await queue.purge() == 1
    else:
        status = {"expired": "cancelled", "handed off": "running"}.get(state, state)
        assert (await queue.get_task(task_id)).status.value == status
    return task_id


async def begin_stop(queue, grace=None):
    """Call stop in a task and let it get as far as it can."""
    stopping = asyncio.create_task(queue.stop(grace=grace))
    await asyncio.sleep(0)
    assert queue.run_state is RunState.STOPPING
    return stopping


async def started(queue, handler, **options):
    """Register the handler, start the queue and return the id of a task that runs."""
    queue.register(Work, handler, **options)
    task_id = await queue.enqueue(Work(1))
    await queue.start()
    await handler.began.wait()
    return task_id


async def run(queue, handler, **options):
    """Run one task with a handler, and a control task behind it, which must complete; return the record."""
    queue.register(Work, handler, **options)
    queue.register(Other, succeed)
    task_id = await queue.enqueue(Work(1))
    control = await queue.enqueue(Other())
    await queue.start()
    assert (await queue.wait(control)).status is TaskStatus.COMPLETED
    return await queue.get_task(task_id)


async def statuses_by_name(queue, ids):
    """Return the status of each of some tasks by its name."""
    return {name: (await queue.get_task(task_id)).status.value for name, task_id in ids.items()}


async def statuses(queue, ids):
    """Return the status values of tasks, in the order of their ids."""
    return [(await queue.get_task(task_id)).status.value for task_id in ids]


async def everything(queue):
    """Return the status of every task."""
    return {task.id: task.status for task in await queue.get_tasks()}


def told(events):
    """Return the class name and the task of every event, in order."""
    return [(type(event).__name__, getattr(event, "task_id", "")) for event in events]


def in_graph(**options):
    """Return a graph of one task."""
    graph = TaskGraph()
    graph.add(Work(), **options)
    return graph


async def early_report(queue, task_id):
    """Begin to report the result 5, and return the call while it waits."""
    report = asyncio.create_task(queue.complete_hand_off(task_id, reference="ref", result=5))
    await settle()
    return report


async def handed_off(queue, handler, **options):
    """Register the handler, start the queue and return the id of a task that is handed off."""
    queue.register(Work, handler, **options)
    task_id = await queue.enqueue(Work(1))
    await queue.start()
    await run_until_idle(queue)
    return task_id


async def next_times(queue):
    """The next time of each schedule, in hours since the beginning."""
    return {
        one.name: None if one.next_at is None else (one.next_at - FAKE_START) / HOUR
        for one in await queue.schedules()
    }


async def pending(queue):
    return await queue.get_tasks(status=TaskStatus.PENDING)


def registered(queue, handler=succeed, **options):
    """Register `Work` and `Other` with one handler; return the queue."""
    queue.register(Work, handler, **options)
    queue.register(Other, handler, **options)
    return queue


def recorded(queue, kind=Work, *, fails_once=None, **options):
    """Register a type; return the list of its starts by number. Task `fails_once` fails at its first start."""
    order = []

    async def note(task, context):
        order.append(task.n)
        if task.n == fails_once and order.count(task.n) == 1:
            raise RuntimeError

    queue.register(kind, note, **options)
    return order


async def leave_running(storage, *ids, **fields):
    """Store tasks as a crash during their first attempt leaves them."""
    fields = {"status": TaskStatus.RUNNING, "attempts": 1, **fields}
    await storage.apply([Update(attrs.evolve(await storage.get(one), **fields)) for one in ids])


def assert_task(task, status, **fields):
    """Check the status and fields of a record; `error` and `error_type` are those of its last failure."""
    found = {name: getattr(task.last_failure if "error" in name else task, name) for name in fields}
    assert (task.status.value, found) == (status, fields), f"the task is {task.status.value} with {found}"


async def status_of(queue, task_id):
    return (await queue.get_task(task_id)).status
