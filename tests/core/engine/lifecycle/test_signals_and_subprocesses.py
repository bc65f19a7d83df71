"""What a signal means for a function whose subprocess it may have ended, even before the main thread has woken."""

import signal
import subprocess
import threading
from contextlib import closing
from pathlib import Path

import pytest

from durable_queue import BlockingQueue, MemoryQueueStorage, TaskContext, TaskStatus, stop_on_signals, task
from durable_queue._core.engine.attempts import interruptions
from durable_queue._core.engine.queue_base import engine_of
from tests.core.engine.common import assert_task
from tests.helpers.platforms import needs_posix
from tests.helpers.waiting import DEADLINE, until

pytestmark = [pytest.mark.medium, needs_posix]

FILM = Path("film")


def task_after_signal(number, function, **options):
    """Return the task of a function that a signal has met at its end, once the queue has stopped.

    The signal arrives in the thread of the function. So the main thread sleeps on, as it may on a busy machine.
    """
    storage, may_begin, is_stored = MemoryQueueStorage(), threading.Event(), threading.Event()

    @task(**options)
    def signalled() -> Path | None:
        assert may_begin.wait(DEADLINE)
        try:
            return function()
        finally:
            signal.raise_signal(number)

    def note_outcome(tx):
        if any(one.started_at and one.status is not TaskStatus.RUNNING for one in tx.records.values()):
            is_stored.set()

    with BlockingQueue(storage, tasks=[signalled]) as queue, stop_on_signals(queue) as stopping:
        engine_of(queue.asynchronous).notifier.watch_writes(note_outcome)
        task_id = queue.enqueue(signalled.bind())
        may_begin.set()
        assert is_stored.wait(DEADLINE)
        assert stopping.wait(timeout=DEADLINE) is number
    with closing(BlockingQueue(storage)) as queue:
        return queue.get_task(task_id)


@pytest.fixture(autouse=True)
def _wait_for_the_answer(monkeypatch):
    monkeypatch.setattr(interruptions, "_ANSWER_WITHIN", DEADLINE)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize(
    ("result", "reruns", "status"),
    [(FILM, None, "pending"), (FILM, False, "completed"), (None, None, "completed")],
)
def test_only_a_call_that_returns_a_path_is_repeated(number, result, reruns, status):
    """S30.8: and not if it must not run twice."""

    def convert():
        subprocess.run(["true"], check=True)
        return result

    assert_task(task_after_signal(number, convert, rerun_interrupted=reruns), status)


def test_an_error_after_the_end_of_a_subprocess_uses_up_no_attempt():
    """S7.10."""

    def convert():
        subprocess.run(["true"], check=True)
        raise ValueError("half a film")

    assert_task(task_after_signal(signal.SIGTERM, convert), "pending", attempts=0, interruptions=1)


@pytest.mark.parametrize(("has_other_subprocess", "status"), [(False, "completed"), (True, "pending")])
def test_a_program_from_popen_does_not_count_and_hides_no_other_subprocess(has_other_subprocess, status):
    """S34.4: the signal cannot reach that program."""

    def compare():
        if has_other_subprocess:
            subprocess.run(["false"], check=False)
        with TaskContext.current().popen(["false"], check=False):
            return FILM

    assert_task(task_after_signal(signal.SIGINT, compare), status)


def test_an_interrupted_call_does_not_start_again_before_the_stop_begins():
    """S13.9: the stop would wait for it."""

    @task
    def convert() -> None:
        engine_of(queue.asynchronous).consumer.interruptions.notice_signal(is_ctrl_c=False)
        raise ValueError("half a film")

    with BlockingQueue(MemoryQueueStorage(), tasks=[convert], max_interruptions=None) as queue:
        task_id = queue.enqueue(convert.bind())
        until(lambda: queue.get_task(task_id).interruptions)
        # These writes give the queue its chances to claim.
        others = [queue.enqueue(convert.bind()) for _ in range(3)]

        assert_task(queue.get_task(task_id), "pending", interruptions=1)
        assert [queue.get_task(one).started_at for one in others] == [None] * 3


def test_sigurg_is_given_back_and_left_to_a_program_that_uses_it():
    """S13.10."""
    heard = []

    @task
    def convert() -> Path:
        subprocess.run(["true"], check=True)
        return FILM

    def hear(*_):
        heard.append(1)

    with BlockingQueue(MemoryQueueStorage(), tasks=[convert]) as queue:
        with stop_on_signals(queue):
            assert queue.result(queue.enqueue(convert.bind()), timeout=DEADLINE / 2) == FILM
        assert signal.signal(signal.SIGURG, hear) is signal.SIG_DFL
        try:
            with stop_on_signals(queue):
                assert queue.result(queue.enqueue(convert.bind()), timeout=DEADLINE / 2) == FILM
                assert signal.getsignal(signal.SIGURG) is hear
        finally:
            signal.signal(signal.SIGURG, signal.SIG_DFL)

    assert heard == []
