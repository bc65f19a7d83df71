"""`ensure_worker`, with real processes."""

import math
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path

import pytest

from durable_queue import DurableQueueError, MemoryQueueStorage, QueueStateError
from durable_queue._worker.launcher import Launch
from durable_queue._worker.state import WorkerState
from durable_queue.testing import make_context
from durable_queue_sqlite import SqliteQueueStorage
from tests.docs.quiet import python_path
from tests.helpers.platforms import (
    FOR_INTERPRETER,
    INTERPRETER,
    IS_WINDOWS,
    needs_pty,
    needs_symlinks,
    needs_windows,
)
from tests.helpers.waiting import DEADLINE, until

pytestmark = pytest.mark.slow

TOOL = """
import os, sys, time
from pathlib import Path
from durable_queue import BlockingQueue, task

@task
def job(lines: int) -> None:
    print("line of output\\n" * lines + "begun \\u4e16")
    while Path("stay").exists():
        time.sleep(0.01)
    print("ended")

with BlockingQueue("queue.db", tasks=[job], start=False) as queue:
    if sys.argv[1] == "work":
        Path(f"worker-{os.getpid()}").touch()
        while Path("slow").exists():
            time.sleep(0.01)
        queue.work_until_done()
    else:
        queue.enqueue(job.bind(int(sys.argv[2])))
        if sys.argv[1] == "add":
            queue.ensure_worker([sys.executable, __file__, "work"])
"""
FAILING_START = """
import asyncio, os
from durable_queue import BlockingQueue
from durable_queue_sqlite import SqliteQueueStorage

class Failing(SqliteQueueStorage):
    async def changes_elsewhere(self):
        while os.path.exists("stay"):
            await asyncio.sleep(0.01)
        raise ValueError("cannot start")

with BlockingQueue(Failing("queue.db"), start=False) as queue:
    queue.work_until_done()
"""
WORK = [sys.executable, "tool.py", "work"]
LOG, STAY = Path("queue.db.log"), Path("stay")


@pytest.fixture
def queue(make_queue, tmp_path, monkeypatch):
    """A queue on the tool's file. A task of the tool runs for as long as the file `stay` exists."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", python_path())
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    # Every test of this file needs it, because a busy machine may start Python slowly.
    monkeypatch.setattr("durable_queue._worker.launcher.PATIENCE", DEADLINE)
    Path("tool.py").write_text(TOOL)
    STAY.touch()
    yield (queue := make_queue("queue.db", clock=None))
    STAY.unlink(missing_ok=True)
    until(lambda: queue.consumer() is None)


def tool(*words):
    """Run the tool and read its output to the end, as ``$(tool add)`` does."""
    subprocess.run([sys.executable, "tool.py", *words], capture_output=True, check=True, timeout=DEADLINE)


def workers():
    return len(list(Path().glob("worker-*")))


def finish(queue):
    STAY.unlink()
    until(lambda: queue.counts()["completed"] and queue.consumer() is None)


def test_the_worker_outlives_the_tool_and_the_next_call_replaces_a_killed_one(queue):
    """S13.20."""
    tool("add", "0")
    until(lambda: b"begun" in LOG.read_bytes())
    os.kill(queue.consumer().pid, signal.SIGTERM)
    until(lambda: queue.consumer() is None)
    queue.ensure_worker(WORK)
    assert queue.consumer() is not None
    finish(queue)
    assert [line[:5] for line in LOG.read_bytes().splitlines()] == [b"begun", b"begun", b"ended"]
    assert IS_WINDOWS or LOG.stat().st_mode & 0o777 == 0o600


@needs_pty
def test_the_worker_outlives_its_terminal(queue):
    """S13.20: when the shell of a terminal ends, its process group gets SIGHUP."""
    in_terminal = "import pty, sys; pty.spawn([sys.executable, 'tool.py', 'add', '0'])"
    subprocess.run(
        [sys.executable, "-c", in_terminal], stdin=subprocess.DEVNULL, check=True, timeout=DEADLINE
    )
    finish(queue)
    assert workers() == 1


@needs_windows
@pytest.mark.parametrize("python", [sys.executable, INTERPRETER], ids=["launcher", "interpreter"])
def test_the_worker_of_a_tool_under_popen_starts_and_ends_with_the_block(queue, python):
    """S34.4: without a launcher's job in between, Windows refuses the first try to start the worker."""
    variables = os.environ | FOR_INTERPRETER

    with make_context() as context, context.popen([python, "tool.py", "add", "0"], env=variables) as adding:
        assert adding.wait() == 0
        until(LOG.read_bytes, lambda log: b"begun" in log)

    until(lambda: queue.consumer() is None)
    assert b"ended" not in LOG.read_bytes()


def test_twenty_parallel_calls_start_one_process(queue, make_queue):
    """S13.20."""
    tool("store", "0")
    callers = [make_queue("queue.db") for _ in range(20)]
    with ThreadPoolExecutor(20) as pool:
        list(pool.map(lambda caller: caller.ensure_worker(WORK), callers))
    finish(queue)
    assert workers() == 1


def test_one_successor_waits_behind_a_stopping_worker(queue, make_queue, monkeypatch):
    """S13.20."""
    stopping = make_queue(storage := SqliteQueueStorage("queue.db"))
    stopping.call(storage.acquire_consumer())
    stopping.call(storage.consumer_mailbox.publish(is_stopped=True, outage=None))
    tool("store", "0")
    queue.ensure_worker(WORK)
    monkeypatch.setattr("durable_queue._worker.launcher._SUCCESSOR_SECONDS", math.inf)
    queue.ensure_worker(WORK)
    stopping.close()
    finish(queue)
    assert workers() == 1


def test_the_worker_of_a_frozen_program_unpacks_itself_anew(queue, monkeypatch):
    """S13.20."""
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    monkeypatch.setenv("NUITKA_ONEFILE_PARENT", "7")
    code = "import os; print(os.getenv('PYINSTALLER_RESET_ENVIRONMENT'), os.getenv('NUITKA_ONEFILE_PARENT'))"
    with pytest.raises(DurableQueueError, match=r"ends with:\n1 None$"):
        queue.ensure_worker([sys.executable, "-c", code])


def test_a_slow_worker_gets_a_warning_and_still_works(queue, monkeypatch, caplog):
    """S13.20."""
    tool("store", "0")
    Path("slow").touch()
    monkeypatch.setattr("durable_queue._worker.launcher.PATIENCE", 0.1)
    queue.ensure_worker(WORK)
    Path("slow").unlink()
    finish(queue)
    [message] = caplog.messages
    assert message.endswith("queue.db.log")


def test_a_command_that_consumes_without_work_until_done_gets_a_warning(queue, monkeypatch, caplog):
    """S13.20."""
    start_process = Launch._start_process

    def start_and_wait_for_lock(launch):
        process = start_process(launch)
        until(queue.consumer)
        return process

    tool("store", "0")
    Path("tool.py").write_text(TOOL.replace("queue.work_until_done()", "queue.start(); queue.drain()"))
    # Only `work_until_done` lets the task print a character that a Windows code page lacks.
    monkeypatch.setenv("PYTHONUTF8", "1")
    monkeypatch.setattr(Launch, "_start_process", start_and_wait_for_lock)
    monkeypatch.setattr("durable_queue._worker.launcher.PATIENCE", 0)
    queue.ensure_worker(WORK)
    finish(queue)
    assert "has not begun work_until_done" in caplog.text


def test_a_worker_that_is_never_seen_with_the_lock_has_still_worked(queue, monkeypatch):
    """S13.20."""
    assert queue.consumer() is None
    monkeypatch.setattr(queue, "consumer", lambda: None)
    queue.ensure_worker(WORK)
    assert workers() == 1


def test_a_command_that_fails_after_it_had_the_lock_is_an_error(queue, monkeypatch):
    """S13.20: the check of the encryption keys, for example, comes after the lock."""
    looks, reports = count(), WorkerState.reports

    def fail_after_some_looks(state):
        if queue.consumer() is not None and next(looks) == 50:
            STAY.unlink()
        return reports(state)

    monkeypatch.setattr(WorkerState, "reports", fail_after_some_looks)
    with pytest.raises(DurableQueueError, match="ValueError: cannot start"):
        queue.ensure_worker([sys.executable, "-c", FAILING_START])


def test_the_log_is_cut_while_the_worker_runs(queue):
    """S13.20."""
    tool("add", "200000")
    until(LOG.read_bytes, lambda log: b"begun" in log and len(log) <= 1_000_000)
    finish(queue)
    assert len(log := LOG.read_bytes()) <= 1_000_000
    assert log.split()[-1] == b"ended"


@pytest.mark.parametrize(
    ("code", "message"),
    [
        ("import no_such_module", r"(?s)status 1 .*queue\.db\.log, ends with:\nTraceback.*no_such_module"),
        ("pass", r"status 0 .* wrote nothing to .*queue\.db\.log"),
    ],
)
def test_a_command_that_does_not_work_is_an_error(queue, code, message):
    """S13.20."""
    LOG.write_text("the output of an earlier worker\n")
    with pytest.raises(DurableQueueError, match=message):
        queue.ensure_worker([sys.executable, "-c", code])


@pytest.mark.parametrize(("file", "processes"), [("'queue.db'", 1), ("f'{os.getpid()}.db'", 3)])
def test_a_command_that_would_start_itself_is_refused(queue, file, processes):
    """S13.20."""
    Path("again.py").write_text(
        "import glob, os, sys\n"
        "from durable_queue import BlockingQueue\n"
        "from durable_queue._worker import launcher as _launcher\n"
        f"_launcher.PATIENCE = {DEADLINE}\n"
        "os.mkdir(f'worker-{os.getpid()}')\n"
        "assert len(glob.glob('worker-*')) < 6\n"
        f"BlockingQueue({file}).ensure_worker([sys.executable, __file__])\n"
    )
    with pytest.raises(DurableQueueError, match="would start itself again and again"):
        queue.ensure_worker([sys.executable, "again.py"])
    assert workers() == processes


@needs_symlinks
def test_a_link_in_place_of_the_log_is_refused(queue):
    """S13.20."""
    LOG.symlink_to("tool.py")
    with pytest.raises(DurableQueueError, match=r"cannot be started.*queue\.db\.log"):
        queue.ensure_worker(WORK)


def test_wrong_uses_name_the_way_out(queue, make_queue):
    """S13.20."""
    for command in ("python tool.py work", [], None):
        with pytest.raises(TypeError, match="command must be a list"):
            queue.ensure_worker(command)
    for storage in (MemoryQueueStorage(), ":memory:"):
        with pytest.raises(TypeError, match="needs a SQLite file"):
            make_queue(storage).ensure_worker(WORK)
    with make_queue("queue.db") as started, pytest.raises(QueueStateError, match="start=False"):
        started.ensure_worker(WORK)
