"""Ctrl+C, signal handlers and other threads during a blocking call, and handlers that end the event loop."""

import asyncio
import signal
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta

import pytest

from durable_queue import MemoryQueueStorage, QueueClosedError, QueueInUseError, RunState, TaskStatus
from durable_queue_sqlite import SqliteQueueStorage
from tests.api.conftest import loops, running_loop
from tests.helpers.platforms import signal_main_thread
from tests.helpers.support import Work
from tests.helpers.waiting import until

pytestmark = pytest.mark.medium


class Interrupting(MemoryQueueStorage):
    """Presses Ctrl+C in the middle of a write."""

    is_armed = False

    async def apply(self, changes):
        if self.is_armed:
            self.is_armed = False
            interrupt()
        await asyncio.sleep(0)
        await super().apply(changes)


def interrupt():
    """Interrupt the main thread, as Ctrl+C does."""
    signal_main_thread(signal.SIGINT)


def test_signals_still_wake_the_event_loop_of_the_program(make_queue):
    """Such a loop, of asyncio or of a GUI, learns of Ctrl+C through the one descriptor that a process can name."""
    with socket.socket() as own:
        own.setblocking(False)
        before = signal.set_wakeup_fd(own.fileno())
        try:
            make_queue().counts()
        finally:
            after = signal.set_wakeup_fd(before)
        assert after == own.fileno()


@pytest.mark.parametrize(("error", "is_told"), [(KeyboardInterrupt, True), (LookupError, False)])
def test_the_end_of_the_block_says_what_it_waits_for_after_ctrl_c(
    make_queue, monkeypatch, caplog, error, is_told
):
    """S13.4."""
    monkeypatch.setattr("durable_queue._api.threads.exiting.QUIET_SECONDS", 0)
    began = threading.Event()

    def work(task, context):
        began.set()
        until(lambda: queue.run_state is RunState.STOPPING and (caplog.messages or not is_told))

    with suppress(error), make_queue(work=work) as queue:
        queue.enqueue(Work())
        began.wait()
        raise error

    advice = "press Ctrl+C again to stop at once, or limit this wait with stop_grace="
    assert caplog.messages == [f"waiting for 1 running task of 'work'; {advice}"] * is_told


def test_ctrl_c_in_an_idle_block_gets_no_word(make_queue, monkeypatch, caplog):
    """S13.4."""
    monkeypatch.setattr("durable_queue._api.threads.exiting.QUIET_SECONDS", 0)

    with suppress(KeyboardInterrupt), make_queue():
        raise KeyboardInterrupt

    assert caplog.messages == []


def test_ctrl_c_leaves_nothing_half_done(make_queue):
    """S13.4: the caller is interrupted, the step that was under way is stored whole, and the queue goes on."""
    storage = Interrupting()
    queue = make_queue(storage)
    queue.start(paused=True)
    storage.is_armed = True

    with pytest.raises(KeyboardInterrupt):
        queue.enqueue_chain([Work(1), Work(2)])

    assert [(task.payload["n"], task.status) for task in queue.get_tasks()] == [
        (1, TaskStatus.PENDING),
        (2, TaskStatus.WAITING),
    ]
    queue.resume()
    assert queue.wait(queue.enqueue(Work(3))).result == 3


def test_ctrl_c_cancels_what_was_waited_for(queue):
    """S13.4: nothing goes on behind the back of an interrupted caller."""
    was_cancelled = threading.Event()

    async def wait():
        interrupt()
        try:
            await asyncio.Event().wait()
        finally:
            was_cancelled.set()

    with queue:
        with pytest.raises(KeyboardInterrupt):
            queue.call(wait())
        assert was_cancelled.wait(30)
        assert queue.drain().waiting == 0


def test_ctrl_c_that_does_not_end_a_wait_is_handled(queue):
    """S13.4: as when it comes just before the wait; here another thread gets the signal."""

    async def wait():
        # Given to this thread, the signal leaves the wait of the main thread as it is.
        signal.raise_signal(signal.SIGINT)
        await asyncio.Event().wait()

    with pytest.raises(KeyboardInterrupt):
        queue.call(wait())


def test_ctrl_c_at_the_moment_of_a_call(queue):
    """S13.4: the same when the interruption comes before the caller has begun to wait."""
    queue.start(paused=True)
    task_id = queue.enqueue(Work())

    async def calls():
        # The cancellation takes effect one turn later.
        await asyncio.sleep(0)
        return sum(task.get_name() == "durable_queue call" for task in asyncio.all_tasks())

    loop = queue.call(running_loop())
    post = loop.call_soon_threadsafe

    def post_and_interrupt(*callback):
        loop.call_soon_threadsafe = post
        post(*callback)
        raise KeyboardInterrupt

    loop.call_soon_threadsafe = post_and_interrupt
    with pytest.raises(KeyboardInterrupt):
        queue.wait(task_id)

    assert queue.call(calls()) == 1, "only the one that counts"


def test_ctrl_c_while_the_queue_is_closed(make_queue):
    """S13.4: the stop goes on, and a second close waits for it, with less patience if it likes."""
    seen = []

    async def work(task, context):
        try:
            while queue.run_state is not RunState.STOPPING:  # noqa: ASYNC110 - no event announces it
                await asyncio.sleep(0)
            interrupt()
            await asyncio.Event().wait()
        finally:
            seen.append("ended")

    queue = make_queue(work=work, clock=None)
    queue.start()
    task_id = queue.enqueue(Work())
    with pytest.raises(KeyboardInterrupt):
        queue.close()
    assert not queue.is_closed
    assert queue.get_task(task_id).status is TaskStatus.RUNNING
    queue.close(grace=timedelta(0))

    assert (seen, queue.is_closed) == (["ended"], True)


@pytest.mark.parametrize(
    "error", [SystemExit(3), KeyboardInterrupt()], ids=lambda error: type(error).__name__
)
def test_a_handler_that_ends_the_loop(make_queue, file, error):
    """S13.7: callers are told, threads end, and the next start recovers the task, as after a crash."""

    def leave(task, context):
        raise error

    queue = make_queue(SqliteQueueStorage(file), leave)
    queue.start(paused=True)
    task_id = queue.enqueue(Work(5))
    queue.resume()
    with pytest.raises(QueueClosedError, match=type(error).__name__) as caught:
        queue.wait(task_id)
    assert caught.value.__cause__ is error
    with pytest.raises(QueueClosedError, match=type(error).__name__):
        queue.counts()
    queue.close()
    assert loops() == []

    after = make_queue(SqliteQueueStorage(file), work=None)
    after.register(Work, lambda task, context: task.n, rerun_interrupted=True)
    with after:
        assert after.get_task(task_id).interruptions == 1


def test_ctrl_c_while_the_thread_begins(make_queue, file, monkeypatch):
    """S13.4: the queue goes on with the thread that the interrupted caller has begun."""
    queue = make_queue(SqliteQueueStorage(file))
    start = threading.Thread.start

    def start_and_interrupt(thread):
        start(thread)
        if thread.name == "durable_queue loop":
            monkeypatch.undo()
            raise KeyboardInterrupt

    monkeypatch.setattr(threading.Thread, "start", start_and_interrupt)
    with pytest.raises(KeyboardInterrupt):
        queue.enqueue(Work(1))

    queue.start()
    assert queue.wait(queue.enqueue(Work(2))).result == 2


def test_ctrl_c_keeps_no_lock(queue):
    """S13.4: the event loop waits for no lock that an interrupted caller had just taken."""
    queue.start()

    def interrupt(frame, event, _):
        # The standard library's conditions take their lock in a method, and Python looks for signals at its end.
        is_taking = frame.f_code.co_name == "__enter__" and frame.f_globals["__name__"] == "threading"
        if is_taking and event == "return":
            sys.settrace(None)
            raise KeyboardInterrupt
        return interrupt if is_taking else None

    before = sys.gettrace()
    sys.settrace(interrupt)
    try:
        with suppress(KeyboardInterrupt):
            queue.counts()
    finally:
        sys.settrace(before)

    assert queue.counts()[TaskStatus.PENDING] == 0


@pytest.mark.skipif(not hasattr(signal, "SIGUSR1"), reason="needs a signal that nobody uses")
def test_a_signal_handler_uses_the_queue_while_it_is_opened(make_queue, file):
    """S13.1: whatever the main thread is waiting for."""
    handled = threading.Event()

    class Signalling(SqliteQueueStorage):
        async def __aenter__(self):
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)
            assert handled.wait(60)
            return await super().__aenter__()

    queue = make_queue(Signalling(file))
    stored = []

    def enqueue(*_):
        handled.set()
        stored.append(queue.enqueue(Work(1)))

    before = signal.signal(signal.SIGUSR1, enqueue)
    try:
        stored.append(queue.enqueue(Work(2)))
    finally:
        signal.signal(signal.SIGUSR1, before)

    assert {task.id for task in queue.get_tasks()} == set(stored)
    assert len(stored) == 2


def test_a_call_that_comes_while_a_failed_start_closes_the_storage(make_queue, file):
    """S13.2: it waits, and opens the storage again."""
    late = []

    class Slow(SqliteQueueStorage):
        async def close(self):
            if not late:
                late.append(others.submit(lambda: queue.enqueue(Work(1))))
                # It has to wait for this; whoever did not would be done by then.
                await asyncio.wait([asyncio.wrap_future(late[0])], timeout=0.2)
            await super().close()

    with make_queue(SqliteQueueStorage(file)), ThreadPoolExecutor() as others:
        queue = make_queue(Slow(file))
        with pytest.raises(QueueInUseError):
            queue.start()

        assert queue.get_task(late[0].result()) is not None


def test_a_signal_handler_that_raises_while_the_storage_is_opened(make_queue, file):
    """S13.4: its exception ends the wait as Ctrl+C does, and the next call finds the storage open."""
    was_raised = threading.Event()

    class Slow(SqliteQueueStorage):
        async def __aenter__(self):
            while sys._current_frames()[threading.main_thread().ident].f_code.co_name != "_sleep":  # noqa: ASYNC110
                await asyncio.sleep(0)
            interrupt()
            was_raised.wait()
            return await super().__aenter__()

    queue = make_queue(Slow(file))
    before = signal.signal(signal.SIGINT, lambda *_: 1 / 0)
    try:
        with pytest.raises(ZeroDivisionError):
            queue.counts()
    finally:
        signal.signal(signal.SIGINT, before)
        was_raised.set()
    assert queue.get_tasks() == []
