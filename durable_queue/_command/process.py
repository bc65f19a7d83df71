"""Child processes: one for each attempt, ended together with its descendants."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping
from datetime import timedelta
from pathlib import Path
from typing import IO

from durable_queue._command.start_errors import describe_start_error

_LOOK_INTERVAL = 0.02
_KILL_PATIENCE = 0.3
"""Seconds to wait for processes to exit after SIGKILL."""

_MOST_DESCRIPTORS = 64
"""How many children are watched through a file descriptor; the logs need the other descriptors."""

_PROC = Path("/proc")
_OWN_STATE = _PROC / "self" / "stat"


class NotStartedError(Exception):
    """The program could not be started; the message says why."""


class Processes:
    """Runs child processes and tracks those that are alive.

    A child gets no input and leads a session of its own (on Windows a process group): a
    Ctrl-C in the terminal does not reach it, and it can be ended together with everything that it started.

    Args:
        grace: how long a process tree has between SIGTERM and SIGKILL, after a timeout.
        cancel_grace: the same when the coroutine that awaits it is cancelled.
    """

    def __init__(
        self, *, grace: timedelta = timedelta(seconds=2), cancel_grace: timedelta = timedelta(seconds=0.6)
    ) -> None:
        self._grace = grace.total_seconds()
        self._cancel_grace = cancel_grace.total_seconds()
        self._alive: set[subprocess.Popen[bytes]] = set()

    async def run(
        self,
        command: tuple[str, ...] | str,
        *,
        cwd: Path,
        env: Mapping[str, str],
        output: IO[bytes],
        timeout: timedelta | None,
        on_leftovers: Callable[[int | None], None] = lambda _: None,
    ) -> int:
        """Run a program to its end, and end the processes that remain in its group.

        Args:
            command: the program and its arguments, or a shell command.
            cwd: its working directory.
            env: its whole environment.
            output: the file that its output and its errors go to.
            timeout: how long it may take, or None.
            on_leftovers: called after the processes that outlived the program were ended, with their number, or
                None where the system does not report it.

        Returns:
            Its exit status; on POSIX the negative number of the signal that ended it.

        Raises:
            NotStartedError: the folder or the program is missing, or permission is denied.
            TimeoutError: it took too long; its whole tree was ended.
        """
        process = _start(command, cwd, env, output)
        self._alive.add(process)
        grace = self._grace
        left: int | None = 0
        exited = None
        try:
            exited = _watch(process, by_descriptor=self.count <= _MOST_DESCRIPTORS)
            async with asyncio.timeout(None if timeout is None else timeout.total_seconds()):
                await exited.wait()
            left = _count_running(process.pid)
        except asyncio.CancelledError:
            grace = self._cancel_grace
            raise
        finally:
            try:
                await _end_tree(process, grace)
                if exited is not None:
                    await exited.wait()
            finally:
                self._alive.discard(process)
        if left != 0:
            on_leftovers(left)
        return process.returncode

    @property
    def count(self) -> int:
        """The number of running children."""
        return len(self._alive)

    def kill_now(self) -> None:
        """Kill every process tree without waiting; safe to call from a signal handler."""
        for process in list(self._alive):
            _kill_tree(process)


def _start(
    command: tuple[str, ...] | str, cwd: Path, env: Mapping[str, str], output: IO[bytes]
) -> subprocess.Popen[bytes]:
    # asyncio's subprocesses make the same blocking call, and add a transport and, before Python 3.12, a thread.
    try:
        return subprocess.Popen(
            command,
            shell=isinstance(command, str),
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            cwd=cwd,
            env=env,
            start_new_session=True,
            creationflags=_CREATION_FLAGS,
        )
    except OSError as error:
        raise NotStartedError(describe_start_error(error, command, cwd, env)) from None


def _watch(process: subprocess.Popen[bytes], *, by_descriptor: bool) -> asyncio.Event:
    """Return an event that is set once a child has exited and was reaped."""
    loop = asyncio.get_running_loop()
    exited = asyncio.Event()

    def reap(descriptor: int) -> None:
        loop.remove_reader(descriptor)
        os.close(descriptor)
        process.wait()
        exited.set()

    def wait() -> None:
        process.wait()
        # The loop may be closed.
        with contextlib.suppress(RuntimeError):
            loop.call_soon_threadsafe(exited.set)

    if by_descriptor and hasattr(os, "pidfd_open"):
        # Kernels before 5.3 and some sandboxes refuse the call.
        with contextlib.suppress(OSError):
            descriptor = os.pidfd_open(process.pid)
            loop.add_reader(descriptor, reap, descriptor)
            return exited
    threading.Thread(target=wait, name=f"wait-{process.pid}", daemon=True).start()
    return exited


def describe_status(status: int) -> str:
    """Describe an exit status, for example ``exit status 3`` or ``ended by SIGKILL``."""
    if status >= 0:
        return f"exit status {status}"
    try:
        return f"ended by {signal.Signals(-status).name}"
    except ValueError:
        return f"ended by signal {-status}"


if sys.platform == "win32":
    _CREATION_FLAGS = subprocess.CREATE_NEW_PROCESS_GROUP

    async def _end_tree(process: subprocess.Popen[bytes], _: float) -> None:
        # Windows has no SIGTERM for console programs, and finds a tree only while its root is alive.
        _kill_tree(process)

    def _count_running(_: int, /) -> int | None:
        return 0

    def _kill_tree(process: subprocess.Popen[bytes]) -> None:
        if process.returncode is None:
            subprocess.run(
                ["taskkill", "/T", "/F", "/PID", str(process.pid)], capture_output=True, check=False
            )

else:
    _CREATION_FLAGS = 0

    async def _end_tree(process: subprocess.Popen[bytes], grace: float) -> None:
        if not _signal_group(process.pid, 0):
            return
        try:
            for number, patience in ((signal.SIGTERM, grace), (signal.SIGKILL, _KILL_PATIENCE)):
                if not _signal_group(process.pid, number) or await _is_gone(process.pid, patience):
                    break
        finally:
            # The wait above may be cancelled.
            _kill_tree(process)

    async def _is_gone(group: int, patience: float) -> bool:
        """Return whether all processes of a group exit within `patience` seconds."""
        loop = asyncio.get_running_loop()
        end = loop.time() + patience
        # Polled, because only a parent is notified when a process exits.
        while _count_running(group) != 0:
            if loop.time() >= end:
                return False
            await asyncio.sleep(_LOOK_INTERVAL)
        return True

    def _count_running(group: int, /) -> int | None:
        """Return how many processes of a group run, or None if there are some and their number is unknown."""
        if not _signal_group(group, 0):
            return 0
        # A zombie stays in its group until it is reaped, and many containers never reap orphans.
        # Only Linux shows which members are zombies.
        if not _OWN_STATE.exists():
            return None
        return sum(_is_at_work(state, group) for state in _PROC.glob("[0-9]*/stat"))

    def _is_at_work(path: Path, group: int) -> bool:
        try:
            fields = path.read_bytes().rpartition(b")")[2].split()
        except OSError:
            return False
        state, _, process_group = fields[:3]
        return int(process_group) == group and state not in (b"Z", b"X")

    def _kill_tree(process: subprocess.Popen[bytes]) -> None:
        _signal_group(process.pid, signal.SIGKILL)

    def _signal_group(group: int, number: int) -> bool:
        """Send a signal to a process group; return whether any process received it."""
        try:
            os.killpg(group, number)
        except ProcessLookupError:
            return False
        except PermissionError:
            # Only zombies are left (macOS), or the processes have changed their user.
            return False
        return True
