"""A queue that starts loads the rest of the library."""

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
from durable_queue import BlockingQueue, DurableQueue, MemoryQueueStorage, task

CONSUMER = "durable_queue._core.engine.consumer"

@task
def double(number: int) -> int:
    return 2 * number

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


def test_a_queue_outlives_its_installation(installation):
    """S13.26."""
    program = f"""
queue = BlockingQueue("tasks.db", tasks=[double], start=False)
queue.start()
queue.stop()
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
def test_a_child_that_is_forked_in_the_middle_of_the_loading_can_run_tasks():
    """S13.26."""
    program = """
warnings.filterwarnings("ignore", ".*multi-threaded")
obstacle = Obstacle()
threading.Thread(target=BlockingQueue(MemoryQueueStorage()).start).start()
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


def test_the_first_start_works_while_time_is_frozen():
    program = """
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
    features = ("_processes", "_worker", "encryption", "postgres", "_core.util.job_object")
    of_the_queue = (
        "durable_queue._api.durable",
        "durable_queue._core",
        "durable_queue._cache",
        "durable_queue._batches",
    )
    loaded = set(printed_by("BlockingQueue(MemoryQueueStorage()).start(); print(*sys.modules)"))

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
@pytest.mark.integration
def test_the_exit_is_quiet_if_gevent_has_patched_after_a_queue_was_made():
    program = """
queue = BlockingQueue("tasks.db", tasks=[double], start=False)
with warnings.catch_warnings(action="ignore"):
    from gevent import monkey
    monkey.patch_all()
with queue:
    print(queue.get_task(queue.enqueue(double.bind(3))).status.value)
"""
    assert printed_by(program) == ["pending"]


def test_a_mock_is_not_kept_if_the_library_was_imported_before_unittest():
    """S13.26."""
    program = """
import hashlib
from unittest import mock
queue = BlockingQueue("tasks.db")
with mock.patch("hashlib.blake2b"), queue:
    pass
print(sys.modules["durable_queue._cache.entries"].blake2b is hashlib.blake2b)
"""
    assert printed_by(program) == ["True"]


def test_a_start_resolves_a_module_that_was_half_imported_at_an_earlier_loading():
    """S13.26: under unittest, `blocking` imports the module that loads the rest."""
    program = """
from types import LazyImportType
with BlockingQueue(MemoryQueueStorage()):
    print(sum(type(value) is LazyImportType for value in vars(sys.modules[BlockingQueue.__module__]).values()))
"""
    assert printed_by(program, first="import unittest; from durable_queue import BlockingQueue") == ["0"]
