"""What a signal means for a function whose subprocess it may have ended, even before the main thread has woken."""

import signal
import subprocess
import threading
from contextlib import closing, nullcontext, suppress
from pathlib import Path
from typing import Any

import pytest

from durable_queue import (
    BlockingQueue,
    MemoryQueueStorage,
    QueueClosedError,
    TaskContext,
    stop_on_signals,
    task,
)
from durable_queue._api.threads import loop_thread
from durable_queue._core.engine.attempts import interruptions
from durable_queue._core.engine.queue_base import engine_of
from tests.core.engine.common import assert_task
from tests.helpers.platforms import needs_posix
from tests.helpers.waiting import DEADLINE, until

pytestmark = [pytest.mark.medium, needs_posix]

FILM = Path("film")


@task
def upload(film: Path | int) -> None: ...


@pytest.fixture(autouse=True)
def _no_help_from_timeouts(monkeypatch):
    monkeypatch.setattr(interruptions, "_ANSWER_WITHIN", DEADLINE)
    monkeypatch.setattr(loop_thread, "_WAKE_SECONDS", DEADLINE)


def task_after_signal(number, function, *, handles_signals=True, **options):
    """Return the task of a function that a signal has met at its end, once the queue has stopped.

    The signal arrives in the thread of the function. So the main thread sleeps on, as it may on a busy machine.
    """
    storage, may_begin = MemoryQueueStorage(), threading.Event()

    @task(**options)
    def signalled() -> Any:
        assert may_begin.wait(DEADLINE)
        result = function()
        signal.raise_signal(number)
        return result

    async def let_it_run():
        may_begin.set()
        await queue.asynchronous.wait(task_id, timeout=DEADLINE)

    with (
        suppress(QueueClosedError, KeyboardInterrupt),
        BlockingQueue(storage, tasks=[signalled, upload]) as queue,
        stop_on_signals(queue) if handles_signals else nullcontext(),
    ):
        task_id = queue.enqueue(signalled.bind())
        queue.call(let_it_run())
    with closing(BlockingQueue(storage)) as queue:
        return queue.get_task(task_id)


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


@pytest.mark.parametrize("spawns", [False, True])
@pytest.mark.parametrize(("argument", "is_repeated"), [(FILM, True), (1, False)])
def test_a_path_that_is_passed_to_another_task_counts_too(spawns, argument, is_repeated):
    """S30.8."""

    def convert():
        subprocess.run(["true"], check=True)
        if not spawns:
            return upload.bind(argument).output
        TaskContext.current().spawn(upload.bind(argument))
        return None

    assert (task_after_signal(signal.SIGTERM, convert).status == "pending") is is_repeated


@pytest.mark.parametrize("catches", [False, True])
@pytest.mark.parametrize(
    ("result", "signal_comes", "runs"), [(FILM, "during", 2), (FILM, "before", 2), ("sent", "during", 1)]
)
def test_a_step_that_returns_a_path_is_not_stored(caplog, result, signal_comes, runs, catches):
    """S30.8: the next attempt would take half a file from it. A second signal may follow an earlier one."""
    calls = []

    def signal_once(when):
        if when == signal_comes and not calls:
            engine_of(queue.asynchronous).consumer.interruptions.notice_signal(is_ctrl_c=False)

    def convert():
        signal_once("during")
        calls.append(subprocess.run(["true"], check=True))
        return result

    @task
    def publish() -> None:
        context = TaskContext.current()
        signal_once("before")
        with suppress(Exception) if catches else nullcontext():
            context.call(context.step("convert", convert))

    with BlockingQueue(MemoryQueueStorage(), tasks=[publish]) as queue:
        task_id = queue.enqueue(publish.bind())
        until(lambda: calls)
        queue.stop()
        queue.start()

        assert_task(queue.wait(task_id, timeout=DEADLINE), "completed", attempts=1, interruptions=0)
    assert len(calls) == runs
    assert ("will be repeated" in caplog.text) is (runs == 2)


def test_a_step_that_catches_the_error_of_a_spoiled_step_is_not_stored():
    """S30.8."""
    calls = []

    def convert():
        calls.append(subprocess.run(["true"], check=True))
        if len(calls) == 1:
            engine_of(queue.asynchronous).consumer.interruptions.notice_signal(is_ctrl_c=True)
        return FILM

    async def convert_or_skip():
        with suppress(Exception):
            return await TaskContext.current().step("convert", convert)
        return "skipped"

    @task
    async def publish() -> Path | str:
        return await TaskContext.current().step("all", convert_or_skip)

    with BlockingQueue(MemoryQueueStorage(), tasks=[publish]) as queue:
        task_id = queue.enqueue(publish.bind())
        until(lambda: calls)
        queue.stop()
        queue.start()

        assert queue.result(task_id, timeout=DEADLINE) == FILM


def test_a_signal_counts_for_a_running_call_although_the_program_goes_on():
    """S30.8: as when the loop over `run_each` catches the KeyboardInterrupt."""
    calls = []

    @task
    def convert() -> Path:
        calls.append(subprocess.run(["true"], check=True))
        if len(calls) == 1:
            interruptions = engine_of(queue.asynchronous).consumer.interruptions
            interruptions.notice_signal(is_ctrl_c=True)
            interruptions.forget_signal()
        return FILM

    with BlockingQueue(MemoryQueueStorage(), tasks=[convert]) as queue:
        queue.result(queue.enqueue(convert.bind()), timeout=DEADLINE)

    assert len(calls) == 2


def test_ctrl_c_needs_no_stop_on_signals(monkeypatch):
    """S30.8: the KeyboardInterrupt takes the place of the main thread's answer."""
    monkeypatch.setattr(interruptions, "_ANSWER_WITHIN", 2)

    def convert():
        subprocess.run(["true"], check=True)
        return FILM

    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        assert_task(task_after_signal(signal.SIGINT, convert, handles_signals=False), "pending")
    finally:
        signal.signal(signal.SIGINT, before)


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


def test_without_a_signal_no_function_waits_for_the_main_thread_for_long():
    """Neither while that thread waits in the queue, nor while it does something else."""
    has_run = threading.Event()

    @task
    def convert() -> Path:
        subprocess.run(["true"], check=True)
        return FILM

    @task
    def publish(film: Path) -> None:
        has_run.set()

    with BlockingQueue(MemoryQueueStorage(), tasks=[convert, publish]) as queue, stop_on_signals(queue):
        assert queue.result(queue.enqueue(convert.bind()), timeout=DEADLINE / 2) == FILM
        queue.enqueue(publish.bind(convert.bind().output))
        assert has_run.wait(DEADLINE / 2)


def test_a_queue_that_was_started_again_goes_on_after_a_further_signal():
    """S13.11: a program with its own handler keeps an open queue, and only the first signal stops it."""

    @task
    def work() -> int:
        return 1

    before = signal.signal(signal.SIGINT, lambda *_: None)
    try:
        with BlockingQueue(MemoryQueueStorage(), tasks=[work]) as queue, stop_on_signals(queue) as stopping:
            signal.raise_signal(signal.SIGINT)
            until(stopping._stopping.done)
            queue.start()
            signal.raise_signal(signal.SIGINT)
            task_id = queue.enqueue(work.bind())

            until(lambda: queue.get_task(task_id).result == 1)
    finally:
        signal.signal(signal.SIGINT, before)
