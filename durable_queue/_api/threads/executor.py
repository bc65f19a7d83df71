"""Threads for `asyncio.to_thread` and for look-ups of host names, once the main thread has ended.

Python shuts every `ThreadPoolExecutor` when the main thread ends, although other threads may keep the program alive for
days. From then on it even refuses to import that class.
"""

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial
from typing import Any

_MAX_THREADS = 32
"""The most that Python's own executor has."""


def outlive_main_thread(loop: asyncio.AbstractEventLoop) -> None:
    """Give a loop of the library a spare executor, which takes over when Python shuts the default one."""
    usual, spare = loop.run_in_executor, DaemonExecutor()

    def run_in_executor(
        executor: Executor | None, func: Callable[..., Any], *args: Any
    ) -> asyncio.Future[Any]:
        # Python's executor comes first, because an exiting program lets its calls finish.
        try:
            return usual(executor, func, *args)
        except RuntimeError:
            # No public name tells this: the main thread counts as alive while it waits for those calls.
            if executor is not None or not threading._SHUTTING_DOWN:  # type: ignore[attr-defined]  # noqa: SLF001
                raise
        return usual(spare, func, *args)

    # `set_default_executor` takes only a `ThreadPoolExecutor`.
    loop.run_in_executor = run_in_executor  # type: ignore[method-assign, assignment]


class DaemonExecutor(Executor):
    """Runs calls in threads that last while there is work.

    The threads are daemons. Otherwise a busy queue that is never closed would keep its program from ending.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._calls: deque[Callable[[], None]] = deque()
        self._threads = 0

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Return the future of a call that runs as soon as a thread is free."""
        future: Future[T] = Future()
        with self._lock:
            if self._threads < _MAX_THREADS:
                threading.Thread(target=self._serve, name="durable_queue executor", daemon=True).start()
                self._threads += 1
            self._calls.append(partial(_settle, future, partial(fn, *args, **kwargs)))
        return future

    def _serve(self) -> None:
        while True:
            with self._lock:
                if not self._calls:
                    self._threads -= 1
                    return
                call = self._calls.popleft()
            call()


def _settle[T](future: Future[T], function: Callable[[], T]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 - raised again in the event loop
            future.set_exception(error)
