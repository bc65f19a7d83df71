"""What the release d8ad652 stored opens whole and runs on. ``data/make_dump.py`` tells how each task came about."""

import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import attrs
import pytest

from durable_queue import DependencyFailurePolicy, DurableQueue, ManualGate, RetryPolicy, TaskStatus
from durable_queue.testing import advance, run_until_idle
from durable_queue_sqlite import SqliteQueueStorage

pytestmark = pytest.mark.medium

DUMP = Path(__file__).parent / "data" / "d8ad652.sql"
MINUTE = timedelta(minutes=1)
HOUR = timedelta(hours=1)
MIDNIGHT = datetime(2030, 1, 1, tzinfo=UTC)
CRASH = MIDNIGHT + MINUTE
WITHOUT_TIME = "d74c8cd89f322e276e68b6d542a0bd0d"
PAID = {"paid": "5 €"}


@attrs.frozen
class Job:
    task_type = "job"
    name: str


@attrs.frozen
class Report:
    task_type = "report"
    name: str


@pytest.fixture(name="calls")
def _calls():
    return []


@pytest.fixture(name="queue")
async def _queue(path, clock, calls):
    async def handle(task, context):
        calls.append((task.name, context.attempt))
        return await context.dependency_results()

    with closing(sqlite3.connect(path)) as database:
        database.executescript(DUMP.read_text("utf-8"))
    clock.set(CRASH)
    async with SqliteQueueStorage(path) as storage:
        queue = DurableQueue(storage, clock=clock, failure_history=5)
        queue.register(Job, handle)
        yield queue
        await queue.close()
        assert await storage.take_unreadable() == []


@pytest.fixture(name="started")
async def _started(queue, clock, calls):
    """The queue a minute after its start, when it has done what the crash left."""
    await queue.start()
    await advance(queue, clock, MINUTE)
    calls.clear()
    return queue


async def test_every_task_is_there(queue):
    """Each has its payload, status, attempts, hold and kind of failure."""
    assert {
        t.id: (
            t.payload["name"],
            t.status.value,
            t.attempts,
            t.held,
            t.last_failure and t.last_failure.error_type,
        )
        for t in await queue.get_tasks()
    } == {
        "pending": ("pending", "pending", 0, False, None),
        "waiting": ("waiting", "waiting", 0, False, None),
        "running": ("running", "running", 1, False, None),
        "retry": ("retry", "retryScheduled", 1, False, "ConnectionError"),
        "completed": ("completed", "completed", 1, False, None),
        "failed": ("failed", "failed", 2, False, "ConnectionError"),
        "cancelled": ("cancelled", "cancelled", 0, False, "DependencyFailedError"),
        "held": ("held", "pending", 0, True, None),
        "parked": ("parked", "retryScheduled", 1, True, "TaskParkedError"),
        "handed off": ("handed off", "running", 1, False, None),
        "marked": ("marked", "running", 1, False, None),
        "run 1": ("hourly", "pending", 0, False, None),
        "run 2": ("nightly", "completed", 1, False, None),
        WITHOUT_TIME: ("nightly", "pending", 0, True, "ValueError"),
    }


async def test_options_and_outcomes_are_there(queue):
    """Options, results and the history of failures read as they were written, and a key is still taken."""
    tasks = {task.id: task for task in await queue.get_tasks()}
    (pending,) = await queue.get_tasks(group="Grüße")

    assert (pending.priority, pending.created_at, pending.expires_at) == (7, CRASH, CRASH + HOUR)
    assert await queue.enqueue(Job("again"), deduplication_key="once") == "pending"
    assert tasks["completed"].result == PAID
    assert tasks["retry"].retry_policy == RetryPolicy.fixed(max_attempts=3, delay=HOUR)
    assert tasks["waiting"].depends_on == ("handed off", "completed", "failed")
    assert tasks["waiting"].on_dependency_failure is DependencyFailurePolicy.RUN
    assert tasks["handed off"].hand_off_deadline == MIDNIGHT + 24 * HOUR
    assert tasks["cancelled"].last_failure.cause_task_id == "failed"
    assert tasks["failed"].last_failure.stack_trace.endswith("ConnectionError: refused 2\n")
    assert [(failure.attempt, failure.error, failure.failed_at) for failure in tasks["failed"].failures] == [
        (1, "refused 1", MIDNIGHT),
        (2, "refused 2", CRASH),
    ]


async def test_newer_fields_follow_from_what_is_stored(queue):
    """Each hold has its reason, and no start is invented."""
    tasks = await queue.get_tasks()

    reasons = {task.id: task.hold_reason for task in tasks if task.hold_reason}
    assert reasons == {"held": "requested", "parked": "parked", WITHOUT_TIME: "unplanned"}
    assert {task.started_at for task in tasks} == {None}


async def test_tasks_run_at_their_time(queue, clock, calls):
    """The pending and the interrupted task run, later the retry and the schedule, and nothing else."""
    await queue.start()
    await advance(queue, clock, 58 * MINUTE)
    assert calls == [("pending", 1), ("running", 2)]

    await advance(queue, clock, MINUTE)
    assert calls[2:] == [("hourly", 1), ("retry", 2)]

    await advance(queue, clock, HOUR)
    assert calls[4:] == [("hourly", 1)]


async def test_marked_effects_are_not_done_again(started, calls):
    """Neither by the task that was interrupted after its effect, nor by a new one with an old key."""
    for task_id in ("marked", await started.enqueue(Job("again"), idempotency_key="order-1")):
        task = await started.wait(task_id)
        assert (task.status, task.skipped, task.result) == (TaskStatus.COMPLETED, True, PAID)
    assert calls == []


async def test_a_held_task_is_released(started, calls):
    """It waits for `release`, and runs then."""
    assert await started.release("held") == 1
    await run_until_idle(started)

    assert calls == [("held", 1)]


async def test_a_parked_task_gets_its_failure_back(queue):
    """A program that knows the type lets it go with the failure that it had before, once in its history."""
    gate = ManualGate(is_open=False)
    queue.add_gate("reports", gate)
    queue.register(Report, lambda task, context: context.attempt, requires=["reports"])
    await queue.start()
    await run_until_idle(queue)
    task = await queue.get_task("parked")
    assert (task.held, task.last_failure.error) == (False, "refused 1")
    assert [failure.error for failure in task.failures] == ["refused 1"]

    gate.open()
    assert (await queue.wait("parked")).result == 2


async def test_a_hand_off_completes(started):
    """Its reference still counts, and the dependent gets the old result and the new one."""
    assert await started.complete_hand_off("handed off", reference="parcel-7", result="delivered")
    await run_until_idle(started)

    assert (await started.get_task("waiting")).result == {"handed off": "delivered", "completed": PAID}


async def test_a_failed_task_is_retried_with_its_dependent(started, calls):
    """What was cancelled because of it comes back with it."""
    await started.retry("failed", dependents=True)
    await run_until_idle(started)

    assert calls == [("failed", 1), ("cancelled", 1)]


async def test_a_schedule_without_a_time_is_planned(started, clock, calls):
    """`release` does not start it; `schedule` gives it its time."""
    await started.unschedule("hourly")
    assert await started.release(WITHOUT_TIME) == 0

    await started.schedule("nightly", Job("nightly"), cron="1 1 * * *", timezone="Europe/Berlin")
    await advance(started, clock, MIDNIGHT + 24 * HOUR - clock.now())
    assert ("nightly", 1) not in calls

    calls.clear()
    await advance(started, clock, MINUTE)
    assert calls == [("nightly", 1)]
