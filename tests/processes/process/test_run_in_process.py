"""`run_in="process"` with real processes; `tests.stress.torture.test_pool` kills the queue's own."""

import asyncio
import errno
import os
import signal
import subprocess
import sys
import threading
from functools import partial

import psutil
import pytest

from durable_queue import DeadReason
from durable_queue._core.engine.queue_base import engine_of
from durable_queue._core.rules.failures import reason_of
from durable_queue.serialization import make_converter
from durable_queue.testing import crash
from tests.architecture.sources import ROOT
from tests.core.engine.common import HOUR, MINUTE, NOW, assert_task, begin_stop, memory_only, tries
from tests.core.engine.handlers import succeed
from tests.helpers.platforms import needs_pty, needs_signals, needs_windows, not_under_wine
from tests.helpers.waiting import eventually
from tests.processes.every_place import stopping
from tests.processes.process.process_handlers import Call, Complex, RefusedError, dispatch, square
from tests.stress.torture.pool import is_alive

pytestmark = [pytest.mark.medium, memory_only, pytest.mark.slow]


@pytest.fixture
async def queue(make_queue):
    queue = make_queue(max_concurrent_tasks=2)
    queue.register(Call, dispatch, run_in="process", timeout=MINUTE, retry_policy=tries(1))
    await queue.start()
    yield queue
    await crash(queue)


@pytest.fixture
def processes(queue):
    """The module of the pool, which the registration has loaded."""
    return sys.modules["durable_queue._processes.pool"]


async def ended(queue, *call, **options):
    return await queue.wait(await queue.enqueue(Call(*call), **options))


async def running(queue, *call):
    """Return the id of a running task, and the processes that it has reported."""
    task_id = await queue.enqueue(Call(*call))
    await eventually(lambda: (report := queue.progress_of(task_id)) and report.fraction == 1)
    return task_id, *(psutil.Process(int(pid)) for pid in queue.progress_of(task_id).message.split())


async def test_a_process_is_reused_and_ends_with_the_stop(queue):
    """S21.1, S21.4."""
    before = set(psutil.Process().children())
    first = await ended(queue, "pid")
    task = await ended(queue, "describe", depends_on=[first.id], idempotency_key="key")
    assert task.result == [task.id, 1, "key", {first.id: first.result}]
    assert len((await ended(queue, "echo", "x" * 5_000_000)).result) == 5_000_000
    assert (await ended(queue, "pid")).result == first.result != psutil.Process().pid

    await queue.stop()

    assert set(psutil.Process().children()) <= before
    await queue.start()
    assert_task(await ended(queue, "pid"), "completed")


@pytest.mark.parametrize("grace", [None, MINUTE])
async def test_a_stop_waits_for_exit_handlers(queue, processes, monkeypatch, tmp_path, caplog, grace):
    """S21.1."""
    monkeypatch.setattr(processes, "MIN_EXIT_SECONDS", 0)
    monkeypatch.setattr(processes, "EXIT_SECONDS", 0 if grace else 60)
    await ended(queue, "flush_at_exit", str(tmp_path / "flushing"))

    stopping = await begin_stop(queue, grace)
    await eventually((tmp_path / "flushing").exists)
    (tmp_path / "go").touch()
    await stopping

    assert ((tmp_path / "sent").exists(), caplog.messages) == (True, [])


@pytest.mark.parametrize("end", ["no grace", "grace", "second stop"])
async def test_exit_handlers_that_take_too_long_are_killed_with_a_warning(
    queue, processes, monkeypatch, clock, tmp_path, caplog, end
):
    """S21.1."""
    monkeypatch.setattr(processes, "MIN_EXIT_SECONDS", 0)
    monkeypatch.setattr(processes, "EXIT_SECONDS", HOUR.seconds)
    await ended(queue, "flush_at_exit", str(tmp_path / "flushing"))
    stopping = await begin_stop(queue, HOUR if end == "grace" else None)
    await eventually((tmp_path / "flushing").exists)

    if end == "no grace":
        monkeypatch.setattr(processes, "EXIT_SECONDS", 0)
    else:
        clock.advance(HOUR) if end == "grace" else await queue.stop(grace=NOW)
    await stopping

    assert "is killed: its exit handlers" in caplog.text


async def test_an_idle_process_that_dies_or_retires_costs_no_attempt(queue, monkeypatch):
    """S21.1."""
    process = psutil.Process((await ended(queue, "pid")).result)
    process.kill()
    await eventually(lambda: not is_alive(process))
    monkeypatch.setattr("durable_queue._processes.pool.IDLE_SECONDS", 0.01)

    task = await ended(queue, "pid")

    assert_task(task, "completed", attempts=1)
    await eventually(lambda: not psutil.pid_exists(task.result))
    assert_task(await ended(queue, "pid"), "completed", attempts=1)


async def test_the_converter_of_the_queue_serves_task_and_result(make_queue):
    """S21.1."""
    converter = make_converter()
    converter.register_unstructure_hook(complex, lambda value: [value.real, value.imag])
    converter.register_structure_hook(complex, lambda value, _: complex(*value))
    async with make_queue(converter=converter) as queue:
        queue.register(Complex, square, run_in="process")

        assert await queue.result(await queue.enqueue(Complex(2j))) == -4 + 0j


@pytest.mark.parametrize(
    ("handler", "message"),
    [
        (lambda task, context: None, "local or a lambda"),
        (partial(print, threading.Lock()), "cannot be pickled"),
        (succeed, "plain functions"),
    ],
)
async def test_a_handler_that_no_process_can_run_is_refused(queue, handler, message):
    """S21.1."""
    with pytest.raises(TypeError, match=message):
        queue.register(Call, handler, run_in="process", replace=True)


async def test_a_process_that_cannot_start_fails_the_attempt(queue, monkeypatch, tmp_path):
    monkeypatch.setattr("multiprocessing.spawn.get_executable", lambda: tmp_path / "missing")

    assert_task(await ended(queue, "pid"), "failed", error_type="FileNotFoundError")


@pytest.mark.parametrize("how", ["timeout", "force", "grace", "crash"])
async def test_a_process_that_is_busy_in_c_is_killed_with_its_children(queue, storage, clock, how):
    """S21.2."""
    task_id, child, grandchild = await running(queue, "hold_the_gil")

    if how == "timeout":
        clock.advance(MINUTE)
        assert_task(await queue.wait(task_id), "failed", error_type="TaskTimeoutError")
    elif how == "force":
        await queue.cancel(task_id, force=True)
        assert_task(await queue.wait(task_id), "cancelled")
    elif how == "grace":
        stopping = await begin_stop(queue, NOW)
        clock.advance(NOW)
        assert await stopping == [task_id]
        assert_task(await storage.get(task_id), "pending", attempts=0)
    else:
        await crash(queue)
        await eventually(lambda: not child.is_running())
        assert_task(await storage.get(task_id), "running")

    assert not child.is_running()
    await eventually(lambda: not is_alive(grandchild))


async def test_the_start_of_a_process_does_not_count_for_the_timeout(queue, clock):
    """S21.2."""
    task_id = await queue.enqueue(Call("pid"))
    while not next(iter(engine_of(queue).consumer.runners.all)).children:  # noqa: ASYNC110 - the very turn matters
        await asyncio.sleep(0)
    clock.advance(MINUTE)

    assert_task(await queue.wait(task_id), "completed")


@needs_signals
async def test_a_handler_outlives_sigterm_and_the_death_of_another(queue):
    """S21.2."""
    task_id, process = await running(queue, "until_asked")
    process.send_signal(signal.SIGTERM)

    dead = await ended(queue, "die")

    assert_task(dead, "failed", error_type="ChildProcessError")
    assert "signal 9 (SIGKILL)" in dead.last_failure.error
    await queue.cancel(task_id, force=False)
    # Only a handler that is still alive can answer the request.
    assert_task(await queue.wait(task_id), "cancelled", error_type="TaskCancelledError")
    assert process.is_running()


@needs_windows
async def test_a_handler_outlives_ctrl_break(queue):
    """S21.2: Windows sends it to every process of the console, but the grace is the queue's to end."""
    assert_task(await ended(queue, "get_ctrl_break"), "completed")


async def test_returning_nothing_after_the_request_to_end_is_not_a_completion(queue):
    """S21.4, S5.10."""
    task_id, process = await running(queue, "until_asked")
    await queue.cancel(task_id, force=False)

    assert_task(await queue.wait(task_id), "cancelled")
    assert (await ended(queue, "pid")).result == process.pid


async def test_an_error_that_cannot_be_pickled_reaches_retry_if(queue, caplog):
    """S21.4."""

    def retry_if(error):
        return isinstance(error, RefusedError) and error.codes == {1}

    queue.register(Call, dispatch, run_in="process", retry_policy=tries(5), retry_if=retry_if, replace=True)

    task = await ended(queue, "fail", "refused")

    assert_task(task, "failed", attempts=2, error_type="RefusedError", error="refused with 1 codes")
    assert "raise RefusedError(codes=" in task.last_failure.stack_trace
    assert "process_handlers.py" in caplog.text


async def test_what_fails_in_a_process_is_named(queue):
    """S21.4."""
    for case, kind, text in (
        ("exit", "RuntimeError", "SystemExit(3)"),
        ("decode", "UnicodeDecodeError", "0xff"),
        ("step", "QueueStateError", "context.step"),
        ("postpone", "QueueStateError", "context.postpone"),
        ("hand_off", "QueueStateError", "context.hand_off"),
        ("progress", "ValueError", "a finite number"),
        ("_exit", "ChildProcessError", "status 3"),
    ):
        failure = (await ended(queue, "fail", case)).last_failure
        assert (failure.error_type, text in failure.error) == (kind, True), failure.error


async def test_a_result_that_cannot_be_pickled_fails_its_task_at_once(queue):
    """S21.1."""
    task = await ended(queue, "unpicklable", retry_policy=tries(3))
    assert (task.attempts, reason_of(task)) == (1, DeadReason.PAYLOAD)
    assert "UnpicklableResult" in task.last_failure.error


SCRIPT = """
from dataclasses import dataclass
from durable_queue import BlockingQueue, RetryPolicy
from durable_queue_sqlite import SqliteQueueStorage

@dataclass
class Double:
    task_type = "double"
    n: int

queue = BlockingQueue(SqliteQueueStorage("queue.db"))

@queue.handler(Double, run_in="process", retry_policy=RetryPolicy.none())
def double(task, context):
    return Double(2 * task.n)

if {guard}:
    task_id = queue.enqueue(Double(2))
    with queue:
        task = queue.wait(task_id)
        print(task.result or task.last_failure.error, "- tasks:", len(queue.get_tasks()))
"""


@pytest.mark.parametrize(
    ("arguments", "guard", "printed"),
    [
        (["script.py"], "__name__ == '__main__'", "{'n': 4} - tasks: 1"),
        (["-m", "script"], "__name__ == '__main__'", "{'n': 4} - tasks: 1"),
        (["script.py"], "True", "to a module of their own - tasks: 1"),
        (
            ["-c", "exec(__import__('pathlib').Path('script.py').read_text())"],
            "True",
            "top level of a module",
        ),
    ],
)
async def test_a_handler_in_the_main_module(storage, tmp_path, monkeypatch, arguments, guard, printed):
    """S21.1."""
    monkeypatch.setenv("PYTHONPATH", str(ROOT), prepend=os.pathsep)
    (tmp_path / "script.py").write_text(SCRIPT.format(guard=guard))
    pipes = {"stdout": asyncio.subprocess.PIPE, "stderr": asyncio.subprocess.STDOUT}
    script = await asyncio.create_subprocess_exec(
        sys.executable, "-Werror", *arguments, cwd=tmp_path, **pipes
    )

    output = (await script.communicate())[0].decode().strip()

    assert output.endswith(printed), output
    assert "Warning" not in output


async def test_an_attempt_starts_in_the_directory_of_the_queue(queue, tmp_path, monkeypatch):
    await ended(queue, "pid")
    monkeypatch.chdir(tmp_path)

    for _ in range(2):
        assert tmp_path.samefile((await ended(queue, "change_directory")).result)


async def test_a_relative_import_path_outlasts_a_change_of_directory(make_queue, tmp_path, monkeypatch):
    (tmp_path / "nearby.py").write_text("def handle(task, context): return 1")
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend("")
    async with make_queue() as queue:
        queue.register(Call, __import__("nearby").handle, run_in="process", retry_policy=tries(1))
        monkeypatch.chdir(tmp_path.parent)

        assert_task(await ended(queue, ""), "completed")
    del sys.modules["nearby"]


async def test_the_output_of_a_process_that_dies_is_kept(queue, monkeypatch, capfd):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)

    await ended(queue, "print_and_exit", "last line")

    assert "last line" in capfd.readouterr().out


@pytest.mark.parametrize("status", ["completed", "cancelled", "failed"])
async def test_an_attempt_waits_a_while_for_descriptors(queue, processes, monkeypatch, caplog, status):
    def refuse():
        raise OSError(errno.EMFILE, "Too many open files")

    pipe = processes.Pipe
    monkeypatch.setattr(processes, "Pipe", refuse)
    if status == "failed":
        monkeypatch.setattr(processes, "START_SECONDS", 0.01)
    task_id = await queue.enqueue(Call("pid"))
    await eventually(lambda: task_id in caplog.text)

    if status == "completed":
        monkeypatch.setattr(processes, "Pipe", pipe)
    elif status == "cancelled":
        await queue.cancel(task_id)

    assert_task(await queue.wait(task_id), status, attempts=1)
    assert caplog.text.count("Too many open files; trying again") == 1


@not_under_wine("Wine does not show that a process is suspended")
async def test_a_process_that_does_not_begin_is_named(queue, processes, monkeypatch, caplog):
    process = psutil.Process((await ended(queue, "pid")).result)
    monkeypatch.setattr(processes, "START_SECONDS", 0)
    process.suspend()
    await eventually(lambda: process.status() == psutil.STATUS_STOPPED)
    task_id = await queue.enqueue(Call("pid"))

    await eventually(lambda: f"process {process.pid} has not begun task {task_id!r}" in caplog.text)

    process.resume()
    assert_task(await queue.wait(task_id), "completed")


@not_under_wine("Wine does not show that a process is suspended")
async def test_a_stop_requeues_a_function_that_its_process_has_not_begun(
    queue, clock, processes, monkeypatch, caplog
):
    """S7.11: although the function must not run twice."""
    queue.register(stopping.charge, run_in="process")
    process = psutil.Process((await ended(queue, "pid")).result)
    monkeypatch.setattr(processes, "START_SECONDS", 0)
    process.suspend()
    await eventually(lambda: process.status() == psutil.STATUS_STOPPED)
    task_id = await queue.enqueue(stopping.charge.bind(reads_request=False))
    await eventually(lambda: "has not begun" in caplog.text)

    stop = await begin_stop(queue, MINUTE)
    clock.advance(MINUTE)

    assert await stop == [task_id]
    assert_task(await queue.get_task(task_id), "pending", attempts=0)


async def test_a_result_that_was_sent_before_the_timeout_is_kept(
    queue, processes, clock, tmp_path, monkeypatch
):
    """S21.2: as after Ctrl+Z, the queue learns of the time-out first."""
    arrived, resumed, unpickle = threading.Event(), threading.Event(), processes._unpickle_message

    def delay(message):
        arrived.set()
        resumed.wait(30)
        return unpickle(message)

    task_id, process = await running(queue, "until_file", str(tmp_path / "end"))
    monkeypatch.setattr(processes, "_unpickle_message", delay)
    (tmp_path / "end").touch()
    await eventually(arrived.is_set)

    clock.advance(MINUTE)
    await eventually(lambda: not is_alive(process))
    resumed.set()

    assert await queue.result(task_id) == "finished"


@needs_signals
async def test_a_starting_process_outlives_the_signals_of_a_service_manager(queue, processes, monkeypatch):
    """S21.2."""
    spawn = processes.ProcessGroup.spawn

    def spawn_and_signal(group, *arguments):
        process = spawn(group, *arguments)
        for number in signal.SIGTERM, signal.SIGINT:
            os.killpg(group._watchdog.pid, number)
        return process

    monkeypatch.setattr(processes.ProcessGroup, "spawn", spawn_and_signal)

    assert (await ended(queue, "blocked_signals")).result == []


IN_TERMINAL = """
import os, sys
from datetime import timedelta
from durable_queue import BlockingQueue
from durable_queue_sqlite import SqliteQueueStorage
from tests.processes.process.process_handlers import Call, dispatch

report = os.dup(1)
screen, terminal = os.openpty()
os.login_tty(terminal)
assert os.system("stty tostop") == 0
with BlockingQueue(SqliteQueueStorage(sys.argv[1])) as queue:
    queue.register(Call, dispatch, run_in="process", timeout=timedelta(seconds=20))
    print(queue.wait(queue.enqueue(Call("use_terminal"))).status, "with the queue", flush=True)
shown = b""
while b"with the queue" not in shown:
    shown += os.read(screen, 1000)
os.write(report, shown)
"""


@needs_pty
def test_the_terminal_does_not_suspend_a_handler(storage, tmp_path):
    command = [sys.executable, "-c", IN_TERMINAL, tmp_path / "queue.db"]

    shown = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60, check=False).stdout

    assert "written" in shown
    assert "OSError" in shown
