"""The future that `BlockingQueue.begin` returns."""

import logging
from concurrent.futures import CancelledError, Future
from typing import Any

from durable_queue._core.errors import QueueStateError

logger = logging.getLogger("durable_queue")


class WatchedFuture(Future[Any]):
    """Warns if it is dropped with an error that nobody has read, as a future of asyncio does.

    The code behind a button often drops its future. An enqueue that fails would then lose its task in silence.

    Args:
        name: what the warning calls the coroutine.
    """

    _unread_error: str | None = None

    def __init__(self, name: str) -> None:
        super().__init__()
        self._name = name

    def set_exception(self, exception: BaseException | None) -> None:
        # A stop or a close ends the calls that still wait with these errors, which is usual when a window closes.
        if not isinstance(exception, CancelledError | QueueStateError):
            self._unread_error = type(exception).__name__
        super().set_exception(exception)

    def exception(self, timeout: float | None = None) -> BaseException | None:
        error = super().exception(timeout)
        self._unread_error = None
        return error

    def result(self, timeout: float | None = None) -> Any:
        try:
            self.exception(timeout)
            return super().result()
        finally:
            # Otherwise the error's traceback and this future would keep each other alive.
            del self

    def __del__(self) -> None:
        if self._unread_error is not None:
            logger.warning(
                "%s has raised %s, and nobody has read that error; call result() on the future that begin returns",
                self._name,
                self._unread_error,
                extra={"task_id": None, "task_type": None},
            )
