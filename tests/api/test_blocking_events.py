"""Events for readers that have no event loop."""

import gc
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

from durable_queue import (
    BlockingQueue,
    EventsMissed,
    MemoryQueueStorage,
    QueueClosedError,
    TaskCompleted,
    TaskEnqueued,
    TaskStarted,
)
from durable_queue._api.threads.exiting import close_unclosed
from durable_queue_sqlite import SqliteQueueStorage
from tests.api.conftest import loops
from tests.helpers.support import Work
from tests.helpers.threads import new_threads


def test_events_are_iterated(make_queue, storage):
    """S13.5: a loop over a subscription waits for each event and ends when the queue is closed."""
    queue = make_queue(storage)
    with ThreadPoolExecutor(1) as pool, queue.subscribe(TaskStarted, TaskCompleted) as events:
        reading = pool.submit(list, events)
        with queue:
            task_id = queue.enqueue(Work())
            queue.wait(task_id)
        seen = reading.result()

    assert [(type(event), event.task_id) for event in seen] == [
        (TaskStarted, task_id),
        (TaskCompleted, task_id),
    ]


def test_an_event_is_waited_for_or_not(queue):
    """S13.5: `get` waits at most for its time-out, `take` not at all."""
    with queue.subscribe() as events:
        assert events.take() == []
        with pytest.raises(TimeoutError, match="0:00:00"):
            events.get(timeout=timedelta(0))
        ids = [queue.enqueue(Work(n)) for n in range(3)]

        assert events.get(timeout=timedelta(0)).task_id == ids[0]
        assert [event.task_id for event in events.take()] == ids[1:]
        with pytest.raises(TimeoutError):
            events.get(timeout=timedelta(0))
        queue.enqueue(Work())
    with pytest.raises(QueueClosedError, match="no more events"):
        events.get()


def test_what_was_delivered_is_read_after_the_close(queue):
    """S13.5: the end of the queue takes nothing away; then iteration ends and `get` says why."""
    events = queue.subscribe(buffer=2)
    ids = [queue.enqueue(Work(n)) for n in range(4)]
    queue.close()

    missed = events.get()
    assert isinstance(missed, EventsMissed)
    assert missed.count == 2
    assert [event.task_id for event in events] == ids[2:]
    assert events.take() == []
    with pytest.raises(QueueClosedError):
        events.get()


def test_ctrl_c_loses_no_event(queue, monkeypatch):
    """S13.4: an event that was on its way to an interrupted reader is returned by the next `get`."""
    events = queue.subscribe(TaskEnqueued)
    task_id = queue.enqueue(Work())

    def call_and_interrupt(thread, function, **options):
        monkeypatch.undo()
        thread.call(function, **options)
        raise KeyboardInterrupt

    monkeypatch.setattr("durable_queue._api.blocking.LoopThread.call", call_and_interrupt)
    with pytest.raises(KeyboardInterrupt):
        events.get()

    assert events.get().task_id == task_id


def test_an_idle_queue_without_references_closes_its_storage(file):
    """S13.6: a forgotten queue that was never started, or is stopped, keeps neither thread nor file open."""
    for start in (False, True):
        queue = BlockingQueue(SqliteQueueStorage(file))
        queue.register(Work)
        queue.enqueue(Work())
        if start:
            queue.start(paused=True)
            queue.stop()
        (thread,) = (thread for thread in new_threads() if thread.name == "durable_queue loop")
        del queue
        while thread.is_alive():
            gc.collect()
            thread.join(0.1)

        assert loops() == []


def test_a_closed_queue_is_freed():
    """S13.6: also one that its own handlers refer to."""

    def use():
        queue = BlockingQueue(MemoryQueueStorage())
        queue.register(Work, lambda task, context: queue.enqueue(Work()))
        with queue:
            return weakref.ref(queue)

    used = use()
    gc.collect()

    assert used() is None


def test_a_started_queue_without_references_goes_on(clock):
    """S13.6: as a started thread does."""
    ran = threading.Event()
    may_run = threading.Event()

    def work(task, context):
        may_run.wait()
        ran.set()

    queue = BlockingQueue(MemoryQueueStorage(), clock=clock)
    queue.register(Work, work)
    queue.start()
    queue.enqueue_all([Work(1), Work(2)])
    inner, is_forgotten = queue.asynchronous, threading.Event()
    weakref.finalize(queue, is_forgotten.set)
    del queue
    while not is_forgotten.wait(0.1):
        gc.collect()
    may_run.set()
    assert ran.wait(30)

    # What the end of the program does.
    close_unclosed()
    assert inner.is_closed
    assert loops() == []
