"""What a queue learns of a file that another one consumes, and the consumer of what others store."""

import asyncio
import os
from unittest.mock import AsyncMock

import pytest

from durable_queue import (
    EventsMissed,
    FakeQueueClock,
    ManualGate,
    QueueStateError,
    ReasonKind,
    RunState,
    TaskEnqueued,
    TaskNotFoundError,
    TaskStarted,
)
from durable_queue.capabilities import Request
from durable_queue.mailbox import Stopwatch
from tests.core.engine.common import (
    HOUR,
    SECOND,
    TICK,
    assert_task,
    kinds,
    pass_turns,
    registered,
    run_all,
    settle,
    sqlite_only,
    started,
)
from tests.core.engine.handlers import succeed
from tests.core.engine.two_programs import POLL
from tests.helpers.support import Other, Work
from tests.helpers.waiting import eventually
from tests.sqlite.support import execute, on_connection, other_connection

pytestmark = pytest.mark.medium


async def test_questions_are_answered_from_the_memory_of_the_consumer(programs, handler):
    """S19.7."""
    consumer, other = await programs.open(max_concurrent_tasks=3), await programs.open()
    consumer.add_gate("network", ManualGate(is_open=False))
    consumer.register(Other, succeed, requires=["network"])
    gated, running = await consumer.enqueue(Other()), await started(consumer, handler)
    handler.contexts[0].report_progress(0.5, "half")

    assert [reason.name for reason in (await programs.answer(other.explain(gated))).reasons] == ["network"]
    assert (await programs.answer(other.explain(gated))).short == "Waiting for network"
    health = await programs.answer(other.health())
    assert (health.run_state, health.slots_used, health.slots_allowed, health.ready) == (
        RunState.RUNNING,
        1,
        3,
        1,
    )
    assert (health.consumer.pid, health.to_json()["storageOnly"]) == (os.getpid(), False)
    assert (
        await programs.answer(other.progress())
        == await consumer.progress()
        == {running: other.progress_of(running)}
    )


@pytest.mark.real_query_timeout
async def test_without_an_answer_the_file_alone_speaks(programs):
    """S19.7: and it does not blame the types of the program that asks."""
    consumer, other = registered(await programs.open()), await programs.open()
    other.register(Work)
    task_id = await other.enqueue(Work())
    await consumer.flaky.acquire_consumer()

    explained, health, progress = await asyncio.gather(
        other.explain(task_id), other.health(), other.progress()
    )
    assert [reason.kind for reason in explained.reasons] == [ReasonKind.QUEUE_IDLE]
    assert f"the stored state only: the consumer, process {os.getpid()}" in str(explained)
    assert explained.short == "Waiting to start"
    assert (health.is_storage_only, health.ready, progress, programs.requests()) == (True, 1, {}, [])


@pytest.mark.real_query_timeout
async def test_a_query_waits_one_second_for_the_consumer(programs, clock, monkeypatch):
    """S19.7."""
    # Real time counts for such a wait too.
    monkeypatch.setattr(f"{Stopwatch.__module__}.SystemQueueClock", FakeQueueClock)
    silent, other = await programs.open(), await programs.open()
    await silent.flaky.acquire_consumer()
    mailbox = other.flaky.consumer_mailbox
    monkeypatch.setattr(mailbox, "get", looks := AsyncMock(wraps=mailbox.get))
    asking = await programs.post(other.health())

    async def is_waiting_after(span):
        clock.advance(span)
        before = looks.call_count
        await eventually(lambda: asking.done() or looks.call_count > before + 3)
        return not asking.done()

    assert await is_waiting_after(SECOND - TICK)
    assert not await is_waiting_after(TICK)
    assert (await asking).is_storage_only


async def test_a_wait_lasts_while_any_process_consumes(programs, handler, clock):
    """S19.8."""
    consumer, other = await programs.open(), await programs.open()
    waiting = asyncio.create_task(other.result(await started(consumer, handler)))
    await eventually(lambda: other.flaky.calls["get"] > 1)
    clock.advance(HOUR)
    await eventually(lambda: other.flaky.calls["get"] > 3 or waiting.done())
    handler.released.set()
    assert await waiting == "done"


@pytest.mark.parametrize("error", [QueueStateError, TaskNotFoundError])
async def test_a_wait_that_cannot_end_raises(programs, clock, error):
    """S19.8: after ten seconds without a consumer, or when the task is gone."""
    queue = registered(await programs.open())
    waiting = asyncio.create_task(queue.wait(await queue.enqueue(Work())))
    await eventually(lambda: queue.flaky.calls["get"] > 2 or waiting.done())
    assert not waiting.done()
    clock.advance(10 * SECOND) if error is QueueStateError else execute(programs.path, "DELETE FROM tasks")
    with pytest.raises(error):
        await waiting


async def test_a_wait_follows_its_task_to_the_next_consumer(programs):
    first, second = registered(await programs.open()), registered(await programs.open())
    await first.start(paused=True)
    waiting = asyncio.create_task(first.wait(await first.enqueue(Work())))
    await eventually(lambda: first.flaky.calls["get"])
    await first.stop()
    await second.start()
    assert (await waiting).attempts == 1


async def test_tasks_of_others_are_announced(programs, clock):
    """S19.9: a hundred at a time, once, and only those stored while the queue runs."""
    consumer, other = registered(await programs.open()), registered(await programs.open())
    await other.enqueue(Work(), delay=HOUR)
    with consumer.subscribe(TaskEnqueued) as events, consumer.subscribe(TaskStarted) as starts:
        await run_all(consumer)
        ids = await other.enqueue_all([Other()] * 130, delay=HOUR)
        clock.advance(POLL)
        *named, missed = [await anext(events) for _ in range(101)]
        own = await consumer.enqueue(Work(), delay=HOUR)
        assert [(event.task_id, event.task_type) for event in named] == [(one, "other") for one in ids[:100]]
        assert (type(missed), missed.count) == (EventsMissed, 30)
        assert ([event.task_id for event in events.take()], starts.take()) == ([own], [])


async def test_a_task_that_is_claimed_before_a_poll_is_announced_first(programs):
    consumer, other = registered(await programs.open()), registered(await programs.open())
    await consumer.start(paused=True)
    with consumer.subscribe(TaskEnqueued, TaskStarted) as events:
        await other.enqueue(Work())
        await consumer.resume()
        await consumer.drain()
        assert kinds(events.take()) == [TaskEnqueued, TaskStarted]


async def test_requests_cost_no_statement_where_there_are_none(programs, clock):
    """S19.10: the consumer makes the same statements for a task from elsewhere as one without a mailbox."""
    other, counts = registered(await programs.open()), []
    for has_mailbox in (True, False):
        consumer, statements = registered(await programs.open()), []
        if not has_mailbox:
            consumer.flaky.consumer_mailbox = consumer.flaky.inner.consumer_mailbox = None
        await run_all(consumer)
        await on_connection(
            consumer.flaky.inner, lambda db, log=statements: db.set_trace_callback(log.append)
        )
        for _ in range(3):
            await other.enqueue(Work())
            clock.advance(POLL)
            await consumer.drain()
        counts.append(len(statements))
        assert any("consumer_requests" in statement for statement in statements) is has_mailbox
        await consumer.stop()
    assert counts[0] == counts[1]


async def test_concurrent_requests_share_their_commits(programs):
    storage, statements = (await programs.open()).flaky.inner, []
    mailbox = storage.consumer_mailbox
    await on_connection(storage, lambda database: database.set_trace_callback(statements.append))
    with other_connection(programs.path) as database:
        database.execute("BEGIN IMMEDIATE")
        posting = asyncio.gather(*(mailbox.post(Request(str(number), "hold", "{}")) for number in range(50)))
        await pass_turns(20)
        database.rollback()
    await posting
    assert (len(programs.requests()), statements.count("COMMIT") <= 2) == (50, True)
    assert await asyncio.gather(*map(mailbox.delete, ["1", "1", "unknown", "2"])) == [
        True,
        False,
        False,
        True,
    ]


@sqlite_only
async def test_a_request_reaches_a_consumer_on_the_same_storage_object(make_queue, handler):
    """S19.3: without a poll, which would not see it."""
    consumer, other = make_queue(), make_queue()
    task_id = await started(consumer, handler)
    await settle()

    assert await other.cancel(task_id, force=True)
    assert_task(await consumer.wait(task_id), "cancelled")
