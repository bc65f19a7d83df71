"""A `BlockingQueue` commits in its own loop while that has nothing else to do, and outlasts a stall there (S13.13)."""

import asyncio
import gc
import sqlite3
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from signal import SIGINT
from unittest.mock import patch

import pytest

from durable_queue import (
    DurableQueue,
    FakeQueueClock,
    RunState,
    StorageError,
    TaskCompleted,
    TaskEnqueued,
    TaskStatus,
    stop_on_signals,
)
from durable_queue._core.engine.queue_base import engine_of
from durable_queue.storage import run_inline
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._operations.writing import SHORT_CHANGES, SHORT_TEXT
from durable_queue_sqlite._session import Session
from tests.helpers.platforms import signal_main_thread
from tests.helpers.support import Anything, Other, Work
from tests.helpers.waiting import DEADLINE, until
from tests.sqlite.support import on_connection

pytestmark = pytest.mark.medium


class Disk:
    """Notes for each commit whether it is made in an event loop, and can make one stall."""

    def __init__(self):
        self.inline = []
        self._stalls = []

    def trace(self, statement):
        if statement == "COMMIT":
            self.inline.append(asyncio._get_running_loop() is not None)
            if self._stalls:
                began, ended = self._stalls.pop()
                began.set()
                assert ended.wait(DEADLINE)

    def is_inline(self, call):
        """Whether the commit of a call is made in the loop."""
        call()
        return self.inline[-1]

    @contextmanager
    def stalled(self, begin):
        """Call a function, and hold the next commit, which must be in the loop, during a block."""
        began, ended = threading.Event(), threading.Event()
        self._stalls.append((began, ended))
        self.end_stall = ended.set
        with ThreadPoolExecutor() as pool:
            beginning = pool.submit(begin)
            try:
                assert began.wait(DEADLINE)
                assert self.inline[-1]
                yield pool
            finally:
                ended.set()
            beginning.result()


# Commits are made in the loop whatever the real disk and the load of the machine.
fast_disk = patch("durable_queue_sqlite._connection.FAST_COMMIT", DEADLINE)


@pytest.fixture
def disk():
    return Disk()


@pytest.fixture
def calls():
    return []


@pytest.fixture
def open_queue(make_queue, file, disk, calls):
    def open_queue(clock=None, **options):
        storage = SqliteQueueStorage(file, synchronous="NORMAL")
        queue = make_queue(storage, lambda task, context: calls.append(task.n), clock=clock, **options)
        queue.call(on_connection(storage, lambda database: database.set_trace_callback(disk.trace)))
        return queue

    return open_queue


@pytest.fixture
def queue(open_queue):
    return open_queue()


@fast_disk
def test_enqueues_claims_and_outcomes_are_committed_in_the_loop(queue, disk):
    """S13.13: also while a caller waits with a timeout."""
    task_id = queue.enqueue(Work())
    queue.start()
    queue.wait(task_id, timeout=DEADLINE)
    disk.inline.clear()

    queue.enqueue(Work())
    queue.drain(timeout=DEADLINE)

    assert disk.inline == [True] * 3


@fast_disk
async def test_the_loop_of_an_application_never_commits(file, disk):
    """S13.13."""
    async with SqliteQueueStorage(file) as storage, DurableQueue(storage) as queue:
        await on_connection(storage, lambda database: database.set_trace_callback(disk.trace))
        queue.register(Work, lambda task, context: None)
        await queue.wait(await queue.enqueue(Work()))

    assert disk.inline == [False] * 3


@fast_disk
def test_each_loop_has_its_own_offer(queue, disk, make_queue):
    """S13.13."""
    make_queue(clock=None).counts()

    assert disk.is_inline(lambda: queue.enqueue(Work()))
    assert asyncio.run(run_inline(list)) is False


@pytest.mark.parametrize("kind", ["coroutine", "plain"])
@fast_disk
def test_not_while_a_handler_runs(queue, disk, kind):
    """S13.13: its timeout and its cancellation need the loop."""
    began = threading.Event()

    async def coroutine(task, context):
        began.set()
        await context.wait_cancelled()

    def plain(task, context):
        began.set()
        until(lambda: context.cancellation_requested)

    queue.register(Other, coroutine if kind == "coroutine" else plain)
    queue.start()
    task_id = queue.enqueue(Other())
    assert began.wait(DEADLINE)

    assert not disk.is_inline(lambda: queue.enqueue(Work(), delay=3600))
    queue.cancel(task_id)
    queue.drain()
    assert disk.is_inline(lambda: queue.enqueue(Work(), delay=3600))


@pytest.mark.parametrize("way", ["begin", "left behind"])
@fast_disk
def test_not_while_a_coroutine_of_the_application_is_in_flight(queue, disk, way):
    """S13.13."""
    over, tasks = asyncio.Event(), []

    async def wait():
        tasks.append(asyncio.current_task())
        await over.wait()

    async def leave_behind():
        tasks.append(asyncio.create_task(over.wait()))

    async def end():
        over.set()
        await tasks[0]

    queue.begin(wait()) if way == "begin" else queue.call(leave_behind())

    assert not disk.is_inline(lambda: queue.enqueue(Work()))
    queue.call(end())
    assert disk.is_inline(lambda: queue.enqueue(Work()))
    assert not disk.is_inline(lambda: queue.call(queue.asynchronous.enqueue(Work())))


@fast_disk
def test_a_task_that_nothing_can_wake_is_not_kept(queue, disk):
    """S13.13: asyncio lets the collector have it."""

    async def leave_behind():
        asyncio.create_task(asyncio.Event().wait())  # noqa: RUF006

    queue.call(leave_behind())
    queue.counts()
    gc.collect()

    assert disk.is_inline(lambda: queue.enqueue(Work()))


@fast_disk
def test_not_under_a_task_factory_of_the_application(queue, disk):
    """S13.13: the queue cannot see its tasks."""

    async def set_factory():
        asyncio.get_running_loop().set_task_factory(lambda loop, coro, **_: asyncio.Task(coro, loop=loop))

    queue.call(set_factory())

    assert not disk.is_inline(lambda: queue.enqueue(Work()))


@fast_disk
def test_not_while_a_signal_may_stop_the_queue(queue, disk):
    """S13.13, S13.9: its grace would begin only after a stall."""
    with stop_on_signals(queue):
        assert not disk.is_inline(lambda: queue.enqueue(Work()))

    assert disk.is_inline(lambda: queue.enqueue(Work()))


@fast_disk
def test_not_with_a_fake_clock(open_queue, disk):
    """S13.13: a caller could not watch its deadline."""
    queue = open_queue(FakeQueueClock())

    assert not disk.is_inline(lambda: queue.enqueue(Work()))


@fast_disk
def test_long_writes_go_to_the_thread(queue, disk):
    """S13.13."""
    queue.register(Anything)

    assert disk.is_inline(lambda: queue.enqueue_all([Work()] * SHORT_CHANGES))
    assert not disk.is_inline(lambda: queue.enqueue_all([Work()] * (SHORT_CHANGES + 1)))
    assert not disk.is_inline(lambda: queue.enqueue(Anything("x" * SHORT_TEXT)))


@fast_disk
def test_after_a_slow_commit_the_thread_takes_over_until_the_disk_is_fast_again(queue, disk, monkeypatch):
    """S13.13."""
    seconds = [0]

    def perf_counter():
        seconds.append(seconds[-1] + commit_seconds)
        return seconds[-1]

    timers = type("Timers", (), {"monotonic": time.monotonic, "perf_counter": perf_counter})
    monkeypatch.setattr("durable_queue_sqlite._session.time", timers)
    commit_seconds = 3 * DEADLINE
    inline = [disk.is_inline(lambda: queue.enqueue(Work())) for _ in range(3)]
    commit_seconds = 0
    inline += [disk.is_inline(lambda: queue.enqueue(Work())) for _ in range(3)]

    assert inline == [True, False, False, False, False, True]


@fast_disk
def test_a_lock_is_waited_for_in_the_thread(queue, disk, file):
    """S13.13: the loop goes on meanwhile, and the enqueue succeeds once the lock is free."""
    assert disk.is_inline(lambda: queue.enqueue(Work()))
    storage = engine_of(queue.asynchronous).storage.inner
    with closing(sqlite3.connect(file)) as other, ThreadPoolExecutor() as pool:
        other.execute("BEGIN IMMEDIATE")
        enqueueing = pool.submit(queue.enqueue, Work())
        until(lambda: not storage._connection._yielding.is_idle)

        assert queue.call(asyncio.sleep(0, "free")) == "free"
        other.commit()
        assert queue.get_task(enqueueing.result()).status is TaskStatus.PENDING
    assert disk.inline[-2:] == [True, False]


@fast_disk
def test_inline_calls_in_a_row_leave_the_loop_its_turns(queue, monkeypatch):
    """S13.13: otherwise a long purge would keep every other call out."""
    monkeypatch.setattr("durable_queue._api.threads.inline.TURN_EVERY", 0)
    turns = []

    async def run_until_a_turn():
        asyncio.get_running_loop().call_soon(turns.append, 1)
        return await run_inline(list), list(turns)

    assert queue._open().call(run_until_a_turn) == (True, [1])


@pytest.mark.parametrize(
    "wait",
    [
        lambda queue, task_id: queue.drain(timeout=0.01),
        lambda queue, task_id: queue.wait(task_id, timeout=0.01),
        pytest.param(lambda queue, task_id: queue.result(task_id, timeout=0), marks=pytest.mark.slow),
        pytest.param(lambda queue, task_id: queue.wait_all([task_id], timeout=0), marks=pytest.mark.slow),
        pytest.param(lambda queue, task_id: queue.wait_group("group", timeout=0), marks=pytest.mark.slow),
        pytest.param(
            lambda queue, task_id: list(queue.as_completed([task_id], timeout=0)), marks=pytest.mark.slow
        ),
    ],
    ids=["drain", "wait", "result", "wait_all", "wait_group", "as_completed"],
)
@fast_disk
def test_a_wait_times_out_during_a_stall(queue, disk, wait):
    """S13.13: and the queue goes on afterwards."""
    task_id = queue.enqueue(Work(), group="group")
    queue.start(paused=True)

    with disk.stalled(queue.resume), pytest.raises(TimeoutError):
        wait(queue, task_id)

    assert queue.wait(task_id).status is TaskStatus.COMPLETED


@fast_disk
def test_a_window_can_poll_during_a_stall(queue, disk):
    """S13.13, S13.5: what was delivered before is there, once."""
    events, ends = queue.subscribe(TaskEnqueued), queue.subscribe(TaskCompleted)
    first, second = queue.enqueue(Work()), queue.enqueue(Work())
    queue.start(paused=True)

    with disk.stalled(queue.resume):
        assert events.get(timeout=0).task_id == first
        assert [event.task_id for event in events.take()] == [second]
        assert (queue.progress(), queue.progress_of(first), queue.concurrency_decisions) == ({}, None, [])
        with pytest.raises(TimeoutError):
            ends.get(timeout=0.01)

    assert [ends.get().task_id, ends.get().task_id] == [first, second]
    assert events.take() == []


@fast_disk
def test_a_subscription_begins_and_ends_during_a_stall(queue, disk):
    """S13.13, S13.4: so Ctrl+C leaves its block at once."""
    with disk.stalled(lambda: queue.enqueue(Work())), queue.subscribe() as left:
        staying = queue.subscribe()

    assert [type(event) for event in staying.take()] == [TaskEnqueued]
    assert left.take() == []


@fast_disk
def test_a_reader_that_has_timed_out_during_a_stall_can_read_again_at_once(queue, disk):
    """S13.13, S13.5: its first call has not left the loop yet."""
    ends, task_id = queue.subscribe(TaskCompleted), queue.enqueue(Work())
    queue.start(paused=True)

    with disk.stalled(queue.resume) as pool:
        with pytest.raises(TimeoutError):
            ends.get(timeout=0)
        waiting = len(queue._thread._loop._ready)
        reading = pool.submit(ends.get)
        until(lambda: len(queue._thread._loop._ready) > waiting)

    assert reading.result().task_id == task_id


@fast_disk
def test_a_signal_handler_that_interrupts_a_fallback_can_use_the_queue(queue, disk, monkeypatch):
    """S13.13: the loop does not wait for it for ever."""
    monkeypatch.setattr("durable_queue._api.threads.inline.FALLBACK_SECONDS", 0.01)
    with disk.stalled(lambda: queue.enqueue(Work())):

        def interrupted():
            disk.end_stall()
            return queue.counts()

        counts = until(lambda: queue._thread._inline.if_stalled(interrupted)).value

    assert counts[TaskStatus.PENDING] == 1


@fast_disk
def test_a_write_that_meets_a_lock_after_its_commit_is_not_repeated(queue, disk, monkeypatch):
    """S13.13: it would conflict with itself."""

    def ensure_log(session):
        if disk.inline:
            monkeypatch.setattr(Session, "ensure_log", lambda session: False)
            raise StorageError("the log of another file is in use", kind="locked")

    monkeypatch.setattr(Session, "ensure_log", ensure_log)
    with pytest.raises(StorageError):
        queue.enqueue(Work())

    assert disk.inline == [True]


@fast_disk
def test_ctrl_c_ends_a_wait_during_a_stall(queue, disk):
    """S13.4, S13.13: the write under way is stored whole."""
    with disk.stalled(lambda: queue.enqueue_all([Work()] * 3)) as pool, pytest.raises(KeyboardInterrupt):  # noqa: PT012
        pool.submit(lambda: (until(lambda: len(queue._thread._pending) == 2), signal_main_thread(SIGINT)))
        queue.counts()

    assert queue.counts()[TaskStatus.PENDING] == 3


@pytest.mark.parametrize("method", ["stop", "close"])
@fast_disk
def test_no_handler_starts_after_a_grace_that_has_ended_during_a_stall(open_queue, disk, calls, method):
    """S7.11, S13.13: the claim that was being written is put back."""
    queue = open_queue()
    task_id = queue.enqueue(Work())
    queue.start(paused=True)

    with disk.stalled(queue.resume) as pool:
        waiting = len(queue._thread._loop._ready)
        stopping = pool.submit(getattr(queue, method), grace=0.05)
        until(lambda: len(queue._thread._loop._ready) > waiting)
        with pytest.raises(TimeoutError):
            queue.drain(timeout=0.1)

    assert stopping.result() == ([task_id] if method == "stop" else None)
    assert (calls, queue.run_state) == ([], RunState.IDLE)
    task = open_queue().get_task(task_id)
    assert (task.status, task.attempts) == (TaskStatus.PENDING, 0)
