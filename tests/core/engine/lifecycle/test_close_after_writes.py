"""A close waits for the calls that have begun to write, and logs those that it gives up (S7.6)."""

import asyncio
import inspect
import time

import pytest

from durable_queue import BlockingQueue, DurableQueue, MemoryQueueStorage, QueueClosedError
from durable_queue._api.durable import _WRITING_METHODS
from durable_queue._core.engine.queue_base import engine_of
from durable_queue.testing import WRITES
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.common import HOUR, memory_only, settle
from tests.core.engine.handlers import succeed
from tests.helpers.support import Work, YieldingStorage
from tests.helpers.waiting import DEADLINE

KEYS = {
    "no key": lambda name: {},
    "key": lambda name: {"key": name},
    "deduplication_key": lambda name: {"deduplication_key": name},
    "replace": lambda name: {"deduplication_key": name, "replace": True},
    "in_order": lambda name: {"key": name, "group": "outbox", "in_order": "skip_failed"},
}
GIVEN_UP = "the queue is closed before a call of {} has ended, so that call may not be stored"


def given_up(caplog):
    return [message.partition(";")[0] for message in caplog.messages]


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.postgres)])
def open_store(request, tmp_path):
    if request.param == "postgres":
        return request.getfixturevalue("open_postgres")
    return lambda: SqliteQueueStorage(tmp_path / "outbox.db")


@pytest.fixture(autouse=True)
def long_query_timeout(monkeypatch):
    """Let a close wait for as long as a loaded machine needs. The tests of its limit shorten this again."""
    monkeypatch.setattr("durable_queue._core.storage.mailbox.QUERY_TIMEOUT", DEADLINE)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KEYS)
def test_a_window_that_saves_and_quits_loses_no_task(open_store, kind, caplog):
    """S7.6."""
    with BlockingQueue(open_store()) as queue:
        queue.register(Work, succeed)
        saving = [
            queue.begin(queue.asynchronous.enqueue(Work(n), delay=HOUR, **KEYS[kind](str(n))))
            for n in range(1000)
        ]

    with BlockingQueue(open_store(), start=False) as queue:
        assert [task.id for task in queue.get_tasks()] == [one.result() for one in saving]
    assert caplog.messages == []


@pytest.mark.parametrize("is_started", [True, False])
async def test_each_kind_of_write_ends_before_the_close(make_queue, storage, is_started):
    """S7.6."""
    queue = make_queue(storage=YieldingStorage(storage), work=succeed)
    first, second = await queue.enqueue_all([Work(), Work()], delay=HOUR)
    if is_started:
        await queue.start()
    calls = [
        queue.enqueue(Work(), key="note", delay=HOUR),
        queue.enqueue_all([Work(n) for n in range(300)], delay=HOUR),
        queue.cancel(first),
        queue.hold(second),
        queue.schedule("hourly", lambda at: Work(), every=HOUR),
    ]
    begun = [asyncio.create_task(call) for call in calls]

    await queue.close()

    assert [call.done() and call.exception() for call in begun] == [None] * 5
    counts = await storage.count_by_status()
    assert (counts["pending"], counts["cancelled"]) == (303, 1)


@memory_only
async def test_a_call_waits_while_the_stop_releases_the_lock(make_queue, flaky, storage):
    """S7.6: otherwise the call takes its own queue for another consumer."""
    queue = make_queue(storage=flaky, work=succeed)
    await queue.start()
    releasing = flaky.gate("release_consumer")
    closing = asyncio.create_task(queue.close())
    await releasing.reached()
    older = asyncio.create_task(queue.enqueue(Work(1), deduplication_key="note", replace=True))
    await settle()

    releasing.release()
    newer = await queue.enqueue(Work(2), deduplication_key="note", replace=True)

    await closing
    assert await older == newer
    assert [task.payload for task in await storage.get_all()] == [{"n": 2}]


@memory_only
async def test_a_coroutine_may_make_several_calls(make_queue, flaky, storage, monkeypatch):
    """S7.6: its first call lasts into the second half of the wait."""
    monkeypatch.setattr("durable_queue._core.storage.mailbox.QUERY_TIMEOUT", 0.05)
    queue = make_queue(storage=flaky, work=succeed)
    stalled = flaky.gate(WRITES)

    def begin_second_half():
        monkeypatch.setattr("durable_queue._core.storage.mailbox.QUERY_TIMEOUT", DEADLINE)
        stalled.release()

    monkeypatch.setattr(engine_of(queue).dispatcher, "withdraw_requests", begin_second_half)

    async def save():
        for name in "abc":
            await queue.enqueue(Work(), key=name)

    saving = asyncio.create_task(save())
    await queue.close()

    await saving
    assert len(await storage.get_all()) == 3


@pytest.mark.medium
async def test_a_first_call_that_opens_the_storage_is_waited_for(tmp_path):
    """S7.6."""
    queue = DurableQueue(tmp_path / "outbox.db", start=False)
    queue.register(Work)
    saving = asyncio.create_task(queue.enqueue(Work()))

    await queue.close()

    async with SqliteQueueStorage(tmp_path / "outbox.db") as storage:
        assert [task.id for task in await storage.get_all()] == [await saving]


@pytest.mark.medium
async def test_a_caller_that_enqueues_without_end_does_not_keep_the_queue_open(monkeypatch, caplog):
    """S7.6."""
    monkeypatch.setattr("durable_queue._core.storage.mailbox.QUERY_TIMEOUT", 0.05)
    queue, stored = DurableQueue(storage := YieldingStorage(MemoryQueueStorage())), []
    queue.register(Work)

    async def produce():
        # The timeout of pytest does not reliably end a busy event loop.
        end = time.monotonic() + DEADLINE
        while time.monotonic() < end:
            stored.append(await queue.enqueue(Work()))

    producing = asyncio.create_task(produce())
    await queue.close()

    with pytest.raises(QueueClosedError):
        await producing
    assert {task.id for task in await storage.get_all()} == set(stored)
    assert given_up(caplog) == [GIVEN_UP.format("enqueue")]


@memory_only
async def test_each_write_that_is_given_up_is_logged_once(make_queue, flaky, monkeypatch, caplog):
    """S7.6: a wait is no write."""
    monkeypatch.setattr("durable_queue._core.storage.mailbox.QUERY_TIMEOUT", 0.01)
    queue = make_queue(storage=flaky, work=succeed)
    task_id = await queue.enqueue(Work(), delay=HOUR)
    await queue.start()
    await settle()
    stalled = flaky.gate(WRITES)
    calls = queue.enqueue(Work()), queue.enqueue(Work()), queue.cancel(task_id), queue.wait(task_id)
    begun = [asyncio.create_task(call) for call in calls]
    await stalled.reached()

    await queue.close(grace=0)

    stalled.release()
    await asyncio.gather(*begun, return_exceptions=True)
    assert given_up(caplog) == [GIVEN_UP.format(method) for method in ("enqueue", "enqueue", "cancel")]


@pytest.mark.medium
async def test_a_request_that_is_withdrawn_is_logged(programs, monkeypatch, caplog):
    """S7.6: this consumer takes no requests."""
    consumer, window = await programs.open(), await programs.open()
    window.register(Work)
    await consumer.start()
    await settle()
    monkeypatch.setattr(engine_of(consumer).dispatcher, "notice_requests", lambda: None)
    monkeypatch.setattr("durable_queue._core.storage.mailbox.QUERY_TIMEOUT", 0.5)
    saving = asyncio.create_task(window.enqueue(Work(), deduplication_key="note", replace=True))

    await window.close()

    with pytest.raises(QueueClosedError):
        await saving
    assert given_up(caplog) == [GIVEN_UP.format("enqueue")]


def test_each_method_that_is_not_waited_for_writes_nothing():
    """A new method has to be listed either here or among the writing methods."""
    others = (
        "start pause resume stop close drain wait wait_all wait_group result report_progress progress schedules "
        "hand_offs get_task get_tasks find_tasks dependents counts groups dead_letters consumer health explain "
        "explain_group"
    )
    coroutines = {name for name, member in vars(DurableQueue).items() if inspect.iscoroutinefunction(member)}

    assert {name for name in coroutines if not name.startswith("_")} == {*others.split(), *_WRITING_METHODS}
