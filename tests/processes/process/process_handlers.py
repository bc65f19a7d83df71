"""Handlers for `run_in="process"`, in a module that a new process imports quickly."""

import atexit
import os
import signal
import subprocess
import sys
import threading
import time
from datetime import timedelta
from pathlib import Path

import attrs

import durable_queue


@attrs.frozen
class Call:
    """Names a function of this module, so that one process serves many cases."""

    task_type = "call"
    name: str
    text: str = ""


@attrs.frozen
class Complex:
    task_type = "complex"
    value: complex


class RefusedError(ConnectionError):
    def __init__(self, *, codes):
        super().__init__(f"refused with {len(codes)} codes")
        self.codes, self.lock = codes, threading.Lock()


def dispatch(task, context):
    return globals()[task.name](task, context)


def square(task, context):
    return task.value**2


def pid(task, context):
    return os.getpid()


def echo(task, context):
    return task.text


def describe(task, context):
    return (
        context.task_id,
        context.attempt,
        context.idempotency_key,
        context.call(context.dependency_results()),
    )


def hold_the_gil(task, context):
    with subprocess.Popen([sys.executable, "-Sc", "import time; time.sleep(120)"]) as grandchild:
        context.report_progress(1, f"{os.getpid()} {grandchild.pid}")
        sum(range(10**10))


def until_asked(task, context):
    for number in range(1001):
        context.report_progress(number / 1000, str(os.getpid()))
    while not context.cancellation_requested:
        time.sleep(0.01)
    return task.text or None


def get_ctrl_break(task, context):
    signal.raise_signal(signal.SIGBREAK)


def die(task, context):
    os.kill(os.getpid(), signal.SIGKILL)


def fail(task, context):
    if task.text == "refused":
        raise RefusedError(codes={context.attempt})
    {
        "exit": lambda: sys.exit(3),
        "_exit": lambda: os._exit(3),
        "decode": b"\xff".decode,
        "step": lambda: context.call(context.step("one", int)),
        "postpone": lambda: context.postpone(delay=timedelta(hours=1)),
        "hand_off": context.hand_off,
        "progress": lambda: context.report_progress(float("nan")),
    }[task.text]()


def unpicklable(task, context):
    return threading.Lock()


def change_directory(task, context):
    before = Path.cwd()
    os.chdir(before.parent)
    return str(before)


def print_and_exit(task, context):
    print(task.text)
    os._exit(1)


def use_terminal(task, context):
    print("written")
    return Path("/dev/tty").read_text()


def blocked_signals(task, context):
    return list(signal.pthread_sigmask(signal.SIG_BLOCK, []))


def until_file(task, context):
    context.report_progress(1, str(os.getpid()))
    while not Path(task.text).exists():
        time.sleep(0.01)
    return "finished"


def flush_at_exit(task, context):
    """At exit, make a file and wait until there is a file "go" beside it."""
    file = Path(task.text)

    @atexit.register
    def flush():
        file.touch()
        while not file.with_name("go").exists():
            time.sleep(0.01)
        file.with_name("sent").touch()


@durable_queue.task(run_in="process", cache="arguments")
def cached_pid() -> int:
    return os.getpid()


@durable_queue.task(run_in="process")
def numbered_pid(folder: str, number: int) -> int:
    """Fail for each number but 0, unless there is a file "go"."""
    with Path(folder, "calls").open("a") as calls:
        calls.write(str(number))
    assert number == 0 or Path(folder, "go").exists()
    return os.getpid()


@durable_queue.task
def pids_of_three(folder: str) -> list[int]:
    return [numbered_pid.bind(folder, number).output for number in range(3)]
