"""`drain` and the first probe of a `PollingGate` (S14.8)."""

import asyncio

import pytest

from durable_queue import DurableQueue, MemoryQueueStorage, PollingGate, QueueStateError
from durable_queue._core.model import gates
from durable_queue.clock import SystemQueueClock
from durable_queue.testing import FlakyStorage, advance, run_until_idle, simulate
from tests.core.engine.common import HOUR, SECOND, memory_only, settle, tries
from tests.core.engine.handlers import succeed
from tests.helpers.support import Other, Work


class Probe:
    """Answers each poll with what the test puts into `answers`."""

    def __init__(self):
        self.answers = asyncio.Queue()

    async def __call__(self):
        answer = await self.answers.get()
        if isinstance(answer, Exception):
            raise answer
        return answer


@pytest.fixture
def probe():
    return Probe()


@pytest.fixture
def start(make_queue, probe, monkeypatch):
    """Returns a started queue in which `Work` needs the gate, and `Other` does not."""

    async def start(patience=600, **options):
        monkeypatch.setattr(gates, "FAKE_CLOCK_PATIENCE", patience)
        queue = make_queue(other=succeed, gates={"server": PollingGate(probe, every=30)}, **options)
        queue.register(Work, succeed, requires={"server"})
        await queue.start()
        return queue

    return start


async def begin_drain(queue, **options):
    """Enqueue a task that needs the gate, and return a drain that is seen to wait."""
    await queue.enqueue(Work())
    draining = asyncio.ensure_future(queue.drain(**options))
    await settle()
    assert not draining.done()
    return draining


@pytest.mark.parametrize(("answer", "left"), [(True, 0), (False, 1), (OSError(), 1)])
async def test_drain_waits_for_the_first_answer(start, probe, answer, left):
    """S14.8."""
    queue = await start()
    draining = await begin_drain(queue)
    probe.answers.put_nowait(answer)

    assert (await draining).scheduled == left
    assert (await queue.counts())["completed"] == 1 - left


@memory_only
async def test_drain_waits_on_the_real_clock_too(start, probe):
    """S14.8: there the patience for a fake clock does not count."""
    draining = await begin_drain(await start(patience=0, clock=SystemQueueClock()))
    probe.answers.put_nowait(True)

    assert (await draining).scheduled == 0


@memory_only
async def test_drain_waits_for_each_gate_that_a_ready_task_needs(start, probe):
    """S14.8."""
    queue, second = await start(), Probe()
    queue.add_gate("printer", PollingGate(second))
    queue.register(Other, succeed, requires={"printer"}, replace=True)
    await queue.enqueue(Other())
    draining = await begin_drain(queue)
    probe.answers.put_nowait(False)
    await settle()
    assert not draining.done()
    second.answers.put_nowait(True)

    assert (await draining).scheduled == 1


@memory_only
@pytest.mark.parametrize(("timeout", "seconds"), [(None, 30), (5, 5), (30, 30)])
async def test_without_an_answer_drain_returns_at_the_next_poll_or_at_its_timeout(
    start, clock, timeout, seconds
):
    """S14.8: a program that is offline gets no TimeoutError."""
    draining = await begin_drain(await start(), timeout=timeout)
    clock.advance(seconds - 1)
    await settle()
    assert not draining.done()
    clock.advance(1)

    assert (await draining).scheduled == 1


async def test_drain_does_not_wait_unless_a_ready_task_needs_the_gate(start):
    """S14.8."""
    queue = await start()
    await queue.enqueue(Other())
    await queue.enqueue(Work(), delay=SECOND)
    await queue.hold(await queue.enqueue(Work(), delay=SECOND))
    left = await queue.drain()

    assert (left.scheduled, left.held) == (1, 1)


@memory_only
async def test_drain_does_not_wait_for_a_later_probe(start, probe, clock):
    """S14.8."""
    queue = await start()
    probe.answers.put_nowait(False)
    await queue.enqueue(Work())
    await advance(queue, clock, 31)

    assert (await queue.drain()).scheduled == 1


@memory_only
async def test_drain_returns_when_the_task_that_needs_the_gate_is_cancelled(start):
    """S14.8."""
    queue = await start()
    draining = await begin_drain(queue)
    [task] = await queue.get_tasks()
    await queue.cancel(task.id)

    assert (await draining).scheduled == 0


@memory_only
@pytest.mark.parametrize("end", [DurableQueue.pause, DurableQueue.stop])
async def test_a_pause_or_a_stop_ends_the_wait(start, end):
    """S14.8, S7.8."""
    queue = await start()
    draining = await begin_drain(queue)
    await end(queue)

    with pytest.raises(QueueStateError, match="while it was being drained"):
        await draining


@memory_only
async def test_a_fake_clock_that_stands_still_does_not_make_the_wait_endless(start, clock):
    """S14.8."""
    queue = await start(patience=0.01)
    await queue.enqueue(Work())

    assert (await run_until_idle(queue)).scheduled == 1
    await advance(queue, clock, SECOND)


async def test_a_probe_without_an_answer_does_not_use_up_the_patience_of_a_simulation(probe, monkeypatch):
    """S14.8."""
    monkeypatch.setattr(gates, "FAKE_CLOCK_PATIENCE", 0.01)
    with simulate():
        async with DurableQueue(MemoryQueueStorage(), gates={"server": PollingGate(probe)}) as queue:
            queue.register(Work, succeed, requires={"server"})
            await queue.enqueue(Work())

            assert (await queue.drain()).scheduled == 1


@memory_only
@pytest.mark.parametrize("answers", [[], [False]])
async def test_work_that_begins_during_that_wait_causes_no_timeout_error(start, probe, clock, answers):
    """S14.8: the queue was drained, and the result is what was left then."""
    queue, may_end = await start(), asyncio.Event()

    async def work(task, context):
        await may_end.wait()

    queue.register(Other, work, replace=True)
    await queue.enqueue(Other(), delay=5)
    draining = await begin_drain(queue, timeout=10)
    clock.advance(5)
    await settle()
    for answer in answers:
        probe.answers.put_nowait(answer)
    await settle()
    clock.advance(5)
    await settle()
    may_end.set()

    assert (await draining).scheduled == 2


@memory_only
@pytest.mark.parametrize("opens", [False, True])
async def test_a_write_that_stalls_does_not_keep_drain_beyond_its_timeout(
    start, storage, probe, clock, opens
):
    """S14.8."""
    flaky = FlakyStorage(storage)
    queue = await start(storage=flaky)
    draining, first = await begin_drain(queue, timeout=10), flaky.gate("apply")
    adding = [asyncio.ensure_future(queue.enqueue(Work()))]
    await first.reached()
    adding.append(asyncio.ensure_future(queue.enqueue(Work())))
    second = flaky.gate("apply")
    await settle()
    first.release()
    await second.reached()
    probe.answers.put_nowait(opens)
    await settle()

    clock.advance(10)
    await settle()
    has_ended = draining.done()
    second.release()
    await asyncio.gather(*adding)

    assert has_ended
    assert isinstance(draining.exception(), TimeoutError) == opens


@memory_only
async def test_the_timeout_applies_to_a_retry_that_drain_has_to_wait_for(start, clock):
    """S14.8: that queue was never drained, so the silent probe is no excuse."""
    queue = await start()

    async def fail(task, context):
        raise OSError

    queue.register(Other, fail, replace=True)
    await queue.enqueue(Other(), retry_policy=tries(2, HOUR))
    draining = await begin_drain(queue, retries=True, timeout=10)
    await queue.enqueue(Work())
    await settle()
    clock.advance(10)

    with pytest.raises(TimeoutError):
        await draining


@memory_only
@pytest.mark.parametrize("stays_open", [True, False])
async def test_the_timeout_applies_to_the_work_that_the_answer_has_let_start(start, probe, clock, stays_open):
    """S14.8."""
    queue, may_end = await start(), asyncio.Event()

    async def work(task, context):
        await may_end.wait()

    queue.register(Work, work, requires={"server"}, replace=True)
    draining = await begin_drain(queue, timeout=40)
    probe.answers.put_nowait(True)
    await settle()
    probe.answers.put_nowait(stays_open)
    clock.advance(30)
    await settle()
    clock.advance(10)
    await settle()
    may_end.set()

    with pytest.raises(TimeoutError):
        await draining


@memory_only
async def test_the_timeout_applies_to_a_retry_of_the_work_that_the_answer_has_let_start(start, probe, clock):
    """S14.8."""
    queue = await start()

    async def fail(task, context):
        raise OSError

    queue.register(Work, fail, requires={"server"}, retry_policy=tries(2, HOUR), replace=True)
    draining = await begin_drain(queue, retries=True, timeout=10)
    probe.answers.put_nowait(True)
    await settle()
    clock.advance(10)

    with pytest.raises(TimeoutError):
        await draining
