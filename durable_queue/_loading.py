"""Loads the rest of the library in a process that lives on.

A short command loads only the modules that it uses. A service cannot wait until it needs the others, because by then
its installation may be deleted, or it may have run out of descriptors. So the rest is loaded when a queue starts, or
else `DELAY` seconds after the first queue was made.

A thread does that, so no event loop stalls. The thread is unknown to `threading`, so nobody joins it. It ends before a
fork and at the exit, after the module that it is loading. Otherwise a child could find a module half loaded and locked.
After a fork it begins again, in the parent and in the child.
"""

# ruff: noqa: F401, PLC0415 - PyInstaller and Nuitka find a module only in an import statement

from __future__ import annotations

import _thread
import asyncio
import atexit
import math
import os
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path

# It has to see the real `Popen`, which a test may replace before it starts a queue.
import durable_queue._util.subprocesses
from durable_queue.clock import SystemQueueClock

DELAY = 3.0
"""For how many real seconds a process may count as a short command."""


def _imports() -> Iterator[None]:
    """Import the rest, in steps of some milliseconds."""
    import durable_queue._engine.events.subscribers

    yield
    import durable_queue._engine.methods.situation

    yield
    import durable_queue._engine.methods.dead_letters
    import durable_queue._engine.methods.open_requests
    import durable_queue._engine.methods.outdated_calls
    import durable_queue._engine.methods.replacing
    import durable_queue._engine.methods.schedules

    yield
    import durable_queue._engine.loop.parts

    yield
    import durable_queue._engine.consumer
    import durable_queue._engine.loop.lanes
    import durable_queue.limits
    import durable_queue.preview


class _Loader:
    """The one thread of this process that loads the rest.

    Attributes:
        is_done: whether all is loaded.
        lock: held while the thread is begun or ended, and during a fork.
    """

    def __init__(self) -> None:
        self.is_done = False
        self.lock = threading.RLock()
        self._clock = SystemQueueClock()
        self._due = math.inf
        self._must_end = threading.Event()
        self._ended: Future[int] | None = None

    def load_within(self, seconds: float) -> Future[int] | None:
        """Have the loading begin by then, and return a future of the thread's end; None if there is no thread."""
        with self.lock:
            if (due := self._clock.monotonic() + seconds) < self._due:
                self.end()
                self._due = due
                self.begin()
            return self._ended

    def begin(self) -> None:
        """Begin the thread, if there is something to load and a time for that."""
        if self.is_done or self._due == math.inf:
            return
        self._must_end, ended = threading.Event(), Future[int]()
        ended.set_running_or_notify_cancel()
        # Without a thread, as at the exit, each module is still loaded by the call that needs it.
        with suppress(RuntimeError):
            _thread.start_new_thread(self._run, (self._must_end, ended))
            self._ended = ended

    def end(self) -> None:
        """End the thread, and wait for that."""
        with self.lock:
            ended, self._ended = self._ended, None
            self._must_end.set()
            if ended is None:
                return
            # Python warns at a fork while Linux still lists the thread, which it does for a moment after its end.
            listed = Path(f"/proc/self/task/{ended.result()}")
            for _ in range(100):
                if not listed.exists():
                    return
                threading.Event().wait(0.0005)

    def _run(self, must_end: threading.Event, ended: Future[int]) -> None:
        try:
            while (left := self._due - self._clock.monotonic()) > 0:
                if must_end.wait(left):
                    return
            # The call that needs a missing module will raise the error again.
            with suppress(Exception):
                self.is_done = not any(must_end.is_set() for _ in _imports())
        finally:
            ended.set_result(threading.get_native_id())


_loader = _Loader()


def is_rest_loaded() -> bool:
    """Whether nothing is left to load."""
    return _loader.is_done


def load_rest() -> None:
    """Load the rest in this thread."""
    if not _loader.is_done:
        for _ in _imports():
            pass
        _loader.is_done = True
        _loader.end()


def load_rest_soon() -> None:
    """Load the rest after `DELAY`."""
    if "gevent.monkey" in sys.modules:
        # The thread would be a greenlet, and ending it would let other greenlets run in the middle of a fork.
        load_rest()
    elif not _loader.is_done:
        _loader.load_within(DELAY)


async def load_rest_aside() -> None:
    """Load the rest now, and let the event loop go on meanwhile."""
    if (ended := _loader.load_within(0)) is not None:
        await asyncio.wrap_future(ended)
    # This raises the error that the thread has met, or does what a fork has kept it from.
    load_rest()


def _before_fork() -> None:
    _loader.lock.acquire()
    _loader.end()


def _after_fork() -> None:
    _loader.begin()
    _loader.lock.release()


atexit.register(_loader.end)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork)
