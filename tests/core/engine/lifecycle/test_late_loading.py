"""A process that lives on loads the rest of the library in time, and nobody notices that."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.architecture.sources import MODULES, ROOT, imports
from tests.helpers.platforms import needs_posix

pytestmark = pytest.mark.slow

PRELUDE = '''
import asyncio, os, shutil, sys, threading, time, warnings
import durable_queue
from durable_queue import BlockingQueue, DurableQueue, MemoryQueueStorage, _loading, task

CONSUMER = "durable_queue._core.engine.consumer"

@task
def double(number: int) -> int:
    return 2 * number

def until_loaded():
    """The time is real, and so is the delay unless a test has changed it."""
    deadline = time.monotonic() + 60
    while not _loading.is_rest_loaded():
        assert time.monotonic() < deadline
        time.sleep(0.01)

class Obstacle:
    """Holds up the import of the consumer's loop until `go_on` is set."""

    def __init__(self):
        self.is_reached, self.go_on = threading.Event(), threading.Event()
        sys.meta_path.insert(0, self)

    def find_spec(self, name, *_):
        if name == "durable_queue._core.engine.loop.slots":
            self.is_reached.set()
            assert self.go_on.wait(60)
'''


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def printed_by(program, path=ROOT, first=""):
    done = subprocess.run(
        [sys.executable, "-W", "error", "-c", first + PRELUDE + program],
        env=os.environ | {"PYTHONPATH": str(path)},
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.split()


@pytest.fixture
def installation(tmp_path):
    for package in ("durable_queue", "durable_queue_sqlite"):
        shutil.copytree(ROOT / package, tmp_path / "installed" / package)
    return tmp_path / "installed"


@pytest.mark.parametrize(
    "wait", ["until_loaded()", "queue.start(); queue.stop()"], ids=["after some seconds", "after a start"]
)
def test_a_queue_outlives_its_installation(installation, wait):
    """S13.26."""
    program = f"""
queue = BlockingQueue("tasks.db", tasks=[double], start=False)
{wait}
assert durable_queue.__file__.startswith({str(installation)!r})
shutil.rmtree({str(installation)!r})
with queue, queue.subscribe() as events:
    first, second = (queue.enqueue(double.bind(n), deduplication_key=str(n), replace=True) for n in (1, 2))
    print(queue.explain(first).task_id == first, queue.cancel(first), queue.health().ready, queue.dead_letters())
    queue.start()
    print(queue.result(second), type(events.get()).__name__)
"""
    assert printed_by(program, installation) == ["True", "True", "1", "[]", "4", "TaskEnqueued"]


def test_the_first_cached_call_step_and_program_need_no_installation(installation):
    """S13.26."""
    program = f"""
current = durable_queue.TaskContext.current

@task(cache=True)
def cached() -> int:
    return 1

@task
def with_step() -> int:
    return current().call(current().step("one", lambda: 2))

@task
def with_program() -> int:
    with current().popen([sys.executable, "-S", "-c", "raise SystemExit(3)"], check=False) as child:
        pass
    return child.returncode

functions = [cached, with_step, with_program]
with BlockingQueue(MemoryQueueStorage(), tasks=functions) as queue:
    shutil.rmtree({str(installation)!r})
    print(*(queue.result(queue.enqueue(function.bind())) for function in functions))
"""
    assert printed_by(program, installation) == ["1", "2", "3"]


def test_a_drain_waits_for_a_start_that_is_loading():
    """S7.19."""
    program = """
async def main():
    obstacle, queue = Obstacle(), DurableQueue(MemoryQueueStorage(), tasks=[double])
    starting = asyncio.create_task(queue.start())
    await asyncio.to_thread(obstacle.is_reached.wait)
    await queue.enqueue(double.bind(1))
    draining = asyncio.create_task(queue.drain())
    await asyncio.sleep(0)
    obstacle.go_on.set()
    await asyncio.gather(starting, draining)
    print((await queue.counts())["completed"])
    await queue.close()

asyncio.run(main())
"""
    assert printed_by(program) == ["1"]


def test_the_waiting_thread_is_not_seen_and_delays_no_exit():
    """S13.26: the program would otherwise take an hour."""
    program = """
_loading.DELAY = 3600
DurableQueue(MemoryQueueStorage(), start=False)
print(threading.active_count(), CONSUMER in sys.modules)
"""
    assert printed_by(program) == ["1", "False"]


def test_a_fake_clock_gets_no_timer_and_no_thread():
    """S13.26."""
    program = """
import _thread
clock = durable_queue.FakeQueueClock()
DurableQueue(MemoryQueueStorage(), clock=clock, start=False)
print(CONSUMER in sys.modules, clock.next_timer_at(), _thread._count())
"""
    assert printed_by(program) == ["True", "None", "0"]


@pytest.mark.parametrize("end", ["stop", "close"])
def test_the_loop_goes_on_during_the_first_start_and_an_end_waits_for_that_start(end):
    """S13.26."""
    program = f"""
async def main():
    obstacle, queue = Obstacle(), DurableQueue(MemoryQueueStorage())
    starting = asyncio.create_task(queue.start())
    await asyncio.to_thread(obstacle.is_reached.wait)
    stopping = asyncio.create_task(queue.{end}())
    await asyncio.sleep(0)
    print(starting.done(), stopping.done())
    obstacle.go_on.set()
    await asyncio.gather(starting, stopping)
    print(queue.run_state.value)

asyncio.run(main())
"""
    assert printed_by(program) == ["False", "False", "idle"]


def test_a_start_raises_the_error_of_a_missing_module_and_can_be_repeated():
    program = """
async def main():
    queue, sys.modules[CONSUMER] = DurableQueue(MemoryQueueStorage()), None
    try:
        await queue.start()
    except ImportError as error:
        print(error.name == CONSUMER)
    del sys.modules[CONSUMER]
    async with queue:
        print(queue.run_state.value)

asyncio.run(main())
"""
    assert printed_by(program) == ["True", "running"]


@needs_posix
def test_a_fork_does_not_wait_or_warn_and_both_processes_load_the_rest():
    """S13.26: Python warns at a fork if the process has a second thread."""
    program = """
DurableQueue(MemoryQueueStorage(), start=False)
with warnings.catch_warnings(record=True, action="always") as warned:
    child = os.fork()
was_loaded = CONSUMER in sys.modules
until_loaded()
if child == 0:
    os._exit(7)
print(was_loaded, len(warned), os.waitstatus_to_exitcode(os.wait()[1]))
"""
    assert printed_by(program) == ["False", "0", "7"]


@needs_posix
@pytest.mark.parametrize(
    "load",
    [
        "_loading.DELAY = 0; DurableQueue(MemoryQueueStorage(), start=False)",
        "threading.Thread(target=BlockingQueue(MemoryQueueStorage()).start).start()",
    ],
    ids=["ahead", "for a start"],
)
def test_a_child_that_is_forked_in_the_middle_of_the_loading_can_run_tasks(load):
    """S13.26."""
    program = f"""
warnings.filterwarnings("ignore", ".*multi-threaded")
obstacle = Obstacle()
{load}
obstacle.is_reached.wait()
# This is called before the library's own preparation for the fork.
os.register_at_fork(before=obstacle.go_on.set)
if os.fork() == 0:
    import signal; signal.alarm(30)
    with BlockingQueue("tasks.db", tasks=[double]) as queue:
        number = queue.result(queue.enqueue(double.bind(4)))
    os._exit(number)
print(os.waitstatus_to_exitcode(os.wait()[1]))
"""
    assert printed_by(program) == ["8"]


def test_a_start_does_not_wait_for_the_delay_after_time_has_been_frozen():
    program = """
_loading.DELAY = 3600
queue = DurableQueue(MemoryQueueStorage())
from freezegun import freeze_time
async def main():
    async with queue:
        print(queue.run_state.value)
with freeze_time("2030-01-01", real_asyncio=True):
    asyncio.run(main())
"""
    assert printed_by(program) == ["running"]


def test_the_rest_has_all_that_the_queue_imports_late():
    """S13.26: the others belong to features that load them when a program begins to use the feature."""
    features = ("_runners.", "encryption", "_engine.loop.tuner")
    of_the_queue = ("durable_queue._queue.durable", "durable_queue._core.rules", "durable_queue._core.engine")
    loaded = set(printed_by("_loading.load_rest(); print(*sys.modules)"))

    needed = {
        one
        for name in loaded
        if name.startswith(of_the_queue)
        for one in imports(MODULES[name]) & MODULES.keys()
    }

    assert [
        name for name in needed - loaded if not name.removeprefix("durable_queue.").startswith(features)
    ] == []


def test_a_mock_during_the_first_start_is_not_kept():
    """S13.26."""
    program = """
import subprocess
from unittest import mock
with mock.patch("subprocess.Popen"), BlockingQueue("tasks.db"):
    pass
print(sys.modules["durable_queue._core.util.subprocesses"].Popen is subprocess.Popen)
"""
    assert printed_by(program, first="import unittest") == ["True"]


def test_a_failed_loading_is_repeated():
    """S13.26."""
    program = """
class FailsOnce:
    def find_spec(self, name, *_):
        if name == CONSUMER:
            sys.meta_path.remove(self)
            print("failed")
            raise OSError("no descriptor is free")

sys.meta_path.insert(0, FailsOnce())
_loading.DELAY = 0.01
DurableQueue(MemoryQueueStorage(), start=False)
until_loaded()
print(CONSUMER in sys.modules)
"""
    assert printed_by(program) == ["failed", "True"]


def test_a_stop_from_another_thread_during_the_first_start_is_not_lost():
    program = """
obstacle, queue = Obstacle(), BlockingQueue(MemoryQueueStorage())
(starting := threading.Thread(target=queue.start)).start()
obstacle.is_reached.wait()
queue.stop()
obstacle.go_on.set()
starting.join()
print(queue.run_state.value)
"""
    assert printed_by(program) == ["idle"]


@needs_posix
def test_the_waiting_thread_takes_no_signal_that_the_program_waits_for():
    program = """
import signal
_loading.DELAY = 3600
DurableQueue(MemoryQueueStorage(), start=False)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
os.kill(os.getpid(), signal.SIGTERM)
print(signal.sigwait([signal.SIGTERM]).name)
"""
    assert printed_by(program) == ["SIGTERM"]


@needs_posix
@pytest.mark.integration
def test_the_exit_is_quiet_if_gevent_has_patched_after_a_queue_was_made():
    program = """
_loading.DELAY = 3600
queue = BlockingQueue("tasks.db", tasks=[double], start=False)
with warnings.catch_warnings(action="ignore"):
    from gevent import monkey
    monkey.patch_all()
with queue:
    print(queue.get_task(queue.enqueue(double.bind(3))).status.value)
"""
    assert printed_by(program) == ["pending"]
