"""Threads for plain-function handlers.

The threads are daemons. The standard pool joins its threads at exit, so one handler that never returns would keep the
program from ending.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import threading
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any

from durable_queue._util.fork import Process

IDLE_SECONDS = 10.0
"""How long a thread without work is kept."""


class Returned:
    """Wraps a result of application code, so that asyncio's debug mode does not log its repr."""

    __slots__ = ("value",)

    def __init__(self, value: Any) -> None:
        self.value = value


class ThreadedExit(Exception):  # noqa: N818  # a wrapper, not an error
    """Carries a StopIteration or a CancelledError out of a thread, where a future cannot."""

    def __init__(self, error: BaseException) -> None:
        super().__init__(type(error).__name__)
        self.error = error


class Threads(ABC):
    """Runs plain functions outside the event loop."""

    def __init__(self) -> None:
        self._calls: set[object] = set()

    @property
    def is_busy(self) -> bool:
        """Whether a function has not returned yet; true beyond the end of its event loop, and safe in any thread."""
        return bool(self._calls)

    async def run(self, function: Callable[[], Any], on_start: Callable[[], object]) -> Any:
        """Call a function in a thread, in a copy of the current context, and return what it returns.

        Args:
            function: what to call.
            on_start: called in the event loop when the function's first line is about to run.
        """
        loop = asyncio.get_running_loop()
        done: asyncio.Future[Returned] = loop.create_future()
        context, process = contextvars.copy_context(), Process.current

        def post(callback: Callable[..., object], *arguments: object) -> None:
            try:
                loop.call_soon_threadsafe(callback, *arguments)
            except RuntimeError:
                # The loop was closed while the handler was still running.
                return

        def job() -> None:
            post(on_start)
            try:
                value = context.run(function)
            except BaseException as error:  # noqa: BLE001 - raised again in the event loop
                process.exit_child(error)
                self._calls.discard(done)
                post(_set_exception, done, error)
            else:
                process.exit_child()
                self._calls.discard(done)
                post(_set_result, done, Returned(value))

        self._calls.add(done)
        try:
            self._submit(job)
        except RuntimeError:
            self._calls.discard(done)
            raise
        return (await done).value

    @abstractmethod
    def _submit(self, job: Callable[[], None]) -> None: ...


class WaitingThread(Threads):
    """Runs functions in a thread that would otherwise only wait for the event loop."""

    def __init__(self) -> None:
        super().__init__()
        self._jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()

    def serve_until(self, answer: Future[Returned]) -> Returned:
        """Run in the calling thread what is submitted before a future is done, and return its result."""
        answer.add_done_callback(lambda _: self._jobs.put(None))
        while job := self._jobs.get():
            job()
        return answer.result()

    def _submit(self, job: Callable[[], None]) -> None:
        self._jobs.put(job)


class HandlerThreads(Threads):
    """Runs functions in daemon threads; the caller bounds how many at once.

    Idle threads are reused, and exit after `IDLE_SECONDS`.
    """

    def __init__(self) -> None:
        super().__init__()
        self._condition = threading.Condition()
        self._jobs: deque[Callable[[], None]] = deque()
        self._idle = 0

    def _submit(self, job: Callable[[], None]) -> None:
        with self._condition:
            self._jobs.append(job)
            if self._idle >= len(self._jobs):
                self._condition.notify()
                return
        try:
            threading.Thread(target=self._serve, name="durable_queue handler", daemon=True).start()
        except RuntimeError:
            # No thread can be started: the attempt fails, and the job must not run later beside its retry.
            with self._condition, contextlib.suppress(ValueError):
                self._jobs.remove(job)
            raise

    def _serve(self) -> None:
        while True:
            with self._condition:
                while not self._jobs:
                    self._idle += 1
                    woken = self._condition.wait(IDLE_SECONDS)
                    self._idle -= 1
                    if not woken and not self._jobs:
                        return
                job = self._jobs.popleft()
            job()
            # A finished job holds the handler's arguments; drop them before waiting.
            del job


def _set_exception(done: asyncio.Future[Any], error: BaseException) -> None:
    if done.cancelled():
        return
    if isinstance(error, (StopIteration, asyncio.CancelledError)):
        # A future rejects StopIteration, and CancelledError would look like its own cancellation.
        error = ThreadedExit(error)
    done.set_exception(error)


def _set_result(done: asyncio.Future[Returned], returned: Returned) -> None:
    if not done.cancelled():
        done.set_result(returned)
