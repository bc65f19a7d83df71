"""A storage that is closed before its queue has ended, and opened again: the consumer claim is gone (S7.9, S7.12)."""

import asyncio
import logging
import threading
from contextlib import suppress
from types import SimpleNamespace

import pytest

from durable_queue import (
    DurableQueue,
    HandOffError,
    QueueClosedError,
    QueueInUseError,
    QueueStateError,
    QueueStorageFailure,
    RunState,
    TaskStatus,
)
from durable_queue.testing import advance, collect_events
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.common import SECOND, begin_stop, early_report, settle, started, tries
from tests.core.engine.handlers import Handler, HandsOffAndWaits, succeed
from tests.helpers.support import Work

pytestmark = pytest.mark.medium

CLOSED = (
    "the queue has lost its lock on the storage, which was closed, out of reach or is consumed by another queue; "
    "start the queue again to go on"
)
TWICE = tries(2)


@pytest.fixture
def file(tmp_path):
    return tmp_path / "queue.db"


async def stop_without_its_handler(queue, clock, handler):
    """Start a queue and stop it while a handler ignores its cancellation; return the id of the task."""
    task_id = await started(queue, handler, retry_policy=TWICE)
    stopping = await begin_stop(queue, SECOND)
    clock.advance(SECOND)
    await handler.cancelled.wait()
    clock.advance(SECOND)
    assert await stopping == [task_id]
    return task_id


async def start_when_possible(queue):
    """Start a queue as soon as the handlers of its last run have ended."""
    while queue.run_state is RunState.IDLE:
        with suppress(QueueStateError):
            await queue.start()
        await asyncio.sleep(0)


async def assert_claimed(file, clock):
    """Say that the file has a consumer: another one is refused."""
    async with SqliteQueueStorage(file) as elsewhere:
        other = DurableQueue(elsewhere, clock=clock)
        with pytest.raises(QueueInUseError):
            await other.start()


async def test_a_value_that_comes_settle_was_closed(clock, file, caplog):
    """S7.12: the late value is dropped without a word, and the task is recovered as interrupted."""
    handler = Handler(swallows=9)
    async with SqliteQueueStorage(file) as storage:
        queue = DurableQueue(storage, clock=clock)
        task_id = await stop_without_its_handler(queue, clock, handler)
        await queue.close()
    with caplog.at_level(logging.INFO):
        handler.released.set()
        await settle()
        assert caplog.records == []
    async with SqliteQueueStorage(file) as storage:
        again = DurableQueue(storage, clock=clock)
        again.register(Work, succeed)
        async with again:
            task = await again.wait(task_id)
            assert (task.status, task.attempts, task.interruptions) == (TaskStatus.COMPLETED, 2, 0)
            assert (task.result, task.last_failure.error_type) == (None, "TaskInterruptedError")


@pytest.mark.parametrize("same_queue", [False, True])
async def test_a_handler_that_ends_late_leaves_the_new_claim_alone(clock, file, same_queue):
    """S7.12: the claim outlives the storage until the old handler ends; whoever takes it then keeps it."""
    handler, storage = Handler(swallows=9), SqliteQueueStorage(file)
    async with storage:
        first = DurableQueue(storage, clock=clock)
        await stop_without_its_handler(first, clock, handler)
    async with storage:
        second = DurableQueue(storage, clock=clock)
        second.register(Work, succeed)
        handler.released.set()
        await (start_when_possible(first) if same_queue else second.start())
        for _ in range(5):
            await second.counts()
            await settle()

        await assert_claimed(file, clock)
        await first.close()
        await second.close()


async def test_a_queue_that_was_not_stopped_does_not_consume_beside_the_next(clock, script, file):
    """S7.9: a forgotten queue finds its storage open again, with another consumer, and starts nothing any more."""
    storage = SqliteQueueStorage(file)
    async with storage:
        forgotten = DurableQueue(storage, clock=clock)
        forgotten.register(Work, script)
        await forgotten.start()
        await forgotten.enqueue_all([Work(n) for n in range(50)], delay=SECOND)
        await forgotten.drain()
    async with storage:
        queue = DurableQueue(storage, clock=clock)
        queue.register(Work, script)
        async with queue:
            await advance(queue, clock, SECOND)
            assert (await queue.counts())[TaskStatus.COMPLETED] == 50
    assert sorted(script.started) == list(range(50))
    assert forgotten.run_state is RunState.IDLE


@pytest.mark.parametrize("opened_again", [True, False])
async def test_a_queue_whose_storage_is_closed_becomes_idle(clock, file, opened_again, caplog):
    """S7.9: it says so once, ends its handlers as a crash would, and can be started again."""
    storage, handler = SqliteQueueStorage(file), Handler()
    queue = DurableQueue(storage, clock=clock, retention=SECOND)
    with collect_events(queue, QueueStorageFailure) as failures:
        async with storage:
            task_id = await started(queue, handler, retry_policy=TWICE)
            await settle()
        assert queue.run_state is RunState.IDLE
        if opened_again:
            await storage.__aenter__()
        for _ in range(5):
            clock.advance(SECOND)
            await settle()
        assert [(str(event.error), event.is_final) for event in failures] == [(CLOSED, True)]
    assert [record.getMessage() for record in caplog.records] == [CLOSED]
    assert handler.cancelled.is_set()
    assert await queue.stop() == []
    handler.released.set()
    async with storage:
        await queue.start()
        task = await queue.wait(task_id)
        assert (task.status, task.attempts, task.interruptions) == (TaskStatus.COMPLETED, 2, 1)
        await assert_claimed(file, clock)
        await queue.close()


@pytest.mark.slow
async def test_a_task_does_not_start_again_beside_its_cancelled_handler(clock, file):
    """S19.2, S3.2: the handler is still cleaning up when its queue is started again."""
    storage, may_end, log = SqliteQueueStorage(file), asyncio.Event(), []

    async def handler(task, context):
        log.append("begins")
        try:
            await may_end.wait()
        finally:
            await may_end.wait()
            log.append("ends")

    queue = DurableQueue(storage, clock=clock)
    queue.register(Work, handler, rerun_interrupted=True)
    async with storage:
        task_id = await queue.enqueue(Work())
        await queue.start()
        await settle()
    async with storage:
        with pytest.raises(QueueStateError, match=f"still running: tasks '{task_id}'"):
            await queue.start()
        assert queue.run_state is RunState.IDLE
        asyncio.get_running_loop().call_soon(may_end.set)
        await queue.start()
        await queue.wait(task_id)
        await queue.close()
    assert log == ["begins", "ends", "begins", "ends"]


@pytest.fixture
async def cleaning_up(clock, file):
    """A queue whose storage was closed, while its cancelled handler cleans up until `may_end` is set."""
    storage, may_end, has_ended = SqliteQueueStorage(file), asyncio.Event(), asyncio.Event()

    async def handler(task, context):
        try:
            await may_end.wait()
        finally:
            await may_end.wait()
            await settle()
            has_ended.set()

    queue = DurableQueue(storage, clock=clock)
    queue.register(Work, handler)
    async with storage:
        task_id = await queue.enqueue(Work())
        await queue.start()
        await settle()
    yield SimpleNamespace(queue=queue, storage=storage, id=task_id, may_end=may_end, has_ended=has_ended)
    may_end.set()
    await has_ended.wait()


async def test_close_waits_for_a_cancelled_handler(cleaning_up, caplog):
    """S19.2: a new queue object knows nothing of the handler, and would start its task beside it."""
    cleaning_up.may_end.set()
    await cleaning_up.queue.close()
    assert cleaning_up.has_ended.is_set()
    assert "still running" not in caplog.text


@pytest.mark.slow
async def test_a_stop_warns_once_of_a_cancelled_handler_that_goes_on(cleaning_up, caplog):
    """S19.2."""
    await asyncio.gather(cleaning_up.queue.stop(), cleaning_up.queue.stop())
    await cleaning_up.queue.close()
    assert caplog.text.count(f"still running: tasks '{cleaning_up.id}'; another queue may start") == 1


async def test_a_queue_that_starts_while_a_stop_waits_keeps_its_event_loop(cleaning_up):
    queue = cleaning_up.queue
    async with cleaning_up.storage:
        calls = asyncio.gather(queue.stop(), queue.start())
        await settle()
        cleaning_up.may_end.set()
        await calls
        with pytest.raises(QueueStateError, match="belongs to another event loop"):
            await asyncio.to_thread(asyncio.run, queue.pause())
        await queue.close()


async def test_a_stop_whose_storage_is_closed_ends_and_names_what_is_left(clock, handler, file):
    """S7.5: without a grace it would wait for ever for a write that can no longer come."""
    async with SqliteQueueStorage(file) as storage:
        queue = DurableQueue(storage, clock=clock)
        task_id = await started(queue, handler)
        stopping = await begin_stop(queue)
    assert await stopping == [task_id]
    assert queue.run_state is RunState.IDLE


async def test_a_queue_notices_a_close_whose_caller_was_cancelled(clock, file):
    """S7.9: the storage is closed although the caller was cancelled, and the queue becomes idle all the same."""
    storage = await SqliteQueueStorage.open(file)
    queue = DurableQueue(storage, clock=clock)
    await started(queue, Handler())
    with queue.subscribe(QueueStorageFailure) as failures:
        closing = asyncio.create_task(storage.close())
        await asyncio.sleep(0)
        closing.cancel()
        assert str(getattr(await anext(failures), "error", None)) == CLOSED
    assert queue.run_state is RunState.IDLE
    assert await queue.stop() == []


async def test_an_early_report_is_answered_when_the_storage_is_closed(clock, file):
    """S9.5: whoever reports about a hand-off that will not be stored is told so."""
    async with SqliteQueueStorage(file) as storage:
        queue = DurableQueue(storage, clock=clock)
        report = await early_report(queue, await started(queue, HandsOffAndWaits()))
    with pytest.raises(HandOffError):
        await report


async def test_a_thread_that_outlives_its_storage_has_its_task_to_itself(clock, file):
    """S5.6: the queue starts again only when the thread has returned, so that the task never runs twice at once."""
    began, may_return = threading.Event(), threading.Event()

    def wait(task, context):
        began.set()
        may_return.wait()

    storage = SqliteQueueStorage(file)
    queue = DurableQueue(storage, clock=clock)
    queue.register(Work, wait, retry_policy=TWICE)
    async with storage:
        task_id = await queue.enqueue(Work(1))
        await queue.start()
        await asyncio.to_thread(began.wait)
    async with storage:
        with pytest.raises(QueueStateError, match="still running"):
            await queue.start()
        may_return.set()
        await start_when_possible(queue)
        assert (await queue.wait(task_id)).attempts == 2
        await queue.close()


async def test_calls_under_way_while_a_queue_closes(file, monkeypatch):
    """S7.6: the last callers are told that the queue is closed, and not that the storage has failed."""
    async with SqliteQueueStorage(file) as storage:
        queue = DurableQueue(storage)
        queue.register(Work)
        task_id = await queue.enqueue(Work())
        # The close does not wait for them. They are more than two steps take, of which one is under way.
        monkeypatch.setattr("durable_queue._core.storage.mailbox.QUERY_TIMEOUT", 0)
        calls = [asyncio.create_task(queue.enqueue(Work(n))) for n in range(513)]
        await asyncio.sleep(0)
        await queue.close()
    for late in (
        calls[-1],
        queue.get_task(task_id),
        queue.get_tasks(),
        queue.counts(),
        queue.explain(task_id),
    ):
        with pytest.raises(QueueClosedError):
            await late
    await asyncio.wait(calls)
    assert {type(call.exception()) for call in calls} <= {type(None), QueueClosedError}
