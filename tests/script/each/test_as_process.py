"""`run_each` in a real process: signals, the exit, a pool and a notebook."""

import contextlib
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from durable_queue import MemoryQueueStorage, TaskStatus, run_each
from tests.docs.quiet import python_path
from tests.helpers.platforms import not_on_windows
from tests.helpers.waiting import until
from tests.script.each.functions import double, stored

pytestmark = pytest.mark.slow

TOOL = [sys.executable, "-m", "tests.script.each.tool"]
WAITING = "Waiting for 1 running task. Press Ctrl+C again to stop at once.\n"
needs_console = not_on_windows("a console is needed for Ctrl+C")


@pytest.fixture(autouse=True)
def _with_the_tests(monkeypatch):
    monkeypatch.setenv("PYTHONPATH", python_path())


def noted():
    return Path("calls").read_text().split() if Path("calls").exists() else []


def calls():
    return [name for name in noted() if "_" not in name]


def finish(*names):
    return subprocess.run([*TOOL, "plain", *names], capture_output=True, text=True, check=True).stdout.split()


def release(name):
    Path(f"block {name}").unlink(missing_ok=True)


@contextlib.contextmanager
def blocked_in(places, *arguments):
    """Start the tool, and enter the block once it waits in all these places."""
    for name in places:
        Path(f"block {name}").touch()
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen([*TOOL, *arguments], text=True, start_new_session=True, **pipes) as process:
        try:
            until(lambda: set(places) <= set(noted()))
            yield process
        finally:
            process.kill()
            process.wait()
            for name in places:
                release(name)


def test_a_kill_repeats_only_the_running_call():
    """S30.30."""
    with blocked_in(["b"], "plain", *"abc") as process:
        assert process.stdout.readline() == "a\n"

    assert finish(*"abc") == list("abc")
    assert calls() == list("abbc")


@needs_console
@pytest.mark.parametrize("places", [["b"], ["b", "use_a"]], ids=["in the generator", "in the loop"])
def test_ctrl_c_waits_for_the_running_call_and_starts_no_other(places):
    """S30.34."""
    with blocked_in(places, "plain", *"abc") as process:
        process.send_signal(signal.SIGINT)
        assert process.stderr.readline() == WAITING
        release("b")
        said = process.stderr.read()
        assert process.wait() == -signal.SIGINT

    assert said.startswith("Stopped. The finished work is kept for the next run.\nTraceback")
    assert calls() == list("ab")
    assert (finish(*"abc"), calls()) == (list("abc"), list("abc"))


@needs_console
@pytest.mark.parametrize("places", [["b"], ["b", "use_a"]], ids=["in the generator", "in the loop"])
def test_a_second_ctrl_c_does_not_wait(places):
    """S30.34."""
    with blocked_in(places, "plain", *"abc") as process:
        process.send_signal(signal.SIGINT)
        assert process.stderr.readline() == WAITING
        process.send_signal(signal.SIGINT)
        said = process.stderr.read()
        assert process.wait() == -signal.SIGINT

    assert (said.count("Traceback"), "may repeat the interrupted calls of cached" in said) == (1, True)


@needs_console
def test_ctrl_c_starts_no_further_call_while_a_variable_keeps_the_generator():
    """S30.34: the outcome of a call shares its write with the next claim."""
    with blocked_in(["b", "use_a"], "kept", *"abc") as process:
        Path("block living_on").touch()
        process.send_signal(signal.SIGINT)
        until(lambda: "living_on" in noted())
        release("b")
        until(lambda: stored("tool.db")[1].status is TaskStatus.COMPLETED)
        assert stored("tool.db")[2].status is TaskStatus.PENDING


@needs_console
@pytest.mark.parametrize("loop", ["in asyncio.run", "with asyncio.run"])
def test_ctrl_c_starts_no_further_call_while_a_coroutine_of_the_loop_has_yet_to_be_cancelled(loop):
    """S30.34: a terminal signals the whole group of processes, and the half result of the subprocess is not cached."""
    with blocked_in(["encode", "use_a"], loop, "a", "encode", "c") as process:
        os.killpg(process.pid, signal.SIGINT)
        until(lambda: stored("tool.db")[1].status is not TaskStatus.RUNNING)
        assert [task.status for task in stored("tool.db")[1:]] == [TaskStatus.PENDING] * 2
        release("use_a")
        assert process.wait() == -signal.SIGINT

    assert calls() == ["a", "encode"]
    assert finish("encode") == ["whole"]


@needs_console
def test_a_loop_that_catches_ctrl_c_goes_on():
    """S30.34."""
    with blocked_in(["b", "use_a"], "catching", *"abc") as process:
        process.send_signal(signal.SIGINT)
        assert [process.stdout.readline() for _ in range(2)] == ["a\n", "skipped\n"]
        release("b")
        assert process.communicate() == ("b\nc\n", "")


@needs_console
def test_what_a_subprocess_has_left_at_a_ctrl_c_in_the_loop_is_not_cached():
    """S30.34, S29.7: a terminal signals the whole group of processes."""
    with blocked_in(["encode", "use_a"], "plain", "a", "encode") as process:
        os.killpg(process.pid, signal.SIGINT)
        assert process.wait() == -signal.SIGINT

    assert finish("encode") == ["whole"]


@pytest.mark.parametrize("name", ["b", "encode"])
def test_the_exit_waits_for_the_running_call_of_a_generator_in_a_global(name):
    """S30.34: its result is cached, also if it has used a subprocess."""
    with blocked_in([name, "use_a"], "break", "a", name, "c") as process:
        release("use_a")
        assert process.stderr.readline() == WAITING.replace(" again", "")
        release(name)
        assert (process.stderr.read(), process.wait()) == ("", 0)

    finish(name)
    assert calls() == ["a", name]


@needs_console
def test_an_iterable_that_catches_ctrl_c_gets_the_results_of_its_rows():
    """S30.34."""

    def until_ctrl_c():
        yield from map(double.bind, range(3))
        with contextlib.suppress(KeyboardInterrupt):
            signal.raise_signal(signal.SIGINT)

    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        assert list(run_each(until_ctrl_c(), MemoryQueueStorage())) == [0, 2, 4]
    finally:
        signal.signal(signal.SIGINT, before)


def test_a_later_row_may_bring_a_function_that_runs_in_a_process():
    """S30.33."""
    names = [*"abcdefghijklmnopqrstuvwxyz", "process"]

    assert [finish(*names)[-1] for _ in range(2)] == ["False", "False"]
    assert calls().count("process") == 1


@pytest.mark.integration
def test_a_notebook_gets_a_bar_and_goes_on_after_an_error_in_its_loop():
    """S30.34, S30.35: a real kernel, which keeps the frames of the last error."""
    define = (
        "from durable_queue import run_each, task\n@task(cache=True)\ndef add(a: int) -> int: return a + {}"
    )
    failing = "for result in run_each(map(add.bind, range(99)), 'notebook.db'): 1 / 0"
    call = "results = run_each([add.bind(1), add.bind(2)], 'notebook.db')\nprint(list(results))"
    cells = [define.format(10), failing, call, call, define.format(20), call]
    driver = (
        "import sys\nfrom jupyter_client.manager import run_kernel\n"
        "def show(message): print(message['content'].get('text', message['content'].get('evalue', '')), end='')\n"
        "with run_kernel() as kernel:\n"
        "    for cell in sys.argv[1:]: kernel.execute_interactive(cell, output_hook=show, stop_on_error=False)"
    )
    done = subprocess.run([sys.executable, "-c", driver, *cells], capture_output=True, text=True, check=True)

    assert re.findall(r"\[\d+, \d+\]", done.stdout) == ["[11, 12]", "[11, 12]", "[21, 22]"]
    assert "add: 100%" in done.stdout
