"""What a stop and a signal mean for functions that use `subprocess` directly."""

import subprocess
import threading
from contextlib import ExitStack

import psutil
import pytest

from durable_queue import BlockingQueue, MemoryQueueStorage, task
from durable_queue._core.engine.lifecycle import lifecycle
from tests.core.engine.common import NOW, assert_task
from tests.helpers.platforms import needs_linux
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
