"""Lets the first Ctrl+C stop a script whose `async def main` calls `run` or `run_each`.

`asyncio.run` only cancels its task at that signal, which has no effect while the task is blocked in one of these.
"""

import signal
import threading
from typing import Any

from durable_queue._core.util.loops import asyncio_runner_of


class PlainCtrlC:
    """A block in which Python's own handler of SIGINT takes the place of that of `asyncio.run`. Any other one stays."""

    def __init__(self) -> None:
        self._replaced: Any = None

    def __enter__(self) -> None:
        self.resume()
        # Ctrl+C has come since the task's last `await`. The name is private, so a test sends a real signal.
        if self._replaced and self._replaced.keywords["main_task"]._must_cancel:  # noqa: SLF001
            self.suspend()
            raise KeyboardInterrupt

    def __exit__(self, *_: object) -> None:
        self.suspend()

    @property
    def is_cancelling(self) -> bool:
        """Whether `asyncio.run` has cancelled its task, and the task has not taken that back."""
        return bool(self._replaced and self._replaced.keywords["main_task"].cancelling())

    def resume(self) -> None:
        """Put Python's handler in place."""
        handler = signal.getsignal(signal.SIGINT)
        if asyncio_runner_of(handler) and threading.current_thread() is threading.main_thread():
            self._replaced = handler
            signal.signal(signal.SIGINT, signal.default_int_handler)

    def suspend(self) -> None:
        """Put the handler of `asyncio.run` back."""
        if self._replaced:
            signal.signal(signal.SIGINT, self._replaced)
            self._replaced = None
