"""A thread that a program does not notice: `threading` does not know it, and it takes no signal."""

from __future__ import annotations

import signal
import sys
import threading
from _thread import (  # the real ones, also if gevent patches them later
    LockType,
    allocate_lock,
    start_new_thread,
)
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path


class HiddenThread:
    """Begins at once to call `work` with itself. Nobody waits for it at the exit.

    Attributes:
        must_end: whether the work has been asked to return.
        ended: done when the work has returned.
    """

    def __init__(self, work: Callable[[HiddenThread], None]) -> None:
        self.must_end = False
        self.ended = Future[None]()
        self.ended.set_running_or_notify_cancel()
        self._sleeping, self._working = _held_lock(), _held_lock()
        if sys.platform == "win32":
            start_new_thread(self._run, (work,))
            return
        # A program may block a signal in its own threads, in order to wait for it. A new thread inherits the mask.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        try:
            start_new_thread(self._run, (work,))
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def _run(self, work: Callable[[HiddenThread], None]) -> None:
        self._id = threading.get_native_id()
        try:
            work(self)
        finally:
            self.ended.set_result(None)
            self._working.release()

    def sleep(self, seconds: float) -> None:
        """Sleep, unless the work is asked to return meanwhile."""
        self._sleeping.acquire(timeout=seconds)

    def end(self) -> None:
        """Ask the work to return, and wait until the thread is gone; for one call."""
        self.must_end = True
        self._sleeping.release()
        self._working.acquire()
        # Python warns at a fork while Linux still lists the thread, which it does for a moment after its end.
        for _ in range(100):
            if not Path(f"/proc/self/task/{self._id}").exists():
                return
            self._working.acquire(timeout=0.0005)


def _held_lock() -> LockType:
    lock = allocate_lock()
    lock.acquire()
    return lock
