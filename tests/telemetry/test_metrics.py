"""Durations, storage failures, and gauges that are collected from a thread or in the queue's loop."""

import asyncio
import gc
import subprocess
import sys
import weakref
from unittest.mock import patch

import pytest

from durable_queue import BlockingQueue, DurableQueue, MemoryQueueStorage, batched, task
from durable_queue_sqlite import SqliteQueueStorage
from tests.architecture.sources import ROOT
from tests.core.engine.common import MINUTE, SECOND, outcome, task_in
from tests.core.engine.handlers import succeed
from tests.helpers.support import Work
from tests.helpers.waiting import eventually
from tests.telemetry.recording import Recording

IDLE = {"ready": 0, "running": 0, "oldest_ready_age": 0}


patient = patch("durable_queue.telemetry._gauges.SURVEY_SECONDS", 200)
"""A loaded machine may take long for a count; a wait for one that never ends outlasts the test's timeout."""


async def test_the_duration_follows_the_queues_clock(recording, queue, clock):
    """S26.2."""

    async def slow(task, context):
        clock.advance(2 * MINUTE)

    await outcome(queue, slow)

    [point] = recording.points()["messaging.process.duration"]
    assert (point.count, point.sum, point.attributes["messaging.destination.name"]) == (1, 120, "work")
    assert point.explicit_bounds[list(point.bucket_counts).index(1)] == 300


async def test_failures_of_the_storage_are_counted(recording, queue, storage, clock):
    """S26.3: and an attempt once, however often its write is tried."""
    queue.register(Work, succeed)
    await queue.enqueue(Work())
    storage.fail("apply", nth=2, error=OSError())

    await queue.start()
    await eventually(lambda: "durable_queue.storage.failures" in recording.points())
    clock.advance(SECOND)
    await queue.drain()

    [point] = recording.points()["durable_queue.storage.failures"]
    assert point.attributes == {"durable_queue.operation": "apply", "error.type": "OSError"}
    assert (point.value, recording.counted()) == (1, {"completed": 1})


@patient
async def test_a_thread_gets_the_present_load_of_a_consumer(recording, queue, clock):
    """S26.6."""
    queue.register(Work, succeed)
    assert await asyncio.to_thread(recording.gauges) == {}
    await queue.start()
    assert await asyncio.to_thread(recording.gauges) == IDLE

    await task_in("running", queue, clock)
    await queue.enqueue_all([Work(), Work()])
    clock.advance(MINUTE)

    assert await asyncio.to_thread(recording.gauges) == {"ready": 2, "running": 1, "oldest_ready_age": 60}
    await queue.stop(grace=0)
    assert await asyncio.to_thread(recording.gauges) == {}


@patient
async def test_the_loop_gets_the_counts_that_its_last_collection_has_asked_for(recording, queue, clock):
    """S26.6."""
    queue.register(Work, succeed)
    await queue.enqueue(Work())
    await queue.start(paused=True)

    assert recording.gauges() == {"running": 0}
    await eventually(lambda: recording.gauges().get("ready"))
    clock.advance(MINUTE)

    assert recording.gauges() == {"ready": 1, "running": 0, "oldest_ready_age": 60}


@patient
async def test_a_task_that_begins_during_a_count_ages_no_further(recording, queue, storage, clock):
    """S26.6."""
    queue.register(Work, succeed)
    task_id = await queue.enqueue(Work())
    await queue.start(paused=True)
    counted = storage.gate("survey", after_commit=True)
    recording.gauges()
    await counted.reached()

    await queue.resume()
    await queue.wait(task_id)
    counted.release()
    await eventually(lambda: not [one for one in asyncio.all_tasks() if "gauges" in one.get_name()])
    clock.advance(MINUTE)

    assert recording.gauges() == {"ready": 1, "running": 0, "oldest_ready_age": 0}


@patient
async def test_a_storage_that_stalls_or_fails_holds_up_no_collection(recording, queue, storage, monkeypatch):
    """S26.6."""
    await queue.start()
    await asyncio.to_thread(recording.gauges)
    stall = storage.gate("survey")

    with monkeypatch.context() as briefly:
        briefly.setattr("durable_queue.telemetry._gauges.SURVEY_SECONDS", 0.01)
        assert await asyncio.to_thread(recording.gauges) == IDLE
    await stall.reached()
    storage.fail_until_cleared("survey")
    # It neither waits for that count again, nor begins another.
    assert await asyncio.to_thread(recording.gauges) == IDLE
    stall.release()

    await eventually(recording.gauges, lambda gauges: gauges == {"running": 0})


@patient
async def test_the_queues_of_a_provider_add_up_and_are_not_kept_alive(recording, make_queue, clock):
    """S26.6."""
    first, other = recording.follow(DurableQueue(MemoryQueueStorage(), clock=clock)), Recording()
    other.follow(DurableQueue(MemoryQueueStorage()))
    for queue in first, make_queue():
        queue.register(Work, succeed)
        await queue.enqueue(Work())
        await queue.start(paused=True)
        clock.advance(MINUTE)
    assert await asyncio.to_thread(recording.gauges) == {"ready": 2, "running": 0, "oldest_ready_age": 120}
    assert await asyncio.to_thread(other.gauges) == {}

    await first.close()
    gone, first = weakref.ref(first), None
    await eventually(lambda: gc.collect() >= 0 and gone() is None)

    assert await asyncio.to_thread(recording.gauges) == {"ready": 1, "running": 0, "oldest_ready_age": 60}


@patient
def test_a_blocking_queue_has_gauges(recording, clock, tmp_path):
    """S26.6."""
    with recording.follow(BlockingQueue(SqliteQueueStorage(tmp_path / "queue.db"), clock=clock)) as queue:
        queue.pause()
        queue.register(Work, succeed)
        queue.enqueue(Work())

        assert recording.gauges() == {**IDLE, "ready": 1}


SET_LATER = """
from opentelemetry import metrics, trace
from durable_queue import BlockingQueue, MemoryQueueStorage, task
from durable_queue.telemetry import _gauges as gauges
from durable_queue.telemetry import instrument
from tests.telemetry.recording import Recording

@task
def work() -> None: ...

gauges.SURVEY_SECONDS = 90
recording, early, late = Recording(), *(BlockingQueue(MemoryQueueStorage(), tasks=[work]) for _ in "12")
instrument(early)
with early, late:
    early.wait(early.enqueue(work.bind()))
    trace.set_tracer_provider(recording.tracer_provider)
    metrics.set_meter_provider(recording.meter_provider)
    instrument(late)
    for queue in early, late:
        queue.wait(queue.enqueue(work.bind()))
        queue.pause()
        queue.enqueue(work.bind())
    [duration] = recording.points()["messaging.process.duration"]
    print(recording.outcomes(), recording.gauges()["ready"], duration.count, duration.explicit_bounds[-1])
"""


@pytest.mark.slow
def test_the_global_providers_may_be_set_later():
    """S26.6: in a process of its own, because they can be set only once."""
    ran = subprocess.run(
        [sys.executable, "-c", SET_LATER], cwd=ROOT, capture_output=True, text=True, check=False
    )

    assert (ran.stdout, ran.stderr) == ("['completed', 'completed'] 2 2 3600\n", "")


@patient
async def test_the_gauge_of_running_attempts_counts_the_calls_of_a_batched_function(queue, recording):
    """S35.6."""
    began, may_return = asyncio.Event(), asyncio.Event()

    @task
    @batched(3)
    async def send(numbers: list[int]) -> None:
        began.set()
        await may_return.wait()

    queue.register(send)
    await queue.enqueue_all([send.bind(number) for number in range(4)])
    await queue.start()
    await began.wait()

    gauges = await asyncio.to_thread(recording.gauges)

    may_return.set()
    assert (gauges["running"], gauges["ready"]) == (1, 1)
