"""Events for threads that block."""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Self

from durable_queue._api.threads.inline import Deadline, Fallback
from durable_queue._api.threads.loop_thread import LoopThread
from durable_queue._core.clock import QueueClock, within
from durable_queue._core.engine.events.subscriptions import Subscription
from durable_queue._core.errors import QueueClosedError
from durable_queue._core.util.checks import check_optional_delay
from durable_queue._core.util.exports import set_module
from durable_queue._core.util.times import Duration
lazy from durable_queue._core.model.events import EventsMissed, QueueEvent


class BlockingSubscription[Event: QueueEvent = QueueEvent]:
    """The events that one subscriber has not taken yet: a context manager and an iterator.

    Iteration waits for the next event and ends when the queue is closed, after what was delivered before. As with
    `Subscription`, an `EventsMissed` replaces the events that overflowed the buffer.
    """

    def __init__(
        self,
        events: Subscription[Event],
        clock: QueueClock,
        open_thread: Callable[[], LoopThread],
        call_sync: Callable[[Callable[[], None], Fallback], None],
    ) -> None:
        self._events = events
        self._clock, self._open, self._call_sync = clock, open_thread, call_sync
        # Filled in the loop, so that no event is lost when the reader is interrupted before it has the reply.
        self._taken: deque[Event | EventsMissed] = deque()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        try:
            # After a stall the loop makes the call all the same.
            self._call_sync(self._end, Fallback(lambda: None))
        except QueueClosedError:
            self._events.take()
        self._taken.clear()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event | EventsMissed:
        try:
            return self.get()
        except QueueClosedError:
            raise StopIteration from None

    def get(self, *, timeout: Duration | None = None) -> Event | EventsMissed:
        """Wait for the next event and return it.

        Args:
            timeout: how long to wait; None for no limit.

        Raises:
            TimeoutError: `timeout` passed first.
            QueueClosedError: the queue is closed, or this subscription has ended, and nothing is buffered.
        """
        timeout = check_optional_delay(timeout, "timeout")
        deadline = Deadline(self._clock, timeout)
        fallback = (
            None
            if timeout is None
            else Fallback(partial(self._fill_or_time_out, timeout), timeout.total_seconds())
        )
        while True:
            with suppress(IndexError):
                return self._taken.popleft()
            try:
                self._open().call(lambda: self._fill(deadline.left()), fallback=fallback)
            except QueueClosedError:
                self._collect()
                if not self._taken:
                    raise

    def take(self) -> list[Event | EventsMissed]:
        """Return the buffered events without waiting."""
        try:
            self._call_sync(self._collect, Fallback(self._collect))
        except QueueClosedError:
            self._collect()
        return [self._taken.popleft() for _ in range(len(self._taken))]

    def _end(self) -> None:
        self._events.end()
        self._events.take()

    def _collect(self) -> None:
        # Runs in the loop, or in any thread while no events are delivered.
        self._taken.extend(self._events.take())

    def _fill_or_time_out(self, timeout: timedelta) -> None:
        self._collect()
        if not self._taken:
            raise TimeoutError(f"no event came within {timeout}")

    async def _fill(self, timeout: timedelta | None) -> None:
        try:
            event = await within(self._clock, timeout, anext(self._events), f"no event came within {timeout}")
        except StopAsyncIteration:
            raise QueueClosedError(
                "no more events will come: the queue is closed, or the subscription has ended"
            ) from None
        self._taken.append(event)
        self._collect()


set_module("durable_queue", BlockingSubscription)
