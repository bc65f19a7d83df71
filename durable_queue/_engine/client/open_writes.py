"""The calls that change stored tasks and have not ended, which `close` waits for."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager

from durable_queue._engine.run_status import RunStatus
from durable_queue.errors import QueueClosedError, QueueStateError

logger = logging.getLogger("durable_queue")

CLOSED = "the queue is closed; make a new DurableQueue over the same storage"


class OpenWrites:
    """Lets the close of a queue wait for its writing calls, and logs each call that the close cuts off.

    A window that quits does not read the answers to its last calls, so an error alone would reach nobody.
    """

    def __init__(self, status: RunStatus) -> None:
        self._status = status
        self._methods: dict[object, str] = {}
        self._none_left: asyncio.Future[None] | None = None
        self._is_refusing = False

    @contextmanager
    def of(self, method: str) -> Iterator[None]:
        """Return a block during which a call of a method counts as open."""
        if self._is_refusing:
            raise QueueClosedError(CLOSED)
        self._methods[token := object()] = method
        try:
            yield
        except QueueStateError:
            if self._status.is_closing and token in self._methods:
                _warn_of_loss(method)
            raise
        finally:
            self._methods.pop(token, None)
            if self._none_left is not None and not (self._methods or self._none_left.done()):
                self._none_left.set_result(None)

    async def wait(self, seconds: float) -> None:
        """Wait until no call is open, for some real seconds at most."""
        loop = asyncio.get_running_loop()
        end = loop.time() + seconds
        # A caller whose call has ended may have made its next one by the time that this wakes up.
        while self._methods and loop.time() < end:
            self._none_left = loop.create_future()
            await asyncio.wait([self._none_left], timeout=end - loop.time())

    def refuse_more(self) -> None:
        """Have each later call raise QueueClosedError."""
        self._is_refusing = True

    def give_up(self) -> None:
        """Log the calls that are still open."""
        methods, self._methods = self._methods, {}
        for method in methods.values():
            _warn_of_loss(method)


def _warn_of_loss(method: str) -> None:
    logger.warning(
        "the queue is closed before a call of %s has ended, so that call may not be stored; "
        "wait for the call before you close the queue",
        method,
        extra={"task_id": None, "task_type": None},
    )
