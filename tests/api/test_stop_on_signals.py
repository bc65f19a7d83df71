"""Signals that ask a program to end: the first, the second, and which handlers get them."""

import asyncio
import signal
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

from durable_queue import (
    BlockingQueue,
    DurableQueue,
    MemoryQueueStorage,
    QueueClosedError,
    QueueStateError,
    RunState,
    TaskStarted,
    TaskStatus,
    stop_on_signals,
)
from tests.helpers.platforms import signal_main_thread
from tests.helpers.support import Work

HANDLED = [signal.SIGINT, signal.SIGTERM]
HANDLED += [getattr(signal, name) for name in ("SIGHUP", "SIGBREAK") if hasattr(signal, name)]
GRACE = timedelta(seconds=10)


@pytest.fixture(autouse=True)
def defaults():
    """Signals as a program finds them, whatever the test run was started with."""
    before = {number: signal.getsignal(number) for number in HANDLED}
    for number in HANDLED:
        signal.signal(number, signal.default_int_handler if number is signal.SIGINT else signal.SIG_DFL)
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


class Busy:
    """A handler that runs until `may_end` is set."""

    def __init__(self):
        self.begun, self.may_end = asyncio.Event(), asyncio.Event()

    async def __call__(self, task, context):
        self.begun.set()
        await self.may_end.wait()
        return "done"


@pytest.fixture
def queue(clock):
    return DurableQueue(MemoryQueueStorage(), clock=clock)


@pytest.fixture
async def busy(queue):
    """Starts the queue with the task `first` running and the task `second` pending."""
    busy = Busy()
    queue.register(Work, busy)
    async with queue:
        busy.first, busy.second = await queue.enqueue_all([Work(1), Work(2)])
        await busy.begun.wait()
        yield busy


@pytest.mark.parametrize("number", HANDLED)
async def test_the_first_signal_stops_gracefully(busy, queue, number):
    """S13.9: nothing new starts, what runs may end, and the program is told at once."""
    async with stop_on_signals(queue, grace=GRACE) as stopping:
        assert stopping.received is None
        signal.raise_signal(number)
        assert await stopping.wait() is number
        busy.may_end.set()

    assert queue.run_state is RunState.IDLE
    assert (await queue.get_task(busy.first)).result == "done"
    assert (await queue.get_task(busy.second)).attempts == 0
    assert stopping.received is number


@pytest.mark.parametrize(("grace", "ended_by"), [(GRACE, "time"), (GRACE, "signal"), (None, "signal")])
async def test_time_or_a_second_signal_ends_the_grace(busy, queue, clock, grace, ended_by):
    """S13.9: a handler that still runs is cancelled, and its task put back."""
    async with stop_on_signals(queue, grace=grace) as stopping:
        signal.raise_signal(signal.SIGINT)
        assert await stopping.wait() is signal.SIGINT
        if ended_by == "signal":
            signal.raise_signal(signal.SIGTERM)
        else:
            while queue.run_state is not RunState.STOPPING:  # noqa: ASYNC110 - no event announces it
                await asyncio.sleep(0)
            clock.advance(GRACE)

    task = await queue.get_task(busy.first)
    assert (task.status, task.attempts) == (TaskStatus.PENDING, 0)
    assert stopping.received is signal.SIGINT


async def test_two_signals_before_the_loop_looks(queue):
    """S13.9: signals that come while the event loop is busy are not forgotten."""
    handler = Busy()
    queue.register(Work, handler)
    async with stop_on_signals(queue) as stopping, queue:
        task_id = await queue.enqueue(Work(1))
        await handler.begun.wait()
        signal.raise_signal(signal.SIGINT)
        signal.raise_signal(signal.SIGINT)
        await stopping.wait()

    assert (await queue.get_task(task_id)).attempts == 0


def test_a_program_without_an_event_loop(make_queue):
    """S13.9: the same with `BlockingQueue`; the main thread waits, and handles the signals meanwhile."""
    storage = MemoryQueueStorage()

    async def work(task, context):
        signal_main_thread(signal.SIGTERM)
        await asyncio.Event().wait()

    queue = make_queue(storage, work=work)
    with queue, stop_on_signals(queue, grace=GRACE) as stopping:
        task_id = queue.enqueue(Work(1))
        assert stopping.wait() is signal.SIGTERM
        signal.raise_signal(signal.SIGINT)

    task = make_queue(storage).get_task(task_id)
    assert (task.status, task.attempts) == (TaskStatus.PENDING, 0)


def test_a_signal_ends_every_wait_of_the_program(make_queue):
    """S13.9: no call goes on waiting for a task that has not ended, or for events, once the queue has stopped."""

    def work(task, context):
        signal_main_thread(signal.SIGTERM)

    queue = make_queue(work=work)
    events = queue.subscribe(TaskStarted)
    with queue, stop_on_signals(queue) as stopping:
        later = queue.enqueue(Work(2), delay=GRACE)
        queue.enqueue(Work(1))
        with pytest.raises(QueueClosedError):
            queue.wait(later)
        assert len(list(events)) == 1
    assert stopping.received is signal.SIGTERM


@pytest.mark.parametrize("at_the_same_time", [False, True])
async def test_waiting_for_a_signal_times_out(queue, clock, at_the_same_time):
    """S13.9: by the queue's clock; a signal that comes later, or with the timeout, is kept."""
    async with queue, stop_on_signals(queue) as stopping:
        waiting = asyncio.create_task(stopping.wait(timeout=GRACE))
        await asyncio.sleep(0)
        if at_the_same_time:
            signal.raise_signal(signal.SIGTERM)
        clock.advance(GRACE)
        with pytest.raises(TimeoutError, match="no signal came within"):
            await waiting
        if not at_the_same_time:
            signal.raise_signal(signal.SIGTERM)
        assert await stopping.wait(timeout=GRACE) is signal.SIGTERM


async def test_a_handler_of_the_program_is_called(busy, queue):
    """S13.11: waits end with the stop, but tasks come in until the block is left; SIGTERM may be repeated."""
    forwarded = []
    signal.signal(signal.SIGTERM, lambda number, _: forwarded.append(number))
    async with stop_on_signals(queue, grace=GRACE) as stopping:
        waiting = asyncio.create_task(queue.wait(busy.second))
        for _ in range(3):
            signal.raise_signal(signal.SIGTERM)
            await stopping.wait()
        assert forwarded == [signal.SIGTERM] * 3
        busy.may_end.set()
        with pytest.raises(QueueClosedError):
            await waiting
        assert (await queue.get_task(busy.first)).result == "done"
        await queue.enqueue(Work(3))
    assert queue.is_closed


@pytest.mark.parametrize("kind", [DurableQueue, BlockingQueue])
def test_signals_get_their_previous_handlers_back(kind):
    """S13.10: after the block every signal has its handler of before; within it, what is ignored stays ignored."""

    def reload(*_): ...

    before = [signal.SIG_IGN, signal.SIG_DFL, reload]
    for number, handler in zip(HANDLED, before, strict=True):
        signal.signal(number, handler)
    within = []

    async def use(queue):
        async with stop_on_signals(queue):
            within.extend(signal.getsignal(number) for number in HANDLED)

    queue = kind(MemoryQueueStorage())
    if kind is DurableQueue:
        asyncio.run(use(queue))
    else:
        with queue, stop_on_signals(queue):
            within.extend(signal.getsignal(number) for number in HANDLED)

    assert [signal.getsignal(number) for number in HANDLED] == before
    assert (within[0], within[2]) == (signal.SIG_IGN, reload)
    assert within[1] is not signal.SIG_DFL


def test_a_blocking_queue_says_that_a_signal_has_closed_it(make_queue):
    """S13.9."""
    with make_queue() as queue:
        with stop_on_signals(queue):
            assert not queue.is_closed
            signal.raise_signal(signal.SIGTERM)

        assert queue.is_closed


def test_another_thread_is_refused(make_queue):
    """S13.10: only the main thread handles signals."""
    with ThreadPoolExecutor(1) as pool, pytest.raises(QueueStateError, match="main thread"):
        pool.submit(stop_on_signals(make_queue()).__enter__).result()


async def test_a_block_that_ends_without_a_signal(queue):
    """S13.10: the queue runs on, with no asyncio task or signal handler left; a block is entered once at a time."""
    async with queue:
        async with stop_on_signals(queue) as block:
            with pytest.raises(QueueStateError, match="already been entered"):
                await block.__aenter__()

        assert queue.run_state is RunState.RUNNING
        assert [task for task in asyncio.all_tasks() if "signal" in task.get_name()] == []
        assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL


async def test_every_queue_of_a_program_is_stopped(clock):
    """S13.9, S13.10: one signal reaches all blocks, which may end in any order."""
    queues = [DurableQueue(MemoryQueueStorage(), clock=clock) for _ in range(2)]
    entered = [asyncio.Event(), asyncio.Event()]
    before = [signal.getsignal(number) for number in HANDLED]
    received = []

    async def serve(position):
        async with queues[position], stop_on_signals(queues[position], grace=GRACE) as stopping:
            entered[position].set()
            received.append(await stopping.wait())

    first = asyncio.create_task(serve(0))
    await entered[0].wait()
    second = asyncio.create_task(serve(1))
    await entered[1].wait()
    signal.raise_signal(signal.SIGTERM)
    await asyncio.gather(first, second)

    assert received == [signal.SIGTERM] * 2
    assert [signal.getsignal(number) for number in HANDLED] == before


def test_ctrl_c_before_it_is_handled(make_queue, monkeypatch):
    """S13.10: a block that was interrupted while it was entered keeps no signal from going back."""
    queue = make_queue()

    def interrupt(_):
        monkeypatch.undo()
        raise KeyboardInterrupt

    monkeypatch.setattr(signal, "getsignal", interrupt)
    with queue:
        with pytest.raises(KeyboardInterrupt), stop_on_signals(queue):
            pass
        with stop_on_signals(queue):
            pass

    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
