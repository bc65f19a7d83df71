"""What ends a program counts against no task that has not caused it."""

import asyncio
import signal
import sys
import threading
from contextlib import nullcontext, suppress

import pytest

from durable_queue import DurableQueue, QueueClosedError, RunState, stop_on_signals
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.common import assert_task
from tests.helpers.support import Work
from tests.helpers.waiting import eventually, until

pytestmark = pytest.mark.medium


@pytest.fixture(autouse=True)
def _as_in_a_terminal():
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


def failing_during_stop(queue, began):
    async def run(task, context):
        began.set()
        await eventually(lambda: queue.run_state is RunState.STOPPING)
        raise ValueError("its tool has gone")

    return run


def recovered(make_queue, file):
    queue = make_queue(SqliteQueueStorage(file), rerun_interrupted=True)
    queue.start(paused=True)
    return queue.get_tasks()


@pytest.mark.parametrize("how", ["signal", "KeyboardInterrupt", "exit after it", "other error"])
def test_a_failure_while_a_block_is_left(make_queue, file, how):
    """S7.10: only a signal makes it an interruption."""
    queue, began = make_queue(SqliteQueueStorage(file), work=None), threading.Event()
    queue.register(Work, failing_during_stop(queue.asynchronous, began), rerun_interrupted=True)

    signals = stop_on_signals(queue) if how == "signal" else nullcontext()
    with suppress(KeyboardInterrupt, SystemExit, LookupError), queue, signals:
        queue.enqueue(Work())
        until(began.is_set)
        if how == "other error":
            raise LookupError
        try:
            signal.raise_signal(signal.SIGINT)
        except KeyboardInterrupt:
            if how == "exit after it":
                sys.exit(1)
            raise

    [task] = recovered(make_queue, file)
    assert_task(task, "failed" if how == "other error" else "pending", error_type="ValueError")


@pytest.mark.parametrize("is_ctrl_c", [True, False])
def test_a_failure_after_the_cancellation_of_asyncio_run(make_queue, file, is_ctrl_c):
    """S7.10: only the cancellation that stands for Ctrl+C makes it an interruption."""

    async def main():
        async with SqliteQueueStorage(file) as storage, DurableQueue(storage) as queue:
            began = asyncio.Event()
            queue.register(Work, failing_during_stop(queue, began), rerun_interrupted=True)
            await queue.enqueue(Work())
            await began.wait()
            if is_ctrl_c:
                signal.raise_signal(signal.SIGINT)
            else:
                asyncio.current_task().cancel()
            await asyncio.Event().wait()

    with pytest.raises(KeyboardInterrupt if is_ctrl_c else asyncio.CancelledError):
        asyncio.run(main())

    [task] = recovered(make_queue, file)
    assert_task(task, "pending" if is_ctrl_c else "failed", error_type="ValueError")


def test_a_new_start_forgets_ctrl_c(make_queue):
    """S7.10."""
    queue = make_queue(work=lambda task, context: 1 / 0, rerun_interrupted=True)
    queue.start()
    try:
        raise KeyboardInterrupt
    except KeyboardInterrupt:
        queue.stop()
    queue.start()

    assert_task(queue.wait(queue.enqueue(Work())), "failed", interruptions=0)


def test_system_exit_counts_only_against_the_tasks_that_raise_it(make_queue, file):
    """S5.4, S13.7: 0 and 1 exit together, 2 gives up when it is asked, 3 goes on, and 4 has no slot."""
    together, end = threading.Barrier(4), threading.Event()

    def run(task, context):
        together.wait()
        if task.n < 2:
            sys.exit(task.n)
        if task.n == 2:
            context.call(context.wait_cancelled())
        else:
            end.wait()

    queue = make_queue(SqliteQueueStorage(file), run, max_concurrent_tasks=4)
    ids = queue.enqueue_all([Work(n) for n in range(5)])
    queue.start()
    try:
        with pytest.raises(QueueClosedError, match="SystemExit"):
            queue.wait(ids[0])
        queue.close()
    finally:
        end.set()

    tasks = recovered(make_queue, file)
    assert [(task.status.value, task.attempts, task.interruptions) for task in tasks] == [
        ("pending", 0, interruptions) for interruptions in (1, 1, 0, 0, 0)
    ]
