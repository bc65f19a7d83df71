"""What becomes of a program from `context.popen` when its application is signalled or killed, and of its lock file."""

import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil
import pytest

from durable_queue import BlockingQueue, TaskCancelledError, run
from durable_queue.testing import make_context
from tests.core.engine.common import assert_task
from tests.core.engine.lifecycle.program_owner import convert
from tests.helpers.platforms import needs_linux, needs_posix, needs_pty, needs_signals
from tests.helpers.tool_folder import ToolFolder, watch_locks
from tests.helpers.waiting import until
from tests.processes.every_place.programs import popen

pytestmark = pytest.mark.slow
ROOT = Path(__file__).parents[4]


@pytest.fixture
def tool(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    return ToolFolder(tmp_path)


@pytest.fixture
def start(tool):
    with ExitStack() as stack:

        def start(manner, kind="service"):
            command = [
                sys.executable,
                "-m",
                "tests.core.engine.lifecycle.program_owner",
                tool.path,
                manner,
                kind,
            ]
            pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
            owner = stack.enter_context(
                subprocess.Popen(command, cwd=ROOT, text=True, start_new_session=True, **pipes)
            )
            stack.callback(owner.kill)
            assert kind == "dies early" or owner.stdout.readline() == "working\n"
            return owner

        yield start


def lock_files(tool):
    return list(tool.path.glob("durable-queue-*-programs/*"))


def the_task(tool):
    with BlockingQueue(tool.path / "queue.db", start=False) as queue:
        return queue.get_tasks()[0]


@pytest.mark.parametrize(
    ("manner", "kind"),
    [("parent", "service"), pytest.param("deaf", "forks", marks=needs_posix)],
)
def test_a_kill_of_the_application_ends_the_program_and_leaves_no_file(tool, start, manner, kind):
    """S34.3: also if a fork of the application lives on."""
    start(manner, kind).kill()

    until(lambda: not (tool.running() or lock_files(tool)))


@needs_linux
def test_a_kill_right_after_the_start_of_the_program_ends_it_too(tool, start):
    """S34.3: the watchdog has not been told the program's id."""
    assert start("parent", "dies early").wait() == -signal.SIGKILL

    until(lambda: not (tool.running() or lock_files(tool)))
    assert tool.journal().count("ended") == 2


@needs_signals
@pytest.mark.parametrize("kind", ["service", "script"])
def test_the_next_attempt_in_another_process_waits_until_the_program_is_gone(tool, start, monkeypatch, kind):
    """S34.3."""
    owner = start("slow", kind)
    owner.kill()
    owner.wait()
    has_looked = watch_locks(monkeypatch)

    def let_both_end():
        until(has_looked)
        tool.release()
        tool.wait_for("began", times=2)
        tool.go()

    with ThreadPoolExecutor(1) as pool:
        ending = pool.submit(let_both_end)
        if kind == "script":
            run(convert.bind(tool.path, "slow"), tool.path / "queue.db", progress=False)
        else:
            with BlockingQueue(tool.path / "queue.db", tasks=[convert]) as queue:
                queue.drain()
        ending.result()

    assert tool.journal() == ["began", "asked", "ended", "began"]


@needs_signals
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_to_the_group_does_not_reach_the_program(tool, start, number):
    """S34.4: the task completes within the queue's grace. Its path is not taken for half a file."""
    owner = start("polite")

    os.killpg(owner.pid, number)
    assert owner.stdout.readline() == "stopping\n"
    tool.go()

    assert (owner.communicate()[1], tool.journal()) == ("", ["began"])
    assert_task(the_task(tool), "completed")


@needs_signals
def test_a_failure_of_the_program_during_a_stop_by_a_signal_is_an_interruption(tool, start):
    """S34.4, S7.10."""
    owner = start("polite")

    owner.terminate()
    assert owner.stdout.readline() == "stopping\n"
    tool.go(255)

    owner.wait()
    assert_task(the_task(tool), "pending", attempts=0, interruptions=1, error_type="CalledProcessError")


@needs_pty
def test_a_prompt_for_a_password_fails_at_once():
    """S34.4: the application has a terminal, and the program has none."""
    application = """
import os, sys
from durable_queue.testing import make_context
os.login_tty(os.dup(int(sys.argv[1])))
os.close(os.open("/dev/tty", os.O_RDWR))
with make_context() as context, context.popen(["sh", "-c", "read password </dev/tty"], check=False) as child:
    pass
sys.exit(42 if child.returncode else 0)
"""
    with ExitStack() as stack:
        for descriptor in (pair := os.openpty()):
            stack.callback(os.close, descriptor)
        command = [sys.executable, "-c", application, str(pair[1])]
        assert subprocess.run(command, pass_fds=pair[1:], check=False, timeout=90).returncode == 42


@needs_posix
def test_a_descendant_with_its_own_session_escapes_and_holds_nothing_up(tool):
    """S34.4: it has inherited the lock."""
    source = (
        "import os, sys\nif os.fork() == 0: os.setsid(); print(os.getpid(), flush=True); sys.stdin.read()"
    )
    reading, writing = os.pipe()
    try:
        command = [sys.executable, "-c", source]
        with (
            make_context() as context,
            context.popen(command, stdin=reading, stdout=subprocess.PIPE) as child,
        ):
            daemon = psutil.Process(int(child.stdout.readline()))

        assert (daemon.status() != psutil.STATUS_ZOMBIE, lock_files(tool)) == (True, [])
    finally:
        os.close(reading)
        os.close(writing)


@needs_posix
def test_a_cancel_ends_a_program_whose_watchdog_was_killed(tool):
    with make_context() as context, suppress(TaskCancelledError), popen(tool.path) as child:
        child.stdout.readline()
        (watchdog,) = [
            one for one in psutil.Process().children() if str(lock_files(tool)[0]) in arguments_of(one)
        ]
        watchdog.kill()
        until(lambda: watchdog.status() == psutil.STATUS_ZOMBIE)
        context.request_cancellation()

    assert child.returncode == -signal.SIGKILL


def arguments_of(process):
    with suppress(psutil.Error):
        return process.cmdline()
    return []


@needs_posix
def test_lock_files_are_private_and_do_not_pile_up(tool):
    """S34.3: neither a program that cannot start nor a power cut leaves one for long."""
    with make_context() as context:
        with pytest.raises(FileNotFoundError):
            context.popen(["no-such-program"])
        assert lock_files(tool) == []
        (folder,) = tool.path.glob("durable-queue-*-programs")
        (folder / "left-by-a-power-cut").touch()

        with popen(tool.path) as child:
            assert [path.stat().st_mode & 0o777 for path in (folder, *lock_files(tool))] == [0o700, 0o600]
            tool.go()
            child.communicate()

    assert lock_files(tool) == []


@needs_posix
def test_a_folder_that_others_can_write_is_not_used(tool, caplog):
    """S34.3: the program is still ended."""
    (folder := tool.path / f"durable-queue-{os.geteuid()}-programs").mkdir()
    folder.chmod(0o777)

    with make_context(), suppress(LookupError), popen(tool.path) as child:
        child.stdout.readline()
        assert lock_files(tool) == []
        raise LookupError

    assert "is not private to this user" in caplog.text
    assert tool.journal() == ["began", "asked", "ended"]
