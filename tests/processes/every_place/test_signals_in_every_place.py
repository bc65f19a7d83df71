"""Real signals meet a function whose subprocess is writing a file. No such signal reaches a cluster."""

import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import pytest

from tests.core.engine.common import assert_task
from tests.helpers.platforms import needs_signals
from tests.helpers.waiting import DEADLINE, until
from tests.processes.every_place import service

pytestmark = [pytest.mark.slow, needs_signals]


@contextmanager
def half_way(folder, place):
    """Give the process of a service once half of the film is written, and wait for its end."""
    command, film = [sys.executable, "-m", service.__name__, folder, place], folder / "film"
    with subprocess.Popen(command, cwd=Path(__file__).parents[3], stdout=subprocess.PIPE) as process:
        try:
            until(lambda: film.exists() and film.read_text())
            yield process
            assert process.wait(DEADLINE) == 0
        finally:
            (folder / "go on").touch()
            process.kill()


@pytest.mark.parametrize("name", ["coroutine", "thread", "process"])
def test_sigterm_for_all_processes_leaves_no_task_completed_with_half_a_file(tmp_path, name):
    """S30.8: a service manager signals the service first, and then all that it has started."""
    with half_way(tmp_path, name) as process:
        for one in [psutil.Process(process.pid), *psutil.Process(process.pid).children(recursive=True)]:
            with suppress(psutil.NoSuchProcess):
                one.terminate()

    queue, task_id = service.open_queue(tmp_path, name)
    assert_task(queue.get_task(task_id), "pending", attempts=0)
    with queue:
        assert queue.result(task_id).read_text() == "half\nrest\n"


def test_ctrl_c_repeats_no_function_in_a_process(tmp_path):
    """S30.8: a terminal does not signal the subprocesses of a pool, so the file is whole."""
    with half_way(tmp_path, "process") as process:
        process.send_signal(signal.SIGINT)
        assert process.stdout.readline() == b"stopping\n"
        (tmp_path / "go on").touch()

    queue, task_id = service.open_queue(tmp_path, "process")
    assert_task(queue.get_task(task_id), "completed", attempts=1)
    queue.close()
