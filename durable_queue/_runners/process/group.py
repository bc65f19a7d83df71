"""What the operating system does for `run_in="process"`: processes that end with their parent, and a lock per task."""

from __future__ import annotations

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
    import ctypes
    import msvcrt
    from multiprocessing.connection import PipeConnection

    Channel = PipeConnection

    _KILL_ON_JOB_CLOSE = 0x2000
    _BREAKAWAY_OK = 0x800

    class JobObject:
        """Processes with their descendants, which Windows kills when this process ends.

        Args:
            may_leave: whether a member can start a process outside, with ``CREATE_BREAKAWAY_FROM_JOB``.
        """

        def __init__(self, *, may_leave: bool = False) -> None:
            self._kernel = ctypes.WinDLL("kernel32", use_last_error=True)
            self._kernel.CreateJobObjectW.restype = ctypes.c_void_p
            self._job = ctypes.c_void_p(self._kernel.CreateJobObjectW(None, None))
            self._limit(_KILL_ON_JOB_CLOSE | (_BREAKAWAY_OK if may_leave else 0))

        def add(self, process: subprocess.Popen[bytes]) -> None:
            """Make a child a member, or else kill it and raise OSError."""
            if not self._kernel.AssignProcessToJobObject(self._job, handle_of(process)):
                with process:
                    process.kill()
                raise ctypes.WinError(ctypes.get_last_error())

        def add_this_process(self) -> None:
            """Make this process a member, where Windows allows it."""
            self._kernel.AssignProcessToJobObject(self._job, ctypes.c_void_p(-1))

        def count(self) -> int:
            """Return how many members run."""
            # ActiveProcesses of a JOBOBJECT_BASIC_ACCOUNTING_INFORMATION (class 1).
            counts = (ctypes.c_uint32 * 12)()
            self._kernel.QueryInformationJobObject(self._job, 1, counts, ctypes.sizeof(counts), None)
            return int(counts[10])

        def kill(self) -> None:
            """Kill all members."""
            self._kernel.TerminateJobObject(self._job, 1)

        def close(self) -> None:
            """Release the object; members that have not been killed live on."""
            self._limit(_BREAKAWAY_OK)
            self._kernel.CloseHandle(self._job)

        def _limit(self, flags: int) -> None:
            # LimitFlags of a JOBOBJECT_EXTENDED_LIMIT_INFORMATION (class 9).
            limits = (ctypes.c_uint32 * (36 if sys.maxsize > 2**32 else 28))(0, 0, 0, 0, flags)
            if not self._kernel.SetInformationJobObject(self._job, 9, limits, ctypes.sizeof(limits)):
                raise ctypes.WinError(ctypes.get_last_error())

    def handle_of(process: subprocess.Popen[bytes]) -> ctypes.c_void_p:
        """Return the handle by which Windows knows a child."""
        return ctypes.c_void_p(vars(process)["_handle"])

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
        before = signal.pthread_sigmask(signal.SIG_BLOCK, _STOP_REQUESTS + _TERMINAL_STOPS)
        try:
            return subprocess.Popen(command, **options)  # noqa: S603 - this interpreter
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)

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

    The consumer claim ends with the queue's process, a moment before its children do. The lock is one byte of an
    empty temporary file, so it serves every storage; without a writable temporary folder there is none.
    """
    with ExitStack() as stack:
        with suppress(OSError):
            _lock(stack, int.from_bytes(blake2b(name.encode(), digest_size=7).digest()))
        yield
