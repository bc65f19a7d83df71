"""The helpers with a `BlockingQueue`, from a test without an event loop."""

import asyncio
import threading
from concurrent.futures import Future

import pytest

from durable_queue import (
    BlockingQueue,
    MemoryQueueStorage,
    QueueClosedError,
    TaskCompleted,
    TaskContext,
    TaskStatus,
    task,
)
from durable_queue.testing import FAKE_START, advance, collect_events, crash, run_until_idle
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.waiting import until
from tests.testing.conftest import HOUR


def test_time_passes_without_await(inner, clock):
    """S24.1: tasks run at their times, and their events can be read after the queue has closed."""
    now = task(lambda: TaskContext.current().now().isoformat(), type="now")
    with (
        BlockingQueue(inner, tasks=[now], clock=clock) as queue,
        collect_events(queue, TaskCompleted) as events,
    ):
        task_id = queue.enqueue(now.bind(), delay=HOUR)
        assert run_until_idle(queue).scheduled == 1
        assert events == []
        advance(queue, clock, 7200)
        assert queue.get_task(task_id).result == (FAKE_START + HOUR).isoformat()

    assert [event.task_id for event in events] == [task_id]


@pytest.mark.parametrize("kind", ["memory", "file", "same object"])
def test_a_thread_that_outlives_a_crash_changes_nothing(kind, tmp_path, clock):
    """S24.1: it is asked to stop and begins no step; the block is left, and the next queue recovers the task."""
    kept = MemoryQueueStorage() if kind == "memory" else SqliteQueueStorage(tmp_path / "queue.db")
    begun, go_on, seen, steps = threading.Event(), threading.Event(), Future(), []

    @task
    def work() -> str:
        if begun.is_set():
            return "second"
        context = TaskContext.current()
        begun.set()
        go_on.wait()
        try:
            context.call(context.step("late", steps.append, 1))
        finally:
            seen.set_result(context.cancellation_requested)
        return "first"

    with BlockingQueue(kept, tasks=[work], clock=clock) as queue:
        task_id = queue.enqueue(work.bind())
        begun.wait()
        crash(queue)
        with pytest.raises(QueueClosedError):
            queue.enqueue(work.bind())

    storage = SqliteQueueStorage(tmp_path / "queue.db") if kind == "file" else kept
    with BlockingQueue(storage, tasks=[work], clock=clock) as queue:
        assert queue.result(task_id) == "second"
        go_on.set()
        assert (seen.result(), steps) == (True, [])
        assert queue.get_task(task_id).interruptions == 1


def test_a_handler_can_pick_the_moment(inner, clock):
    """S24.1: a plain handler crashes its own queue, and its return is not stored."""
    returned = threading.Event()

    @task
    def work() -> None:
        crash(queue)
        returned.set()

    queue = BlockingQueue(inner, tasks=[work], clock=clock)
    task_id = queue.enqueue(work.bind())
    queue.start()
    until(returned.is_set)
    crash(queue)

    assert asyncio.run(inner.get(task_id)).status is TaskStatus.RUNNING
