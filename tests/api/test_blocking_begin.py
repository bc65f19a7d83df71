"""Calls that do not hold their thread, and a blocking queue beside a consumer."""

import asyncio
import gc
import threading
from concurrent.futures import wait
from contextlib import suppress

import pytest

from durable_queue import (
    BlockingQueue,
    MemoryQueueStorage,
    QueueClosedError,
    QueueStateError,
    RunState,
    TaskNotFoundError,
)
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.support import Work


def test_a_future_has_the_answer_or_the_error():
    with BlockingQueue(MemoryQueueStorage()) as queue:
        queue.register(Work, lambda task, context: task.n)
        queue.pause()
        future = queue.begin(queue.asynchronous.result(queue.enqueue(Work(4))))
        assert isinstance(queue.begin(queue.asynchronous.cancel("unknown")).exception(30), TaskNotFoundError)
        assert not future.done()
        queue.resume()
        assert future.result(30) == 4
        with pytest.raises(TypeError, match="asynchronous"):
            queue.begin(queue.counts())


def test_a_future_ends_when_it_is_cancelled_or_the_queue_is_closed():
    began, ended = threading.Event(), threading.Event()

    async def endless():
        try:
            began.set()
            await asyncio.Event().wait()
        finally:
            ended.set()

    with BlockingQueue(MemoryQueueStorage()) as queue:
        future = queue.begin(endless())
        assert (began.wait(30), future.cancel(), ended.wait(30)) == (True, True, True)
        future = queue.begin(endless())
    assert isinstance(future.exception(30), QueueClosedError)
    with pytest.raises(QueueClosedError):
        queue.begin(endless())


@pytest.mark.medium
def test_a_standby_steers_and_then_takes_over(tmp_path):
    """S19.1, S19.3: in a database that is shared with an application."""
    first, second = (
        BlockingQueue(SqliteQueueStorage(tmp_path / "a.db", shared=True), standby=True) for _ in "ab"
    )
    first.register(Work, lambda task, context: context.hand_off("r"))
    second.register(Work, lambda task, context: "second")
    with first, second:
        task_id = first.enqueue(Work())
        first.drain()
        first.report_progress(task_id, 0.25)
        assert (second.run_state, second.hold(group="none")) == (RunState.STANDBY, 0)
        assert second.progress_of(task_id).fraction == 0.25
        assert second.cancel(task_id)
        first.close()
        assert second.result(second.retry(task_id)) == "second"


async def save(error):
    if error:
        raise error("a secret")


@pytest.mark.parametrize(
    ("error", "read", "is_logged"),
    [
        (KeyError, None, True),
        (KeyError, "result", False),
        (KeyError, "exception", False),
        (QueueClosedError, None, False),
        (QueueStateError, None, False),
        (asyncio.CancelledError, None, False),
        (None, None, False),
    ],
)
def test_an_error_that_nobody_has_read_is_logged(caplog, error, read, is_logged):
    """S13.1, S1.8."""
    with BlockingQueue(MemoryQueueStorage()) as queue:
        future = queue.begin(save(error))
        assert wait([future], 30).done
    if read:
        with suppress(KeyError):
            getattr(future, read)()

    del future
    at_once = caplog.messages
    gc.collect()

    warning = "save has raised KeyError, and nobody has read that error; call result() on the future that begin returns"
    assert at_once == caplog.messages == [warning] * is_logged
