"""Gates, and errors that close them (S14.5, S14.6, S14.8)."""

import asyncio
import threading
from datetime import timedelta

import pytest

from durable_queue import (
    DurableQueue,
    FakeQueueClock,
    ManualGate,
    MemoryQueueStorage,
    PollingGate,
    TaskRetryScheduled,
    TaskStatus,
)
from durable_queue.testing import advance, collect_events
from tests.core.engine.common import SECOND, memory_only, outcome, run_all, settle, submit, tries
from tests.core.engine.handlers import succeed
from tests.helpers.support import Other, Work


class OfflineError(Exception):
    """Says that the network is gone."""


async def test_a_type_waits_for_all_its_gates(queue):
    """S14.5: it starts when the last one opens, also from another thread; drain does not wait for it (S14.8)."""
    network, power = ManualGate(is_open=False), ManualGate(is_open=False)
    queue.add_gate("network", network)
    queue.add_gate("power", power)
    task_id = await submit(queue, succeed, requires={"network", "power"})
    assert (await queue.drain()).scheduled == 1
    power.open()
    assert (await queue.drain()).scheduled == 1
    thread = threading.Thread(target=network.open)
    thread.start()
    thread.join()

    assert (await queue.wait(task_id)).attempts == 1


async def test_a_gate_that_closes_before_the_handler_is_called_keeps_it_from_that(make_queue):
    """S14.5: the claim is written already; the attempt does not count, and the task can still expire."""
    queue, network = make_queue(max_concurrent_tasks=2), ManualGate()

    async def unplug(task, context):
        network.close()

    queue.add_gate("network", network)
    queue.register(Other, unplug)
    queue.register(Work, succeed, requires=["network"])
    _, task_id = await queue.enqueue_all([Other(), Work()], expires_in=SECOND)
    await run_all(queue)
    task = await queue.get_task(task_id)

    assert (task.status, task.attempts) == (TaskStatus.PENDING, 0)
    assert task.expires_at is not None
    network.open()
    assert (await queue.wait(task_id)).attempts == 1


@memory_only
async def test_one_gate_serves_several_queues_and_knows_nothing_of_stopped_ones(queue, clock):
    """S14.5: what it tells a queue ends with the queue's stop."""
    network = ManualGate(is_open=False)
    told = []
    end = network.watch(clock, lambda: told.append(network.is_open))
    queue.add_gate("network", network)
    task_id = await submit(queue, succeed, requires=["network"])
    await queue.stop()
    network.open()
    network.open()
    end()
    network.close()
    network.open()
    assert told == [True]
    await queue.start()

    assert (await queue.wait(task_id)).status is TaskStatus.COMPLETED


async def test_an_error_can_say_that_a_gate_is_closed(queue, script, network):
    """S14.6: the attempt does not count and is not the last; nothing else of the type starts meanwhile."""
    script.fails = {1: 1}
    queue.register(Work, script, defer_on={ValueError: "network"})
    first, _ = await queue.enqueue_all([Work(1), Work(2)])
    with collect_events(queue, TaskRetryScheduled) as events:
        await run_all(queue)
    task = await queue.get_task(first)
    assert (network.is_open, script.started) == (False, [1])
    assert (task.status, task.attempts, task.last_failure.error_type) == (TaskStatus.PENDING, 0, "ValueError")
    assert [(event.task_id, event.attempt) for event in events] == [(first, 1)]

    network.open()
    await queue.drain()
    assert script.started == [1, 1, 2]
    assert (await queue.get_task(first)).attempts == 1


async def test_another_error_counts_as_ever(queue, network):
    """S14.6, S7.5: only a mapped error or its subclass defers; stop does not name a deferred task as interrupted."""

    async def send(task, context):
        raise ConnectionResetError if task.n else ValueError

    queue.register(Work, send, defer_on={OSError: "network"})
    failed, deferred = await queue.enqueue_all([Work(0), Work(1)])
    await run_all(queue)

    assert (await queue.get_task(failed)).status is TaskStatus.FAILED
    assert (await queue.get_task(deferred)).status is TaskStatus.PENDING
    assert await queue.stop(grace=SECOND) == []


async def test_a_request_to_cancel_beats_a_deferral(queue, network):
    """S14.6: the task is not put back, it is cancelled."""

    async def send(task, context):
        await queue.cancel(context.task_id)
        raise OfflineError

    assert (await outcome(queue, send, defer_on={OfflineError: "network"})).status is TaskStatus.CANCELLED


async def test_a_task_that_was_due_behind_a_gate_starts_after_the_clock_went_back(queue, clock, network):
    """S14.5, S12.2: when the gate opens it is due later again, and starts then."""
    network.close()
    queue.register(Work, succeed, requires={"network"})
    task_id = await queue.enqueue(Work(), delay=SECOND)
    await queue.start()
    await advance(queue, clock, SECOND)
    clock.set(clock.now() - SECOND)
    network.open()
    assert (await queue.drain()).scheduled == 1
    await advance(queue, clock, SECOND)

    assert (await queue.get_task(task_id)).status is TaskStatus.COMPLETED


class ClosedJustThen(asyncio.SelectorEventLoop):
    """Is closed while another thread is about to call something in it."""

    def call_soon_threadsafe(self, *args, **options):
        self.close()
        return super().call_soon_threadsafe(*args, **options)


def test_a_gate_opens_while_the_loop_of_a_queue_is_closed():
    """S14.5: `open` does not raise, and other queues that watch the gate are told."""
    network = ManualGate(is_open=False)
    told = []
    queue = DurableQueue(MemoryQueueStorage())
    queue.add_gate("network", network)
    loop = ClosedJustThen()
    loop.run_until_complete(queue.start())
    network.watch(FakeQueueClock(), lambda: told.append(network.is_open))

    network.open()

    assert loop.is_closed()
    assert told == [True]


async def test_a_polling_gate_asks_at_the_start_and_then_at_even_times(make_queue, clock):
    """S14.5: closed until the first answer, and as each answer says from then on."""
    answers = [False, True, False, True]
    asked = []
    began = clock.now()

    async def probe():
        asked.append((clock.now() - began).total_seconds())
        return answers.pop(0)

    queue, network = make_queue(), PollingGate(probe, every=10 * SECOND)
    queue.add_gate("network", network)
    runs = []

    async def send(task, context):
        runs.append((clock.now() - began).total_seconds())

    queue.register(Work, send, requires={"network"})
    await queue.enqueue(Work())
    assert not network.is_open
    await queue.start()
    await advance(queue, clock, 15 * SECOND)
    assert (asked, runs) == ([0, 10], [10])
    await advance(queue, clock, 10 * SECOND)
    await queue.enqueue(Work())
    await advance(queue, clock, 10 * SECOND)
    assert (asked, runs) == ([0, 10, 20, 30], [10, 30])
    await queue.stop()

    assert clock.next_timer_at() is None


async def test_a_polling_gate_is_closed_again_until_the_first_answer_after_a_restart(make_queue):
    """S14.5: what the probe said before the stop may be days old; a queue that goes on meanwhile is not disturbed."""
    answers = [asyncio.Event(), asyncio.Event(), asyncio.Event()]
    answers[0].set()
    asked = iter(answers)

    async def probe():
        return await next(asked).wait()

    queue, network = make_queue(), PollingGate(probe)
    queue.add_gate("network", network)
    assert (await outcome(queue, succeed, requires={"network"})).status is TaskStatus.COMPLETED
    await queue.stop()
    task_id = await queue.enqueue(Work())
    await queue.start()

    await settle()
    assert not network.is_open
    assert (await queue.get_task(task_id)).attempts == 0
    answers[1].set()
    assert (await queue.wait(task_id)).status is TaskStatus.COMPLETED

    other = make_queue(storage=MemoryQueueStorage())
    other.add_gate("network", network)
    await other.start()
    assert network.is_open


@memory_only
async def test_a_probe_without_an_answer_says_closed(make_queue, clock):
    """S14.5: one that raises, and one that has not answered by the next question."""
    hangs = asyncio.Event()
    turn = 0

    async def probe():
        nonlocal turn
        turn += 1
        if turn == 2:
            await hangs.wait()
        if turn == 4:
            raise OSError
        return True

    queue, network = make_queue(), PollingGate(probe, every=SECOND)
    queue.add_gate("network", network)
    await queue.start()
    seen = []
    for _ in range(4):
        await settle()
        seen.append(network.is_open)
        clock.advance(SECOND)
        if turn == 2:
            seen.append(network.is_open)

    assert seen == [True, True, False, True, False]


@memory_only
@pytest.mark.parametrize(
    ("error", "count"), [(NameError, 1), (AttributeError, 1), (TypeError, 1), (OSError, 0)]
)
async def test_a_bug_in_a_probe_is_logged_once_and_an_outage_is_not(make_queue, clock, caplog, error, count):
    """S14.5."""

    def probe():
        raise error("secret")

    queue = make_queue(gates={"network": PollingGate(probe, every=SECOND)})
    await queue.start()
    await advance(queue, clock, 3 * SECOND)

    line = probe.__code__.co_firstlineno + 1
    warning = f"the probe of a gate has raised {error.__name__} at {__file__}:{line}"
    assert [message.partition(";")[0] for message in caplog.messages] == [warning] * count


@memory_only
async def test_gates_are_named_before_types_require_them(queue):
    """S14.5: a misspelt name is found at once, and nothing is registered then."""
    queue.add_gate("network", ManualGate())
    with pytest.raises(ValueError, match=r"no gate 'netwrk'; call queue.add_gate\('netwrk'"):
        queue.register(Work, succeed, requires={"netwrk"})
    with pytest.raises(ValueError, match="no gate 'power'"):
        queue.register(Work, succeed, defer_on={OSError: "power"})
    with pytest.raises(TypeError, match="requires must be a set of names"):
        queue.register(Work, succeed, requires="network")
    with pytest.raises(TypeError, match="defer_on must map exception classes"):
        queue.register(Work, succeed, defer_on={"OSError": "network"})
    with pytest.raises(ValueError, match="a gate 'network' already"):
        queue.add_gate("network", ManualGate())
    with pytest.raises(TypeError, match="ManualGate or a PollingGate"):
        queue.add_gate("power", lambda: True)
    with pytest.raises(TypeError, match="probe must be a function"):
        PollingGate(True)
    with pytest.raises(ValueError, match="every must be above zero"):
        PollingGate(lambda: True, every=timedelta(0))
    with pytest.raises(TypeError, match="every must be a timedelta"):
        PollingGate(lambda: True, every="30")
    queue.register(Work, succeed, requires={"network"})


async def test_a_deferred_task_keeps_its_retries_and_its_place(queue, network):
    """S14.6: an error that counts later is the first attempt."""
    errors = [OfflineError, OfflineError, ValueError]
    order = []

    async def send(task, context):
        order.append(context.attempt)
        if errors:
            raise errors.pop(0)

    task_id = await submit(queue, send, defer_on={OfflineError: "network"}, retry_policy=tries(2))
    for _ in range(2):
        await queue.drain()
        network.open()

    assert (await queue.wait(task_id)).status is TaskStatus.COMPLETED
    assert order == [1, 1, 1, 2]


async def test_a_deferred_task_still_expires_and_adds_nothing_to_its_history(make_queue, clock):
    """S14.6: an attempt that does not count leaves `expires_at` and the earlier failures as they were."""
    queue, network = make_queue(failure_history=1), ManualGate()
    errors = [ValueError("real"), OfflineError(), OfflineError()]

    async def fail(task, context):
        raise errors.pop(0)

    queue.add_gate("network", network)
    queue.register(Work, fail, defer_on={OfflineError: "network"})
    await queue.start()
    retried = await queue.enqueue(Work(), retry_policy=tries(2))
    await queue.drain()
    await queue.hold(retried)
    network.open()
    expiring = await queue.enqueue(Work(), expires_in=SECOND)
    await queue.drain()
    clock.advance(2 * SECOND)
    network.open()

    assert (await queue.wait(expiring)).last_failure.error_type == "TaskExpiredError"
    assert [failure.error for failure in (await queue.get_task(retried)).failures] == ["real"]
