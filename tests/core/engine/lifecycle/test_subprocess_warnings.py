"""What a stop and a signal mean for functions that use `subprocess` directly."""

import subprocess
import threading
from contextlib import ExitStack
from pathlib import Path

import psutil
import pytest

from durable_queue import BlockingQueue, MemoryQueueStorage, TaskContext, task
from durable_queue._core.engine.lifecycle import lifecycle
from durable_queue._core.engine.queue_base import engine_of
from tests.core.engine.common import NOW, assert_task
from tests.helpers.platforms import needs_linux, needs_posix
from tests.helpers.waiting import DEADLINE, until

pytestmark = pytest.mark.medium


@needs_linux
@pytest.mark.parametrize("subprocess_of_function", ["runs", "has ended", "none"])
def test_a_stop_warns_only_if_an_abandoned_function_has_a_running_subprocess(
    caplog, monkeypatch, subprocess_of_function
):
    """The application's own subprocess does not count."""
    monkeypatch.setattr(lifecycle, "CLEANUP_GRACE", NOW)
    began, released = threading.Event(), threading.Event()

    @task
    def convert() -> None:
        with ExitStack() as stack:
            if subprocess_of_function != "none":
                child = stack.enter_context(subprocess.Popen(["cat"], stdin=subprocess.PIPE))
            if subprocess_of_function == "has ended":
                child.stdin.close()
                until(lambda: psutil.Process(child.pid).status() == psutil.STATUS_ZOMBIE)
            began.set()
            released.wait(DEADLINE)

    with (
        subprocess.Popen(["cat"], stdin=subprocess.PIPE),
        BlockingQueue(MemoryQueueStorage(), tasks=[convert]) as queue,
    ):
        task_id = queue.enqueue(convert.bind())
        assert began.wait(DEADLINE)
        queue.stop(grace=0)
        released.set()
        assert_task(queue.get_task(task_id), "running")

    warnings = [(task_id in text, "popen" in text) for text in caplog.messages]
    assert warnings == [(True, True)] * (subprocess_of_function == "runs")


@needs_linux
def test_a_stop_does_not_warn_of_a_subprocess_that_an_earlier_task_has_left(caplog, monkeypatch):
    """`multiprocessing` leaves its resource tracker, as a child of the thread."""
    monkeypatch.setattr(lifecycle, "CLEANUP_GRACE", NOW)
    left, began, released = [], threading.Event(), threading.Event()

    @task
    def work() -> None:
        if left:
            began.set()
            released.wait(DEADLINE)
        else:
            left.append(subprocess.Popen(["cat"], stdin=subprocess.PIPE))

    with BlockingQueue(MemoryQueueStorage(), tasks=[work]) as queue:
        queue.wait(queue.enqueue(work.bind()))
        queue.enqueue(work.bind(), delay=0.5)
        assert began.wait(DEADLINE)
        queue.stop(grace=0)
        released.set()
    left[0].communicate()

    assert caplog.messages == []


@needs_posix
def test_ctrl_c_does_not_repeat_a_task_whose_program_has_an_accepted_status():
    """S34.4: the signal cannot reach the program."""
    calls = []

    @task
    def compare() -> Path:
        calls.append(1)
        engine_of(queue.asynchronous).consumer.interruptions.notice_signal(is_ctrl_c=True)
        with TaskContext.current().popen(["false"], check=False):
            return Path("differences")

    with BlockingQueue(MemoryQueueStorage(), tasks=[compare]) as queue:
        assert_task(queue.wait(queue.enqueue(compare.bind())), "completed")

    assert calls == [1]


@needs_posix
@pytest.mark.parametrize(
    ("result", "reruns", "count"), [(Path("film"), None, 2), (Path("film"), False, 1), (None, None, 1)]
)
def test_after_sigterm_only_a_call_that_returns_a_path_is_repeated(result, reruns, count):
    """S30.8: and not if it must not run twice."""
    calls = []

    @task(rerun_interrupted=reruns)
    def convert() -> Path | None:
        if not calls:
            subprocess.run(["true"], check=True)
            engine_of(queue.asynchronous).consumer.interruptions.notice_signal(is_ctrl_c=False)
        calls.append(1)
        return result

    with BlockingQueue(MemoryQueueStorage(), tasks=[convert]) as queue:
        assert_task(queue.wait(queue.enqueue(convert.bind())), "completed", attempts=1)

    assert len(calls) == count


@needs_posix
def test_a_program_from_popen_does_not_hide_another_subprocess():
    """S34.4: after Ctrl+C the call is still repeated."""
    calls = []

    @task
    def convert() -> Path:
        if not calls:
            engine_of(queue.asynchronous).consumer.interruptions.notice_signal(is_ctrl_c=True)
            subprocess.run(["false"], check=False)
        calls.append(1)
        with TaskContext.current().popen(["true"]):
            return Path("film")

    with BlockingQueue(MemoryQueueStorage(), tasks=[convert]) as queue:
        queue.wait(queue.enqueue(convert.bind()))

    assert len(calls) == 2
