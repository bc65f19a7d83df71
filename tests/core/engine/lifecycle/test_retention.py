"""Completed tasks are purged on their own once they are old enough (S6.5)."""

import asyncio

import pytest

from durable_queue import QueueStorageFailure, RunState, StorageError, TaskStatus
from durable_queue._core.engine.queue_base import engine_of
from durable_queue.testing import WRITES, advance, collect_events
from tests.core.engine.common import (
    DAY,
    HOUR,
    SECOND,
    TICK,
    everything,
    memory_only,
    run_all,
    settle,
    sqlite_only,
    submit,
)
from tests.core.engine.handlers import fail, succeed
from tests.helpers.support import Other, Work
from tests.helpers.waiting import eventually
from tests.sqlite.support import execute


async def test_completed_tasks_go_when_they_are_old(make_queue, clock):
    """S6.5: with retention a completed task is purged once it is older; others stay."""
    queue = make_queue(retention=DAY, work=succeed, other=fail)
    await queue.start()
    old, failed = await queue.enqueue(Work()), await queue.enqueue(Other())
    await advance(queue, clock, DAY / 2)
    young = await queue.enqueue(Work())
    await queue.drain()
    assert await queue.get_task(old) is not None
    clock.advance(DAY / 2 + 3 * HOUR)
    await purged(queue, old)
    assert await queue.get_task(young) is not None
    assert await queue.get_task(failed) is not None


async def test_a_queue_that_is_never_idle_purges_too(make_queue, clock):
    """S6.5."""
    queue = make_queue(retention=DAY, work=succeed, other=lambda task, context: asyncio.Event().wait())
    await queue.enqueue(Work())
    await run_all(queue)
    busy = await queue.enqueue(Other())
    await eventually(lambda: engine_of(queue).consumer.slots.attempts)

    clock.advance(2 * DAY)
    await engine_of(queue).consumer.lifecycle.retention._purging

    assert await everything(queue) == {busy: TaskStatus.RUNNING}
    await queue.stop(grace=0)


async def test_a_purge_does_not_read_all_young_tasks(make_queue, flaky, clock, monkeypatch):
    """S6.5."""
    monkeypatch.setattr("durable_queue._core.rules.retention.PURGE_BATCH", 2)
    queue = make_queue(storage=flaky, retention=DAY, work=succeed)
    await queue.enqueue_all([Work()] * 10)
    await run_all(queue)
    read, get_by_status = [], flaky.get_by_status

    async def note(*arguments, **options):
        read.extend(page := await get_by_status(*arguments, **options))
        return page

    monkeypatch.setattr(flaky, "get_by_status", note)
    await sweep(queue, clock, HOUR)

    assert len(read) == 2


async def test_a_clock_that_leaps_for_a_moment_purges_nothing(make_queue, clock):
    """S6.5: what it makes old is purged when the clock shows the same at the next look."""
    queue = make_queue(retention=DAY, work=succeed)
    task_id = await queue.enqueue(Work())
    await run_all(queue)
    now = clock.now()
    clock.set(now + 365 * DAY)
    await advance(queue, clock, HOUR)
    clock.set(now)
    await advance(queue, clock, HOUR)
    assert await queue.get_task(task_id) is not None
    clock.set(now + 365 * DAY)
    clock.advance(2 * HOUR)
    await purged(queue, task_id)


async def test_without_retention_everything_stays(queue, clock):
    """S6.5: nothing is purged by default."""
    task_id = await submit(queue, succeed)
    await advance(queue, clock, 300 * DAY)
    assert (await queue.counts())[TaskStatus.COMPLETED] == 1
    assert await queue.get_task(task_id) is not None


async def test_what_is_needed_is_kept(make_queue, clock):
    """S6.5: a completed task that an active one depends on is kept, however old it is."""
    queue = make_queue(retention=DAY, work=succeed)
    await queue.start()
    first = await queue.enqueue(Work())
    await queue.enqueue(Work(), depends_on=[first], delay=3 * DAY)
    alone = await queue.enqueue(Work())
    await queue.drain()
    clock.advance(2 * DAY)
    await purged(queue, alone)
    assert await queue.get_task(first) is not None


async def purged(queue, task_id):
    """Return once a task is gone."""
    while await queue.get_task(task_id) is not None:
        await queue.get_tasks()


async def test_a_stop_during_start_leaves_no_timer(make_queue):
    """S6.5, S7.5: a queue that was stopped before its start had returned purges nothing any more."""
    queue = make_queue(retention=DAY)
    starting = asyncio.create_task(queue.start())
    await asyncio.sleep(0)
    await queue.stop()
    await starting
    assert queue.run_state is RunState.IDLE
    assert queue.background_timers == []


async def sweep(queue, clock, span=2 * DAY):
    """Let time pass on an idle queue, and wait for the purge that follows."""
    await queue.drain()
    clock.advance(span)
    await engine_of(queue).consumer.lifecycle.retention._purging


async def add_up(task, context):
    return task.n + sum((await context.dependency_results()).values())


@pytest.mark.parametrize("end", ["failed", "cancelled", "expired", "by its policy"])
async def test_a_retried_join_has_all_its_results(make_queue, clock, end):
    """S6.5: however it ended; and they go once it has completed."""
    queue = make_queue(retention=DAY, work=add_up, other=fail)
    parts = await queue.enqueue_all([Work(1), Work(2), Other(3) if end == "by its policy" else Work(3)])
    times = {"delay": HOUR, "expires_in": HOUR} if end == "expired" else {}
    join = await queue.enqueue(Other(0), depends_on=parts, **times)
    if end == "cancelled":
        await queue.cancel(join)
    await queue.start()
    await sweep(queue, clock)
    await sweep(queue, clock)
    queue.register(Other, add_up, replace=True)
    await queue.retry(join, causes=True)
    assert await queue.result(join) == 6
    await sweep(queue, clock)
    assert await queue.get_tasks() == []


@pytest.mark.parametrize("how", ["delete", "purge", "while stopped", "with a failed write"])
async def test_kept_tasks_are_not_read_again_until_they_are_freed(make_queue, flaky, clock, monkeypatch, how):
    """S6.5: and a task before them that completes late is not overlooked."""
    monkeypatch.setattr("durable_queue._core.rules.retention.PURGE_BATCH", 2)
    queue = make_queue(storage=flaky, retention=DAY, work=succeed, other=fail)
    await queue.enqueue(Work(), delay=DAY)
    parts = await queue.enqueue_all([Work()] * 5)
    join = await queue.enqueue(Other(), depends_on=parts)
    await queue.start()
    await queue.drain()
    await queue.pause()
    clock.advance(2 * DAY)
    await engine_of(queue).consumer.lifecycle.retention._purging
    await queue.resume()
    await sweep(queue, clock)
    assert list(await everything(queue)) == [*parts, join]

    read, get_by_status = [], flaky.get_by_status

    async def note(*arguments, **options):
        read.extend(page := await get_by_status(*arguments, **options))
        return page

    await queue.drain()
    monkeypatch.setattr(flaky, "get_by_status", note)
    await sweep(queue, clock)
    assert read == []

    if how == "while stopped":
        await queue.stop()
        await make_queue().delete(join)
        await queue.start()
    else:
        await (queue.purge(statuses={TaskStatus.FAILED}) if how == "purge" else queue.delete(join))
    if how == "with a failed write":
        flaky.fail(WRITES)
        await sweep(queue, clock)
    await sweep(queue, clock)
    assert await queue.get_tasks() == []


@sqlite_only
async def test_an_unreadable_dependent_keeps_its_dependencies(make_queue, storage, clock):
    """S6.5, S7.3: it may be repaired."""
    queue = make_queue(retention=DAY, work=succeed, other=fail)
    part, join = await queue.enqueue_chain([Work(), Other()])
    alone = await queue.enqueue(Work())
    await run_all(queue)
    execute(storage.path, "UPDATE tasks SET details = '[' WHERE type = 'other'")
    await sweep(queue, clock)
    assert list(await storage.get_many([part, join, alone])) == [part]
    await queue.delete(join)
    await sweep(queue, clock)
    assert await queue.get_tasks() == []


async def test_a_dependent_that_arrives_during_the_purge_keeps_its_dependency(programs, clock, monkeypatch):
    """S6.5, S7.14: another queue stores it between the read and the write."""
    consumer, other = await programs.open(retention=DAY), await programs.open()
    other.register(Work)
    part, apply = await submit(consumer, succeed), consumer.flaky.apply
    await consumer.drain()

    async def overtaken(changes):
        monkeypatch.undo()
        await other.enqueue(Work(), depends_on=[part], delay=HOUR)
        await apply(changes)

    monkeypatch.setattr(consumer.flaky, "apply", overtaken)
    await sweep(consumer, clock)
    assert list((await everything(consumer)).values()) == [TaskStatus.COMPLETED, TaskStatus.PENDING]


@memory_only
@pytest.mark.parametrize(("retention", "interval"), [(2 * SECOND, SECOND), (HOUR, HOUR / 10), (DAY, HOUR)])
async def test_it_runs_at_the_start_and_then_at_a_tenth_of_its_time(make_queue, clock, retention, interval):
    """S6.5: the second task is old enough just after the start, and stays until the next purge."""
    async with make_queue(work=succeed) as earlier:
        first = await earlier.wait(await earlier.enqueue(Work()))
        clock.advance(2 * TICK)
        second = await earlier.wait(await earlier.enqueue(Work()))
    clock.advance(retention - TICK)

    queue = make_queue(retention=retention, work=succeed)
    await queue.start()
    await purged(queue, first.id)
    clock.advance(interval - TICK)
    await settle()
    assert await queue.get_task(second.id) == second

    clock.advance(TICK)
    await purged(queue, second.id)


@pytest.fixture
async def failing_purge(make_queue, flaky, clock, caplog):
    """A queue whose purge of one old task has failed once, and fails until `flaky.clear()`."""
    caplog.set_level("INFO", "durable_queue")
    queue = make_queue(storage=flaky, retention=DAY, work=succeed)
    await queue.enqueue(Work())
    await run_all(queue)
    flaky.fail_until_cleared(WRITES, error=StorageError("the disk is full", kind="full"))
    await sweep(queue, clock)
    return queue


async def faults_of(queue):
    health = await queue.health()
    return health.storage_failures, health.storage_fault


async def test_health_shows_a_failing_purge_until_one_succeeds(failing_purge, flaky, clock, caplog):
    """S6.5, S15.4: the worker's own reads succeed meanwhile."""
    queue = failing_purge
    with collect_events(queue, QueueStorageFailure) as events:
        for failures in 2, 3:
            await sweep(queue, clock, SECOND)
            await queue.drain()
            assert await faults_of(queue) == (failures, "full")
    assert [(event.operation, event.consecutive) for event in events] == [("purge", 2), ("purge", 3)]
    assert "works again" not in caplog.text

    flaky.clear()
    await sweep(queue, clock, SECOND)

    assert await faults_of(queue) == (0, None)
    assert await queue.get_tasks() == []
    assert caplog.messages[-1] == "the storage works again after 3 failures"


@memory_only
async def test_after_a_passing_fault_the_purge_has_its_usual_interval(failing_purge, flaky, clock):
    """S6.5."""
    flaky.clear()
    await sweep(failing_purge, clock, SECOND)

    assert clock.next_timer_at() == clock.now() + HOUR


@memory_only
async def test_a_stopped_queue_shows_no_fault_of_a_purge(failing_purge, clock):
    """S15.4: it would never learn that the fault is over."""
    await failing_purge.stop()

    assert (await faults_of(failing_purge), clock.next_timer_at()) == ((0, None), None)
