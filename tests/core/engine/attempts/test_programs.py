"""`context.popen` in the queue's own process. tests/processes/every_place has what also holds elsewhere."""

import asyncio
import gc
import os
import sys
import venv
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from subprocess import PIPE, CalledProcessError, TimeoutExpired, check_output

import pytest

from durable_queue import (
    BlockingQueue,
    MemoryQueueStorage,
    QueueStateError,
    TaskCancelledError,
    TaskContext,
    TaskStateError,
    task,
)
from durable_queue.testing import crash, make_context, simulate
from tests.core.engine.common import assert_task
from tests.helpers.platforms import needs_posix, needs_signals, needs_windows
from tests.helpers.tool_folder import ToolFolder, watch_locks
from tests.helpers.waiting import until
from tests.processes.every_place.programs import command, convert, forget, popen

pytestmark = pytest.mark.medium


@pytest.fixture
def tool(tmp_path):
    return ToolFolder(tmp_path)


@pytest.fixture
def queue():
    with BlockingQueue(MemoryQueueStorage(), stop_grace=0) as queue:
        yield queue


@pytest.fixture
def context():
    with make_context() as context:
        yield context


def start(queue, function, **options):
    function = task(function, type="work")
    queue.register(function, **options)
    return queue.enqueue(function.bind())


def python(source):
    return [sys.executable, "-S", "-c", source]


def test_the_options_are_those_of_popen_and_the_input_is_empty_by_default(context, tmp_path):
    """S34.1."""
    echo = python("import os, sys; print(os.environ['WORD'], os.listdir(), repr(sys.stdin.read()))")
    (tmp_path / "file").touch()
    options = {"stdout": PIPE, "text": True, "cwd": tmp_path, "env": os.environ | {"WORD": "hi"}}

    with context.popen(echo, **options) as first, context.popen(echo, stdin=PIPE, **options) as second:
        assert first.communicate()[0] == "hi ['file'] ''\n"
        assert second.communicate("text")[0] == "hi ['file'] 'text'\n"
    with context.popen("exit 4", shell=True, check=False, close_fds=False) as child:
        assert child.wait() == 4


def test_output_that_nobody_reads_neither_kills_nor_blocks_the_program(context):
    """S34.1: the program writes only after the end of its input."""
    source = "import sys; sys.stdin.read(); print('x' * 500_000); print('x' * 500_000, file=sys.stderr)"
    with context.popen(python(source), stdin=PIPE, stdout=PIPE, stderr=PIPE) as child:
        pass
    assert child.returncode == 0


@pytest.mark.parametrize("method", ["communicate", "read"])
def test_the_end_of_the_block_takes_nothing_from_a_reader_in_another_thread(context, method):
    """S34.1: the first write is larger than the pipe, so the reader is at work when the dot comes."""
    source = "import os; print('x' * 2_000_000, flush=True); os.write(2, b'.'); [print('x') for _ in range(200_000)]"
    reading, writing = os.pipe()
    with ThreadPoolExecutor() as pool, context.popen(python(source), stdout=PIPE, stderr=writing) as child:
        output = pool.submit(child.stdout.read if method == "read" else lambda: child.communicate()[0])
        os.read(reading, 1)
    os.close(reading)
    os.close(writing)
    assert output.result().count(b"x") == 2_200_000


@pytest.mark.parametrize("by_number", [False, True])
def test_the_end_of_the_block_takes_nothing_from_a_second_program(context, by_number):
    """S34.1: the second program reads slowly, so a rival reader would get most of the output."""
    count = """
import os, time
size = 0
while data := os.read(0, 20_000):
    size += len(data)
    time.sleep(0.002)
print(size)
"""
    with context.popen(python("print('x' * 1_000_000, end='')"), stdout=PIPE) as dump:
        source = dump.stdout.fileno() if by_number else dump.stdout
        counter = context.popen(python(count), stdin=source, stdout=PIPE)
    with counter:
        assert int(counter.stdout.read()) == 1_000_000


def test_a_second_program_that_leaves_early_does_not_block_the_first(context):
    """S34.1."""
    with context.popen(python("print('x' * 5_000_000)"), stdout=PIPE) as dump:
        head = context.popen(python("import os; os.read(0, 1)"), stdin=dump.stdout)
    with head:
        assert dump.returncode == 0


@pytest.mark.parametrize("has_exited", [False, True])
@pytest.mark.parametrize(("text", "end"), [(True, "x\nno \ufffd codec"), (False, b"x\r\nno \xff codec")])
def test_the_error_of_a_failed_program_has_the_end_of_its_unread_message(context, has_exited, text, end):
    """S34.1."""
    size = 3000 if has_exited else 300_000
    source = f"import sys; sys.stderr.buffer.write(b'x' * {size} + b'\\r\\nno \\xff codec'); sys.exit(3)"
    options = {"encoding": "utf-8"} if text else {}
    with (
        pytest.raises(CalledProcessError) as raised,
        context.popen(python(source), stderr=PIPE, **options) as child,
    ):
        until(lambda: not has_exited or child.is_gone())
    assert type(raised.value) is CalledProcessError
    assert (len(raised.value.stderr), raised.value.stderr[-len(end) :]) == (2000, end)


def test_a_message_that_was_read_is_not_in_the_error(context):
    """S34.1."""
    with pytest.raises(CalledProcessError) as raised, context.popen(python("1 / 0"), stderr=PIPE) as child:
        message = child.stderr.read()
    assert (b"ZeroDivisionError" in message, raised.value.stderr) == (True, None)


@pytest.mark.parametrize("has_block", [True, False])
@pytest.mark.parametrize("log_tracebacks", [True, False])
def test_the_message_of_a_program_is_stored_and_logged_only_on_request(caplog, has_block, log_tracebacks):
    """S34.1, S22.19."""

    def work() -> None:
        child = TaskContext.current().popen(python("raise SystemExit('no ' + 'codec')"), stderr=PIPE)
        with child if has_block else nullcontext():
            child.wait()

    with BlockingQueue(MemoryQueueStorage(), log_tracebacks=log_tracebacks) as queue:
        failure = queue.wait(start(queue, work)).last_failure
    assert failure.error.endswith("returned non-zero exit status 1.\nno codec")
    assert failure.error_class == "subprocess.CalledProcessError"
    assert ("no codec" in caplog.text) == log_tracebacks


@needs_posix
@pytest.mark.parametrize("name", ["setsid", "setpgrp"])
def test_a_function_that_would_make_a_process_group_is_refused(context, name):
    """S34.1."""
    with pytest.raises(TypeError, match="session of its own; leave preexec_fn out"):
        context.popen(python(""), preexec_fn=getattr(os, name))


@needs_posix
@pytest.mark.parametrize(("needs", "gets", "finishes"), [(0.1, 60, True), (60, 0, False)])
def test_a_descendant_gets_a_moment_to_finish(queue, tmp_path, caplog, monkeypatch, needs, gets, finishes):
    """S34.1."""
    monkeypatch.setattr("durable_queue._core.engine.handlers.program.DESCENDANT_SECONDS", gets)

    script = f"(sleep {needs} && echo late && touch done) &"

    def work() -> None:
        with TaskContext.current().popen(script, shell=True, cwd=tmp_path, stdout=PIPE) as child:
            child.wait()

    assert_task(queue.wait(start(queue, work)), "completed")
    assert ((tmp_path / "done").exists(), "was still running" in caplog.text) == (finishes, not finishes)


@needs_posix
def test_a_mock_of_popen_at_the_first_use_does_no_lasting_harm():
    source = """
from unittest.mock import patch
from durable_queue.testing import make_context

with make_context() as context:
    with patch("subprocess.Popen"), context.popen(["true"]):
        pass
    with context.popen(["false"], check=False) as child:
        print(child.wait())
"""
    assert check_output([sys.executable, "-c", source], text=True) == "1\n"


@needs_posix
def test_the_program_inherits_the_descriptors_that_it_is_given(context):
    reading, writing = os.pipe()
    with context.popen(python(f"import os; os.write({writing}, b'hi')"), pass_fds=[writing]):
        os.close(writing)
    with open(reading, "rb") as pipe:  # noqa: PTH123
        assert pipe.read() == b"hi"


@pytest.mark.parametrize(
    ("options", "kind", "text"),
    [
        ({"start_new_session": True}, TypeError, "leave start_new_session out"),
        ({"process_group": 0}, TypeError, "leave process_group out"),
        ({"grace": -1}, ValueError, "grace must be between"),
        ({"grace": None}, TypeError, "grace"),
        ({"capture_output": True}, TypeError, "capture_output"),
    ],
)
def test_a_wrong_option_is_named(context, tool, options, kind, text):
    with pytest.raises(kind, match=text):
        context.popen(command(tool.path), **options)


@pytest.mark.parametrize("method", ["wait", "poll", "communicate"])
def test_each_wait_raises_after_a_cancel_and_kill_does_not(context, tool, method):
    """S34.2."""
    child = popen(tool.path)
    child.stdout.readline()
    context.request_cancellation()

    for wait in getattr(child, method), child.wait:
        with pytest.raises(TaskCancelledError):
            until(wait, lambda answer: answer is not None)
    child.kill()
    with pytest.raises(TaskCancelledError), child:
        pass
    with pytest.raises(TaskCancelledError, match="was not started"):
        popen(tool.path)


def test_a_cancel_after_the_end_of_the_program_changes_nothing(context, tool):
    """S34.2."""
    tool.go()
    with popen(tool.path) as child:
        child.communicate()
        context.request_cancellation()
        assert child.wait() == 0


def test_a_block_that_raises_ends_the_program_and_the_function_may_go_on(queue, tool):
    """S34.1."""

    def work() -> int:
        with suppress(TimeoutExpired), popen(tool.path, "parent") as child:
            child.stdout.readline()
            child.wait(0.01)
        return len(tool.running())

    assert_task(queue.wait(start(queue, work)), "completed", result=0)


@needs_windows
def test_the_child_of_a_tool_in_a_virtual_environment_ends_with_the_block(context, tool, tmp_path_factory):
    """S34.1: Windows takes that child out of each job that allows it. Wine does not, so it cannot fail this test."""
    environment = tmp_path_factory.mktemp("environment")
    venv.create(environment)
    launcher = environment / "Scripts" / "python.exe"
    _, *arguments = command(tool.path, "parent")

    with suppress(TimeoutExpired), context.popen([launcher, *arguments], stdout=PIPE) as child:
        child.stdout.readline()
        child.wait(0.01)

    assert (tool.journal(), tool.running()) == (["began", "began"], [])


async def test_a_coroutine_that_is_cancelled_at_the_end_of_the_block_ends_the_program(tool):
    """S34.1."""

    async def work():
        async with popen(tool.path) as child:
            await asyncio.to_thread(child.stdout.readline)
            asyncio.current_task().cancel()

    with make_context(), pytest.raises(asyncio.CancelledError):
        await asyncio.create_task(work())
    assert tool.running() == []


async def test_a_plain_with_is_refused_in_a_coroutine(tool):
    """S34.1."""
    with make_context():
        child = popen(tool.path)
        with pytest.raises(QueueStateError, match="write `async with"), child:
            pass
    assert child.returncode is not None


def test_a_failed_program_without_a_block_fails_the_task(queue):
    """S34.1."""

    def work() -> None:
        TaskContext.current().popen(python("raise SystemExit(3)")).wait()

    assert_task(queue.wait(start(queue, work)), "failed", error_type="CalledProcessError")


def test_the_end_of_make_context_ends_a_forgotten_program(tool):
    """S34.5."""
    with pytest.raises(TaskStateError, match="has returned while its program"), make_context():
        forget(tool.path)
    assert tool.running() == []


def test_no_program_starts_after_the_attempt(queue, tool):
    contexts = []
    queue.wait(start(queue, lambda: contexts.append(TaskContext.current())))

    with pytest.raises(TaskStateError, match="cannot start a program"):
        contexts[0].popen(command(tool.path))


def test_a_middleware_may_have_a_program_around_the_handler(tool):
    @contextmanager
    def tunnel(_):
        with popen(tool.path) as child:
            yield
            tool.go()
            child.communicate()

    with BlockingQueue(MemoryQueueStorage(), middleware=[tunnel]) as queue:
        assert_task(queue.wait(start(queue, lambda: 1)), "completed")


@pytest.mark.parametrize("is_in_pool", [False, True])
def test_a_step_whose_program_was_cut_off_is_not_stored(queue, tool, is_in_pool):
    """S34.2: although its function catches the error and returns a value. The step before it stays."""

    def second(context):
        def run():
            with suppress(TaskCancelledError), context.popen(command(tool.path), stdout=PIPE) as child:
                child.communicate()

        with ThreadPoolExecutor(1) as pool:
            pool.submit(run).result() if is_in_pool else run()
        return "half"

    def work() -> None:
        context = TaskContext.current()
        context.call(context.step("first", lambda: context.popen(python("")).wait()))
        context.call(context.step("second", second, context))

    task_id = start(queue, work)
    tool.wait_for("began")
    queue.cancel(task_id)

    assert_task(queue.wait(task_id), "cancelled")
    assert queue.explain(task_id).steps == ("first",)


def test_a_step_that_returns_while_its_program_runs_is_not_stored(queue, tool):
    """S34.1."""

    def work() -> None:
        context = TaskContext.current()
        context.call(context.step("start", lambda: popen(tool.path, stdout=None).pid))

    task_id = start(queue, work)

    assert_task(queue.wait(task_id), "failed", error_type="TaskStateError")
    assert queue.explain(task_id).steps == ()


def test_a_stop_fails_a_task_that_must_not_run_twice_even_if_it_reads_the_request(queue, tool):
    """S34.2: the function has not chosen where its program was ended."""

    def work() -> None:
        with popen(tool.path) as child:
            child.stdout.read()
            TaskContext.current().raise_if_cancelled()

    task_id = start(queue, work, rerun_interrupted=False)
    tool.wait_for("began")
    queue.stop(grace=0)

    assert_task(queue.get_task(task_id), "failed", error_type="TaskInterruptedError")


@needs_signals
def test_a_simulated_crash_ends_the_program_and_the_next_queue_waits_for_it(tool, monkeypatch):
    """S34.3."""
    file = tool.path / "queue.db"
    with BlockingQueue(file, tasks=[convert]) as queue:
        task_id = queue.enqueue(convert.bind(tool.path, "slow"))
        tool.wait_for("began")
        crash(queue)
    tool.wait_for("asked")

    has_looked = watch_locks(monkeypatch)
    with BlockingQueue(file, tasks=[convert]) as queue:
        until(has_looked)
        tool.release()
        tool.wait_for("began", times=2)
        tool.go()
        assert queue.result(task_id) == 0
    assert tool.journal() == ["began", "asked", "ended", "began"]


def test_in_a_simulation_a_program_runs_in_real_time_and_trips_no_timeout(tool):
    """S34.5."""
    with simulate() as clock, BlockingQueue(MemoryQueueStorage()) as queue:
        queue.register(convert, timeout=60)
        tool.go()

        assert queue.result(queue.enqueue(convert.bind(tool.path), delay=3600)) == 0
        assert clock.monotonic() == 3600


def test_an_attempt_keeps_no_program_whose_block_was_left(context):
    """An attempt may start thousands, and each has the output of `communicate`."""
    with context.popen(python("")) as child:
        reference = weakref.ref(child)
    del child
    gc.collect()

    assert reference() is None
