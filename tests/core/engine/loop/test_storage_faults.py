"""Faults of the storage: nothing acknowledged is lost, nothing runs twice, the queue goes on (S10)."""

import asyncio
import logging
from datetime import timedelta

import pytest

from durable_queue import (
    EventsMissed,
    QueueStorageFailure,
    RunState,
    StorageError,
    TaskCompleted,
    TaskGraph,
    TaskStatus,
)
from durable_queue.testing import OPERATIONS, WRITES, collect_events, run_until_idle
from tests.core.engine.common import HOUR, SECOND, in_process, settle, started, status_of
from tests.core.engine.fault_support import time_goes_on
from tests.core.engine.handlers import Counting
from tests.helpers.support import Work

"""Where a test has many variants, the storages that take no time."""


async def test_calls_wait_behind_a_write_that_hangs(make_queue, flaky, handler):
    """S10.3: nothing overtakes an uncertain write of the worker; what queued up behind it then succeeds in order."""
    queue = make_queue(storage=flaky, work=handler)
    first = await queue.enqueue(Work(1))
    other = await queue.enqueue(Work(2), delay=HOUR)
    await queue.start()
    await handler.began.wait()
    gate = flaky.gate("apply")
    with collect_events(queue) as events:
        handler.released.set()
        await gate.reached()
        calls = [
            asyncio.create_task(queue.cancel(other)),
            asyncio.create_task(queue.enqueue(Work(3), delay=HOUR)),
            asyncio.create_task(queue.enqueue(Work(4), depends_on=[first], delay=HOUR)),
            asyncio.create_task(queue.get_tasks()),
        ]
        await settle()
        assert events == []
        assert not any(call.done() for call in calls)
        gate.release()
        _, third, fourth, listed = await asyncio.gather(*calls)
        assert [type(event).__name__ for event in events][:4] == [
            "TaskCompleted",
            "TaskCancelled",
            "TaskEnqueued",
            "TaskEnqueued",
        ]
    assert {task.id for task in listed} >= {first, other}
    assert await status_of(queue, other) is TaskStatus.CANCELLED
    assert await status_of(queue, third) is TaskStatus.PENDING
    assert await status_of(queue, fourth) is TaskStatus.PENDING


@pytest.mark.parametrize("is_stored", [False, True])
async def test_calls_raise_while_it_is_unknown_what_a_failed_write_has_stored(
    make_queue, clock, flaky, handler, monkeypatch, is_stored
):
    """S10.3: those that waited already and later ones; they store nothing, and the outcome is kept."""
    monkeypatch.setattr("durable_queue._core.engine.client.blockage.PATIENCE", 0.01)
    queue = make_queue(storage=flaky)
    first = await started(queue, handler)
    gate = flaky.gate("apply")
    flaky.fail_until_cleared(WRITES, after_commit=is_stored)
    handler.released.set()
    await gate.reached()
    early = [asyncio.create_task(call) for call in (queue.enqueue(Work(2)), queue.get_tasks())]
    await settle()
    flaky.fail_until_cleared(["get", "get_many"], error=StorageError("no reads either"))
    gate.release()
    for call in (*early, queue.enqueue(Work(3)), queue.cancel(first), queue.get_tasks()):
        with pytest.raises(StorageError, match="no reads either"):
            await call
    flaky.clear()
    clock.advance(SECOND)
    # The stored outcome can be read before the writer knows of it, and calls still raise until then.
    await queue.drain()
    assert (await queue.wait(first)).status is TaskStatus.COMPLETED
    assert [(task.id, task.attempts) for task in await queue.get_tasks()] == [(first, 1)]


async def test_calls_wait_once_for_a_lock(make_queue, clock, flaky, handler):
    """S10.6: when the worker's write times out on another program's lock, all calls behind it raise too."""
    queue = make_queue(storage=flaky)
    first = await started(queue, handler)
    gate = flaky.gate("apply")
    flaky.fail_until_cleared(WRITES, error=StorageError("locked", kind="locked"))
    handler.released.set()
    await gate.reached()
    calls = [asyncio.create_task(queue.enqueue(Work(n), delay=HOUR)) for n in range(3)]
    await settle()
    with queue.subscribe(QueueStorageFailure) as failures:
        gate.release()
        await anext(failures)
    await settle()
    errors = [str(call.exception()) for call in calls if call.done()]
    flaky.clear()
    async with time_goes_on(queue, clock):
        clock.advance(SECOND)
        assert (await queue.wait(first)).status is TaskStatus.COMPLETED
    assert errors == ["locked"] * 3


async def test_the_outcome_is_kept_and_the_handler_not_run_again(make_queue, clock, flaky, handler):
    """S10.1: an outcome that fails alone is retried once per delay, not earlier, without another attempt."""
    queue = make_queue(storage=flaky, storage_retry_delay=5 * SECOND)
    task_id = await started(queue, handler)
    flaky.fail("apply", times=2)
    calls = flaky.calls["apply"]
    with queue.subscribe(QueueStorageFailure, TaskCompleted) as events:
        handler.released.set()
        await anext(events)
        clock.advance(5 * SECOND - timedelta(microseconds=1))
        await settle()
        assert flaky.calls["apply"] == calls + 1
        clock.advance(timedelta(microseconds=1))
        await anext(events)
        assert flaky.calls["apply"] == calls + 2
        clock.advance(5 * SECOND)
        assert isinstance(await anext(events), TaskCompleted)
    task = await queue.get_task(task_id)
    assert (task.status, task.attempts, task.result, handler.starts) == (TaskStatus.COMPLETED, 1, "done", 1)


async def test_each_failure_is_reported_as_a_value(make_queue, clock, flaky):
    """S10.2: a failure says what was done, what was raised, where, when, and how many in a row it is."""
    queue = make_queue(storage=flaky, work=Counting())
    await queue.start()
    error = OSError("disk")
    flaky.fail("apply", nth=2, times=3, error=error)
    with queue.subscribe(QueueStorageFailure) as events:
        task_id = await queue.enqueue(Work(1))
        for count in (1, 2, 3):
            failure = await anext(events)
            assert isinstance(failure, QueueStorageFailure)
            assert (failure.operation, failure.error, failure.at) == ("apply", error, clock.now())
            assert failure.consecutive == count
            assert "OSError: disk" in failure.traceback
            assert "_flaky_storage.py" in failure.traceback
            assert failure.error.__traceback__ is None
            clock.advance(SECOND)
        await queue.wait(task_id)
        flaky.fail("get_ready")
        await queue.enqueue(Work(2))
        again = await anext(events)
        assert isinstance(again, QueueStorageFailure)
        assert (again.operation, again.consecutive) == ("get_ready", 1)


@pytest.mark.parametrize("operations", [WRITES, OPERATIONS - {"close", "release_consumer"}])
async def test_an_outage_of_ten_seconds(make_queue, clock, caplog, operations, flaky, handler):
    """S10.2: 20 tasks pending and 2 running: few log lines, each call answered, 22 completed with one start each."""
    caplog.set_level(logging.DEBUG, "durable_queue")
    queue = make_queue(storage=flaky, max_concurrent_tasks=2, work=handler)
    ids = await queue.enqueue_all([Work(n) for n in range(22)])
    with queue.subscribe(QueueStorageFailure, buffer=1000) as failures:
        await queue.start()
        await handler.began.wait()
        await queue.get_tasks()
        assert handler.starts == 2
        flaky.fail_until_cleared(operations)
        handler.released.set()
        await anext(failures)
        calls = [asyncio.create_task(queue.enqueue(Work(100 + n))) for n in range(5)]
        for _ in range(10):
            clock.advance(SECOND)
            await anext(failures)
            await settle()
        assert len(caplog.records) < 20
        assert sum(flaky.calls.values()) < 200
        flaky.clear()
        async with time_goes_on(queue, clock):
            clock.advance(SECOND)
            for task_id in ids:
                assert (await queue.wait(task_id)).status is TaskStatus.COMPLETED
            answers = await asyncio.gather(*calls, return_exceptions=True)
            await run_until_idle(queue)
    stored = [task for task in await queue.get_tasks() if task.id not in ids]
    # Each of the five has raised and left no row, or has succeeded after the outage.
    accepted = {answer for answer in answers if isinstance(answer, str)}
    assert {task.id for task in stored} == accepted
    assert all(isinstance(answer, (str, StorageError)) for answer in answers)
    assert handler.starts == 22 + len(accepted)
    assert queue.run_state is RunState.RUNNING


@pytest.mark.parametrize(
    "verb", ["enqueue", "enqueue_all", "enqueue_graph", "cancel", "retry", "delete", "purge"]
)
async def test_a_public_call_that_reaches_the_failing_storage_raises(make_queue, verb, flaky):
    """S10.3: the error of the storage goes to the caller, nothing has changed, and no event is published."""
    queue = make_queue(storage=flaky, work=Counting({1: 1}))
    await queue.start()
    failed = await queue.enqueue(Work(1))
    await queue.wait(failed)
    await run_until_idle(queue)
    waiting = await queue.enqueue(Work(2), delay=HOUR)
    await run_until_idle(queue)
    graph = TaskGraph()
    graph.add(Work(4), depends_on=[graph.add(Work(3), delay=HOUR)])
    verbs = {
        "enqueue": lambda: queue.enqueue(Work(5)),
        "enqueue_all": lambda: queue.enqueue_all([Work(5), Work(6)]),
        "enqueue_graph": lambda: queue.enqueue_graph(graph),
        "cancel": lambda: queue.cancel(waiting),
        "retry": lambda: queue.retry(failed),
        "delete": lambda: queue.delete(failed),
        "purge": lambda: queue.purge(statuses={TaskStatus.FAILED}),
    }
    before = await queue.get_tasks()
    flaky.fail("apply")
    with collect_events(queue) as events:
        with pytest.raises(StorageError, match="told to fail"):
            await verbs[verb]()
        await run_until_idle(queue)
        assert events == []
    assert await queue.get_tasks() == before
    await verbs[verb]()
    assert await queue.get_tasks() != before


@pytest.mark.parametrize("verb", ["enqueue", "cancel", "cancel_running"])
async def test_a_call_whose_answer_was_lost_raises_and_has_its_effect(make_queue, verb, flaky, handler):
    """S10.4: the lone call raises, but the queue finds the write stored, publishes it and acts on it."""
    queue = make_queue(storage=flaky, work=handler)
    await queue.start()
    running = await queue.enqueue(Work(1))
    await handler.began.wait()
    later = await queue.enqueue(Work(2), delay=HOUR)
    waiting = asyncio.create_task(queue.wait(later))
    await queue.get_tasks()
    flaky.fail("apply", after_commit=True)
    verbs = {
        "enqueue": lambda: queue.enqueue(Work(3)),
        "cancel": lambda: queue.cancel(later),
        "cancel_running": lambda: queue.cancel(running),
    }
    with collect_events(queue) as events, pytest.raises(StorageError):
        await verbs[verb]()
    await settle()
    await queue.get_tasks()
    if verb == "cancel":
        assert (await waiting).status is TaskStatus.CANCELLED
        assert [type(event).__name__ for event in events] == ["TaskCancelled"]
    elif verb == "cancel_running":
        assert handler.contexts[0].cancellation_requested
    else:
        assert [type(event).__name__ for event in events] == ["TaskEnqueued"]
        handler.released.set()
        await run_until_idle(queue)
        assert handler.starts == 2
    waiting.cancel()
    handler.released.set()
    await asyncio.gather(waiting, return_exceptions=True)


@pytest.mark.parametrize("operation", ["acquire_consumer", "release_consumer"])
async def test_an_idle_queue_survives_a_failing_claim_of_the_storage(make_queue, operation, flaky):
    """S10.3: an error around the consumer claim goes to one caller at most, and later calls are answered."""
    queue = make_queue(storage=flaky, work=Counting())
    task_id = await queue.enqueue(Work(1))
    flaky.fail(operation, after_commit=operation == "release_consumer")
    if operation == "acquire_consumer":
        with pytest.raises(StorageError):
            await queue.cancel(task_id)
    answers = await asyncio.gather(queue.cancel(task_id), queue.enqueue(Work(2)))
    assert await status_of(queue, task_id) is TaskStatus.CANCELLED
    await queue.start()
    assert (await queue.wait(answers[1])).status is TaskStatus.COMPLETED


@pytest.mark.parametrize("is_started", [False, True])
async def test_a_lock_that_cannot_be_released_is_reported(make_queue, flaky, caplog, is_started):
    """S7.13: nobody tries again, so the log has to say what ends the lock."""
    queue = make_queue(storage=flaky, work=Counting())
    task_id = await queue.enqueue(Work(1), delay=SECOND)
    flaky.fail("release_consumer")
    with queue.subscribe(QueueStorageFailure) as failures:
        if is_started:
            await queue.start()
            await queue.stop()
        else:
            await queue.cancel(task_id)
        assert caplog.messages == [
            "the consumer lock could not be released (StorageError); no queue can start until the storage is closed"
        ]
        assert (await anext(failures)).operation == "release_consumer"


@in_process
@pytest.mark.slow
@pytest.mark.long_after_first
async def test_an_outage_of_an_hour_neither_floods_the_log_nor_the_storage(
    make_queue, clock, caplog, flaky, handler
):
    """S10.2: thousands of failures in a row leave a dozen lines, and about one attempt a second."""
    caplog.set_level(logging.DEBUG, "durable_queue")
    queue = make_queue(storage=flaky, max_concurrent_tasks=4, work=handler)
    ids = await queue.enqueue_all([Work(n) for n in range(8)])
    await queue.start()
    await handler.began.wait()
    await queue.get_tasks()
    flaky.fail_until_cleared(WRITES)
    calls = sum(flaky.calls.values())
    with queue.subscribe(QueueStorageFailure, EventsMissed, buffer=10_000) as failures:
        handler.released.set()
        for _ in range(3600):
            await anext(failures)
            clock.advance(SECOND)
    assert len(caplog.records) < 20
    assert sum(flaky.calls.values()) - calls < 12 * 3600
    flaky.clear()
    async with time_goes_on(queue, clock):
        clock.advance(SECOND)
        for task_id in ids:
            assert (await queue.wait(task_id)).status is TaskStatus.COMPLETED
    assert handler.starts == 8


@in_process
async def test_a_fault_that_comes_and_goes_does_not_flood_the_log(make_queue, clock, caplog, flaky):
    """S10.2: a hundred failures, each over at the next attempt, leave as few lines as a hundred in a row."""
    caplog.set_level(logging.DEBUG, "durable_queue")
    queue = make_queue(storage=flaky, work=Counting())
    await queue.start()
    async with time_goes_on(queue, clock) as failures:
        for n in range(100):
            later = await queue.enqueue(Work(n), delay=SECOND)
            flaky.fail("apply")
            clock.advance(SECOND)
            await queue.wait(later)
            await run_until_idle(queue)
    assert [failure.consecutive for failure in failures] == [1] * 100
    assert len(caplog.records) < 20
