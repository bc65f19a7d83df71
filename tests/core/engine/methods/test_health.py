"""What a queue says of its health (S15.4 to S15.6)."""

import json
import sqlite3
from datetime import timedelta

import pytest

from durable_queue import (
    AttemptDurations,
    DurableQueue,
    FakeQueueClock,
    MemoryQueueStorage,
    QueueHealth,
    RecoveryReport,
    RunState,
    StoredTask,
    TaskCancelledError,
)
from durable_queue.testing import FAKE_START, FlakyStorage, crash
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.common import SECOND, memory_only, settle, started, tries
from tests.core.engine.handlers import HandsOff, succeed
from tests.helpers.support import Other, Work

pytestmark = pytest.mark.medium


async def test_the_backlog_and_the_slots(make_queue, clock, handler):
    """S15.4: every kind of unfinished task is counted, and the oldest ready one gives the age."""
    queue = make_queue(max_concurrent_tasks=2, work=handler, other=HandsOff())
    assert (await queue.health()).run_state is RunState.IDLE
    await queue.start()
    await queue.enqueue(Other())
    await queue.drain()
    running = await queue.enqueue_all([Work(1), Work(2)])
    await queue.enqueue(Work(3), depends_on=running)
    await queue.enqueue(Work(4), delay=timedelta(seconds=20))
    await queue.enqueue(Work(5), delay=timedelta(days=1))
    await queue.enqueue(Work(6))
    await queue.hold(await queue.enqueue(Work(7)))
    while handler.starts < 2:
        await settle()
    clock.advance(timedelta(seconds=30))

    health = await queue.health()

    assert health.at == FAKE_START + timedelta(seconds=30)
    assert (health.run_state, health.slots_used, health.slots_allowed) == (RunState.RUNNING, 2, 2)
    assert (health.ready, health.scheduled, health.waiting, health.held, health.handed_off) == (2, 1, 1, 1, 1)
    assert health.oldest_ready_age == timedelta(seconds=30)
    assert health.storage_failures == 0
    handler.released.set()
    await queue.drain()
    health = await queue.health()
    assert (health.slots_used, health.ready, health.oldest_ready_age) == (0, 0, None)


@memory_only
async def test_throughput_and_durations(make_queue, clock):
    """S15.5: what has ended within a minute is counted; half and 95 of 100 attempts took no longer than told."""

    async def work(task, context):
        clock.advance(timedelta(milliseconds=task.n))
        if task.n == 100:
            raise ValueError
        if task.n == 99:
            raise TaskCancelledError

    queue = make_queue(work=work, other=succeed)
    await queue.start()
    assert (await queue.health()).throughput == 0
    await queue.enqueue_all([Work(n) for n in range(1, 101)])
    await queue.enqueue(Other())
    await queue.drain()

    # 1 + 2 + ... + 100 ms are 5.05 s, and the first attempt ended in the first second.
    health = await queue.health()
    begun = int(clock.monotonic() - 5.05)
    assert health.throughput == pytest.approx(101 / (clock.monotonic() - begun))
    assert health.durations == {
        "other": AttemptDurations(attempts=1, failed=0, p50=timedelta(0), p95=timedelta(0)),
        "work": AttemptDurations(
            attempts=100, failed=1, p50=timedelta(milliseconds=50), p95=timedelta(milliseconds=95)
        ),
    }
    clock.advance(timedelta(seconds=54))
    later = (await queue.health()).throughput
    assert 101 / 60 < later < 101 / 59
    clock.advance(timedelta(seconds=7))
    assert (await queue.health()).throughput == 0
    await queue.wait(await queue.enqueue(Other()))
    assert (await queue.health()).throughput == pytest.approx(1 / 60)


@memory_only
async def test_what_counts_for_nothing_is_not_measured(make_queue, handler):
    """S15.5: an attempt that was handed off or put back has neither completed nor failed."""
    queue = make_queue(max_concurrent_tasks=2, work=handler, other=HandsOff())
    await queue.start()
    await queue.enqueue(Work())
    await queue.enqueue(Other())
    await handler.began.wait()
    await queue.stop(grace=timedelta(0))

    health = await queue.health()
    assert (health.throughput, health.durations) == (0, {})


async def test_only_the_latest_attempts_are_remembered():
    """S15.5: the durations are those of the latest 4,096 attempts; the throughput counts all."""
    clock = FakeQueueClock()
    queue = DurableQueue(MemoryQueueStorage(), clock=clock, max_concurrent_tasks=64)
    queue.register(Work, succeed)
    queue.register(Other, succeed)
    await queue.enqueue(Other())
    await queue.enqueue_all([Work(n) for n in range(4_096)])
    async with queue:
        await queue.drain()
        health = await queue.health()
    assert list(health.durations) == ["work"]
    assert health.durations["work"].attempts == 4_096
    assert health.throughput == 4_097


async def test_what_the_last_start_has_recovered(make_queue, handler):
    """S15.6: the interrupted tasks, by what became of them."""
    queue = make_queue(max_concurrent_tasks=7, work=handler)
    retry = tries(2, SECOND)
    assert (await queue.health()).recovery is None
    await queue.enqueue_all([Work(n) for n in range(3)], retry_policy=retry)
    await queue.enqueue_all([Work(n) for n in range(2)])
    cancelled = await queue.enqueue(Work())
    await queue.start()
    assert (await queue.health()).recovery == RecoveryReport(at=FAKE_START, duration=timedelta(0))
    while handler.starts < 6:
        await settle()
    await queue.cancel(cancelled)
    await crash(queue)

    after = make_queue(work=succeed)
    await after.start()

    assert (await after.health()).recovery == RecoveryReport(
        at=FAKE_START, duration=timedelta(0), retried=3, failed=2, cancelled=1
    )


async def test_health_is_told_while_the_storage_fails(clock, handler):
    """S15.4: neither an error of the storage nor a write that does not come through keeps the answer back."""
    storage = FlakyStorage(MemoryQueueStorage())
    queue = DurableQueue(storage, clock=clock)
    await started(queue, handler)
    storage.fail_until_cleared()
    handler.released.set()
    await settle()
    clock.advance(SECOND)
    await settle()

    health = await queue.health()

    assert health.storage_failures >= 2
    assert (health.slots_used, health.run_state) == (1, RunState.RUNNING)
    assert (health.ready, health.held, health.oldest_ready_age, health.file_bytes) == (None,) * 4
    storage.clear()
    clock.advance(SECOND)
    await queue.drain()
    health = await queue.health()
    assert (health.storage_failures, health.ready) == (0, 0)
    await queue.close()
    assert (await queue.health()).run_state is RunState.IDLE


async def test_the_sizes_of_a_file(clock, tmp_path):
    """S15.4: a SQLite file and its log have a size, a database in memory has none."""
    async with SqliteQueueStorage(tmp_path / "queue.db") as storage:
        queue = DurableQueue(storage, clock=clock)
        queue.register(Work)
        await queue.enqueue(Work())
        health = await queue.health()
        assert health.file_bytes == (tmp_path / "queue.db").stat().st_size > 0
        assert health.log_bytes == (tmp_path / "queue.db-wal").stat().st_size > 0
    async with SqliteQueueStorage(":memory:") as storage:
        health = await DurableQueue(storage, clock=clock).health()
        assert (health.file_bytes, health.log_bytes, health.ready) == (None, None, 0)


SAFE = [(3, 44, 6), (3, 50, 7), (3, 51, 3), (3, 53, 0)]
UNSAFE = [(3, 37, 0), (3, 44, 5), (3, 45, 0), (3, 51, 2)]


@pytest.mark.parametrize("version", SAFE + UNSAFE)
async def test_a_sqlite_that_can_damage_a_shared_file_is_told_of(tmp_path, monkeypatch, version):
    """S15.4: once others write to the same file."""
    monkeypatch.setattr(sqlite3, "sqlite_version_info", version)
    async with SqliteQueueStorage(tmp_path / "queue.db") as storage:
        queue = DurableQueue(storage)
        queue.register(Work)
        await queue.enqueue(Work())
        assert (await queue.health()).warning is None
        async with SqliteQueueStorage(tmp_path / "queue.db") as other:
            await other.save(StoredTask(id="a", type="other", payload={}, created_at=FAKE_START))
        await queue.enqueue(Work())

        health = await queue.health()
        assert (health.warning is None) is (version in SAFE)
        assert health.to_json().get("warning") == health.warning


def test_health_as_json():
    """S15.4: everything is JSON, with durations in seconds."""
    durations = AttemptDurations(attempts=3, failed=1, p50=SECOND / 2, p95=2 * SECOND)
    health = QueueHealth(
        at=FAKE_START,
        run_state=RunState.PAUSED,
        slots_used=1,
        slots_allowed=4,
        ready=2,
        scheduled=3,
        waiting=4,
        held=5,
        handed_off=6,
        oldest_ready_age=90 * SECOND,
        throughput=1.5,
        durations={"mail": durations},
        storage_failures=0,
        recovery=RecoveryReport(at=FAKE_START, duration=SECOND / 4, retried=1, failed=2, cancelled=3),
        file_bytes=4096,
        log_bytes=0,
    )
    assert json.loads(json.dumps(health.to_json())) == {
        "at": "2030-01-01T00:00:00.000000+00:00",
        "runState": "paused",
        "slotsUsed": 1,
        "slotsAllowed": 4,
        "ready": 2,
        "scheduled": 3,
        "waiting": 4,
        "held": 5,
        "handedOff": 6,
        "oldestReadySeconds": 90.0,
        "throughput": 1.5,
        "durations": {"mail": {"attempts": 3, "failed": 1, "p50Seconds": 0.5, "p95Seconds": 2.0}},
        "storageFailures": 0,
        "recovery": {
            "at": "2030-01-01T00:00:00.000000+00:00",
            "durationSeconds": 0.25,
            "retried": 1,
            "failed": 2,
            "cancelled": 3,
        },
        "fileBytes": 4096,
        "logBytes": 0,
    }


@memory_only
async def test_a_task_that_waits_for_a_limit_ages_as_a_ready_one(make_queue, clock, handler):
    """S15.4."""
    queue = make_queue(max_concurrent_tasks=2)
    await started(queue, handler, max_concurrent=1)
    await queue.enqueue(Work(2))
    await settle()
    clock.advance(30 * SECOND)

    health = await queue.health()
    handler.released.set()

    assert (health.slots_used, health.oldest_ready_age) == (1, 30 * SECOND)
