"""The calls that need a started queue wait for a start that is under way (S7.19)."""

import asyncio

import pytest

from durable_queue import DurableQueue, QueueStateError, RunState, StorageError, TaskStatus
from tests.core.engine.common import SECOND, memory_only, settle
from tests.core.engine.handlers import succeed
from tests.helpers.support import Work

CALLS = {
    "drain": lambda queue, task_id, **options: queue.drain(**options),
    "wait": lambda queue, task_id, **options: queue.wait(task_id, **options),
    "pause": lambda queue, task_id: queue.pause(),
    "resume": lambda queue, task_id: queue.resume(),
}


@pytest.fixture
def queue(make_queue, flaky):
    return make_queue(storage=flaky, work=succeed)


@pytest.fixture
async def call_during_start(queue, flaky):
    """Begins a start and a call, and returns them with the gate at which the start waits."""

    async def begin(name, *, paused=False, **options):
        task_id = await queue.enqueue(Work())
        stalled = flaky.gate()
        starting = asyncio.create_task(queue.start(paused=paused))
        await stalled.reached()
        calling = asyncio.create_task(CALLS[name](queue, task_id, **options))
        await settle()
        assert not calling.done()
        return starting, calling, stalled

    yield begin
    flaky.clear()


@memory_only
@pytest.mark.parametrize("name", ["drain", "wait"])
async def test_a_wait_sees_the_task_completed(queue, call_during_start, name):
    """S7.19."""
    starting, calling, stalled = await call_during_start(name)
    stalled.release()

    await calling

    assert (await queue.counts())[TaskStatus.COMPLETED] == 1
    await starting


@memory_only
@pytest.mark.parametrize(("name", "state"), [("pause", RunState.PAUSED), ("resume", RunState.RUNNING)])
async def test_pause_and_resume_come_after_the_start(queue, call_during_start, name, state):
    """S7.19."""
    starting, calling, stalled = await call_during_start(name, paused=name == "resume")
    stalled.release()

    await asyncio.gather(starting, calling)

    assert queue.run_state is state


@memory_only
@pytest.mark.parametrize("name", CALLS)
async def test_after_a_failed_start_the_call_is_refused(flaky, call_during_start, name):
    """S7.19."""
    starting, calling, stalled = await call_during_start(name)
    flaky.fail_until_cleared()
    stalled.release()

    with pytest.raises(StorageError):
        await starting
    with pytest.raises(QueueStateError, match=r"is idle|runs no tasks"):
        await calling


@memory_only
@pytest.mark.parametrize("name", ["drain", "wait"])
async def test_a_timeout_covers_the_wait_for_the_start(clock, call_during_start, name):
    """S7.19."""
    starting, calling, stalled = await call_during_start(name, timeout=SECOND)

    clock.advance(SECOND)

    with pytest.raises(TimeoutError, match="had not started"):
        await calling
    stalled.release()
    await starting


async def test_a_drain_waits_while_the_start_opens_a_file(tmp_path):
    """S7.19: the drain has the first turn to open the file, so it goes on while the start is still at that step."""
    async with DurableQueue(tmp_path / "queue.db", start=False) as producer:
        producer.register(Work)
        task_id = await producer.enqueue(Work())
    queue = DurableQueue(tmp_path / "queue.db")
    queue.register(Work, succeed)

    try:
        await asyncio.gather(queue.drain(), queue.start())
        task = await queue.get_task(task_id)
    finally:
        await queue.close()

    assert task.status is TaskStatus.COMPLETED
