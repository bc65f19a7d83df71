"""What the operating system does for `run_in="process"`: processes that end with their parent, and a lock per task."""

import os
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from hashlib import blake2b
from pathlib import Path
from typing import Any

if sys.platform == "win32":
    import msvcrt
    from multiprocessing.connection import PipeConnection

    from durable_queue._core.util.job_object import JobObject

    Channel = PipeConnection

    class ProcessGroup(JobObject):
        """A job object that no member can leave."""

        def __init__(self, _python: str) -> None:
            super().__init__()

        def spawn(self, command: list[str], handle: int) -> subprocess.Popen[bytes]:
            """Start a member that inherits a handle."""
            os.set_handle_inheritable(handle, True)
            process = subprocess.Popen(  # noqa: S603 - this interpreter
                command,
                stdin=subprocess.DEVNULL,
                # For a stream that this process lacks, as under pythonw.exe, the child would get a broken pipe.
                stdout=subprocess.DEVNULL if sys.__stdout__ is None else None,
                stderr=subprocess.DEVNULL if sys.__stderr__ is None else None,
                startupinfo=subprocess.STARTUPINFO(lpAttributeList={"handle_list": [handle]}),
                creationflags=subprocess.CREATE_NEW_PROCESS_GROUP,
            )
            self.add(process)
            return process

    def _lock(stack: ExitStack, offset: int) -> None:
        file = os.open(Path(tempfile.gettempdir(), "durable-queue.lock"), os.O_RDWR | os.O_CREAT)
        stack.callback(os.close, file)
        os.lseek(file, offset >> 16, os.SEEK_SET)
        while True:
            with suppress(PermissionError):
                msvcrt.locking(file, msvcrt.LK_NBLCK, 1)
                stack.callback(msvcrt.locking, file, msvcrt.LK_UNLCK, 1)
                return
            threading.Event().wait(0.01)

else:
    import fcntl
    from functools import partial
    from multiprocessing.connection import Connection

    Channel = Connection

    _STOP_REQUESTS = (signal.SIGINT, signal.SIGTERM)
    _TERMINAL_STOPS = (signal.SIGTTIN, signal.SIGTTOU)

    # The parent's id is checked too, because a fork of the parent keeps the pipe open.
    _WATCHDOG = """# durable_queue watchdog
import os, select, signal, sys
for number in signal.SIGHUP, signal.SIGINT, signal.SIGTERM:
    signal.signal(number, signal.SIG_IGN)
while os.getppid() == int(sys.argv[1]) and not select.select([0], [], [], 0.25)[0]:
    pass
os.killpg(0, signal.SIGKILL)
"""

    class ProcessGroup:
        """A process group, led by a watchdog that kills it when this process ends.

        A thread in the member could not act while C code holds the GIL. PR_SET_PDEATHSIG exists only on Linux, and
        does not reach the member's own children.
        """

        def __init__(self, python: str) -> None:
            self._watchdog = _start_masked(
                [python, "-SP", "-c", _WATCHDOG, str(os.getpid())], stdin=subprocess.PIPE, process_group=0
            )

        def spawn(self, command: list[str], handle: int) -> subprocess.Popen[bytes]:
            """Start a member that inherits a descriptor; it has to call `set_member_signals`."""
            return _start_masked(
                command, stdin=subprocess.DEVNULL, pass_fds=[handle], process_group=self._watchdog.pid
            )

        def kill(self) -> None:
            """Kill all members. The group's id cannot be reused before `close`."""
            # macOS refuses a group of zombies.
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self._watchdog.pid, signal.SIGKILL)

        def close(self) -> None:
            """Release a group that has been killed."""
            self._watchdog.communicate()

    def _start_masked(command: list[str], **options: Any) -> subprocess.Popen[bytes]:
        """Start a process with signals blocked, since it takes a while to set its handlers."""
        masked = {*_STOP_REQUESTS, *_TERMINAL_STOPS}
        before = signal.pthread_sigmask(signal.SIG_BLOCK, masked)
        try:
            return subprocess.Popen(command, **options)  # noqa: S603 - this interpreter
        finally:
            # Unblock only what this call has blocked. Under gevent all threads share one mask, so `before` may hold
            # signals that another thread had blocked for a moment. Restoring `before` would block those for ever.
            signal.pthread_sigmask(signal.SIG_UNBLOCK, masked - before)

    def set_member_signals() -> None:
        """Keep this process from being ended by a service manager or suspended by the terminal."""
        for number in _STOP_REQUESTS:
            # A service manager signals every process of the service, but the grace is the queue's to end.
            # Not SIG_IGN, which the handler's subprocesses would inherit.
            before = signal.signal(number, lambda *_: None)
            os.register_at_fork(after_in_child=partial(signal.signal, number, before))
        for number in _TERMINAL_STOPS:
            # No shell knows this background group, so none would resume it. Now writes succeed and reads fail.
            signal.signal(number, signal.SIG_IGN)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _STOP_REQUESTS + _TERMINAL_STOPS)

    def _lock(stack: ExitStack, offset: int) -> None:
        path = Path(tempfile.gettempdir(), f"durable-queue-{os.geteuid()}.lock")
        file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        stack.callback(os.close, file)
        # Another user's file would let that user block every task.
        if os.fstat(file).st_uid == os.geteuid():
            # Cleaners of the folder delete by age.
            os.utime(file)
            fcntl.lockf(file, fcntl.LOCK_EX, 1, offset)


@contextmanager
def task_lock(name: str) -> Iterator[None]:
    """Wait until no other process of this user is in a block with this name (S21.3).

    The consumer lock ends with the queue's process, a moment before its children do. The lock is one byte of an
    empty temporary file, so it serves every storage; without a writable temporary folder there is none.
    """
    with ExitStack() as stack:
        with suppress(OSError):
            _lock(stack, int.from_bytes(blake2b(name.encode(), digest_size=7).digest()))
        yield
