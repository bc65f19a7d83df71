"""Stop a queue gracefully on SIGINT and SIGTERM."""

import asyncio
import math
import os
import signal
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from types import FrameType
from typing import Any, Self, overload

from durable_queue._api.blocking import BlockingQueue
from durable_queue._api.durable import DurableQueue
from durable_queue._core.clock import QueueClock, SystemQueueClock, within
from durable_queue._core.engine.queue_base import engine_of
from durable_queue._core.errors import QueueClosedError, QueueStateError
from durable_queue._core.util.checks import check_optional_delay
from durable_queue._core.util.fork import Process
from durable_queue._core.util.loops import asyncio_runner_of
from durable_queue._core.util.times import Duration

_ALWAYS_HANDLED = (signal.SIGINT, signal.SIGTERM)
_HANDLED_IF_FREE = tuple(getattr(signal, name) for name in ("SIGHUP", "SIGBREAK") if hasattr(signal, name))
_DEFAULT_HANDLERS = (signal.SIG_DFL, signal.default_int_handler)


class SignalReceiver:
    """A context manager that records termination signals.

    The first signal requests a stop and the second ends its grace period. The third, or the second after the grace
    period, ends the process (S13.9).

    Args:
        grace: as for `DurableQueue.stop`.
        clock: measures the grace; the system's by default.
        before_exit: called from the signal handler before it ends the process.
        on_signal: called from the signal handler at each signal.

    Attributes:
        signals: those received so far, in order.
        was_forwarded: whether one of them also went to a signal handler of the program.
    """

    def __init__(
        self,
        grace: timedelta | None,
        *,
        clock: QueueClock | None = None,
        before_exit: Callable[[], object] = lambda: None,
        on_signal: Callable[[], object] = lambda: None,
    ) -> None:
        self.signals: list[signal.Signals] = []
        self.was_forwarded = False
        self.before_exit = before_exit
        self._on_signal = on_signal
        self._grace = grace
        self._grace_ends = math.inf
        self._clock = clock or SystemQueueClock()
        self._first, self._second = asyncio.Event(), asyncio.Event()
        self._loop: asyncio.AbstractEventLoop | None = None

    def __enter__(self) -> Self:
        _dispatcher.add(self)
        return self

    def __exit__(self, *exc_info: object) -> None:
        _dispatcher.remove(self)

    @property
    def received(self) -> signal.Signals | None:
        """The first signal, or None so far."""
        return self.signals[0] if self.signals else None

    @property
    def is_overdue(self) -> bool:
        """Whether two signals have arrived and the grace is over."""
        return len(self.signals) > 1 and self._clock.monotonic() >= self._grace_ends

    async def wait(self) -> signal.Signals:
        """Return the first signal, waiting for it if necessary."""
        # `record` appends and then reads `_loop`. With the reverse order here, one of the two sets the events.
        self._loop = asyncio.get_running_loop()
        self._set_events()
        await self._first.wait()
        return self.signals[0]

    async def stop(self, queue: DurableQueue) -> list[str]:
        """Stop a queue once `wait` has returned, and return the ids of the interrupted tasks."""

        async def end_grace() -> None:
            await self._second.wait()
            await queue.stop(grace=timedelta(0))

        on_second = asyncio.Task(end_grace(), name="durable_queue second signal")
        try:
            return await queue.stop(grace=self._grace)
        finally:
            on_second.cancel()

    def record(self, number: signal.Signals, *, is_forwarded: bool) -> None:
        """Record a signal. Runs in the signal handler, which another signal may interrupt at any point."""
        if is_forwarded and self.signals and number is signal.SIGTERM:
            # Some servers repeat SIGTERM every second until their worker has ended.
            return
        self.was_forwarded = self.was_forwarded or is_forwarded
        if self._grace is not None:
            self._grace_ends = min(self._grace_ends, self._clock.monotonic() + self._grace.total_seconds())
        self.signals.append(number)
        self._on_signal()
        if self._loop is not None:
            # The loop may be closed.
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._set_events)

    def _set_events(self) -> None:
        for event in (self._first, self._second)[: len(self.signals)]:
            event.set()


class _Dispatcher:
    """The signal handler of this process: passes each signal to all receivers and to the program's handler (S13.10)."""

    def __init__(self) -> None:
        # By process, so that a forked child starts without receivers.
        self._receivers: defaultdict[Process, list[SignalReceiver]] = defaultdict(list)
        self._previous: dict[int, Any] = {}

    def add(self, receiver: SignalReceiver) -> None:
        """Add a receiver and install the signal handler."""
        if threading.current_thread() is not threading.main_thread():
            raise QueueStateError(
                "Python handles signals in the main thread only; enter stop_on_signals there, or call stop yourself"
            )
        receivers = self._receivers[Process.current]
        if receiver in receivers:
            raise QueueStateError("this block has already been entered; call stop_on_signals again")
        receivers.append(receiver)
        try:
            for number in _ALWAYS_HANDLED + _HANDLED_IF_FREE:
                previous = signal.getsignal(number)
                is_wanted = number in _ALWAYS_HANDLED or previous in _DEFAULT_HANDLERS
                # None stands for a handler that was installed outside Python and could not be restored.
                if is_wanted and previous not in (None, signal.SIG_IGN, self._handle):
                    self._previous.setdefault(number, previous)
                    signal.signal(number, self._handle)
        except BaseException:
            # Ctrl+C before the handler was installed.
            self.remove(receiver)
            raise

    def remove(self, receiver: SignalReceiver) -> None:
        """Remove a receiver if it is present, and restore the previous handlers if it was the last."""
        receivers = self._receivers[Process.current]
        try:
            # Restored first, so that no signal is lost; SIGINT last, because its handler may raise here.
            while receivers == [receiver] and self._previous:
                signal.signal(*self._previous.popitem())
        finally:
            if receiver in receivers:
                receivers.remove(receiver)

    def _handle(self, number: int, frame: FrameType | None) -> None:
        received, receivers = signal.Signals(number), tuple(self._receivers[Process.current])
        previous = self._previous.get(number, signal.SIG_DFL)
        if not receivers:
            # A forked child has inherited this handler.
            signal.signal(number, previous)
            signal.raise_signal(number)
            return
        is_forwarded = _is_of_program(previous)
        # A server that expects SIGHUP to end its process would otherwise keep serving with a closed queue.
        sends_sigterm = number in _HANDLED_IF_FREE and _is_of_program(self._previous.get(signal.SIGTERM))
        for receiver in receivers:
            receiver.record(received, is_forwarded=is_forwarded or sends_sigterm)
        is_third = any(len(receiver.signals) > 2 for receiver in receivers)
        if is_third or all(receiver.is_overdue for receiver in receivers):
            for receiver in receivers:
                receiver.before_exit()
            os._exit(exit_status(received))
        if is_forwarded:
            previous(number, frame)
        elif sends_sigterm:
            # Raised, because the handlers of an event loop are not reached by a call.
            signal.raise_signal(signal.SIGTERM)


_dispatcher = _Dispatcher()


def _is_of_program(handler: Any) -> bool:
    """Whether a signal handler is neither Python's own nor that of `asyncio.run`."""
    return callable(handler) and handler not in _DEFAULT_HANDLERS and asyncio_runner_of(handler) is None


def exit_status(number: signal.Signals) -> int:
    """Return the exit status of a process that this signal has ended."""
    return 128 + number


class _Stopping:
    """Stops a queue at the first signal; the coroutines run in the queue's event loop."""

    def __init__(self, queue: DurableQueue, grace: Duration | None) -> None:
        self._queue = queue
        self._clock = engine_of(queue).clock
        self._receiver = SignalReceiver(
            check_optional_delay(grace, "grace"),
            clock=self._clock,
            # At once, because a handler whose subprocess got the same signal may fail before the stop has begun.
            on_signal=self._notice_signal,
        )
        self._stopping: asyncio.Task[None] | None = None

    def _notice_signal(self) -> None:
        # A queue that was started again gets no further stop, so noting the signal would end its claims for good.
        has_stopped = self._stopping is not None and self._stopping.done()
        if not has_stopped and (consumer := engine_of(self._queue).consumer_if_made):
            consumer.interruptions.notice_signal(is_ctrl_c=signal.SIGINT in self._receiver.signals)

    @property
    def received(self) -> signal.Signals | None:
        """The first signal, or None so far."""
        return self._receiver.received

    @contextmanager
    def _exiting(self) -> Iterator[None]:
        """Remove the receiver: after the block if a stop is under way, so that further signals still count."""
        if self.received is None:
            # Before `_end` checks for a signal, so that none is lost in between.
            _dispatcher.remove(self._receiver)
        try:
            yield
        finally:
            _dispatcher.remove(self._receiver)

    async def _begin(self) -> None:
        # Like a task of the application, it keeps the storage from blocking the loop: a signal may come at any time.
        self._stopping = asyncio.create_task(self._stop(), name="durable_queue stop on signals")

    async def _end(self) -> None:
        if self._stopping is None:
            return
        if self.received is None:
            self._stopping.cancel()
        await asyncio.wait([self._stopping])
        if not self._stopping.cancelled():
            self._stopping.result()
            await self._queue.close()

    async def _stop(self) -> None:
        await self._receiver.wait()
        await self._receiver.stop(self._queue)
        # Calls that wait for a task or an event must end too, or the program could not exit.
        if self._receiver.was_forwarded:
            # A server finishes its requests first, and they may enqueue.
            engine_of(self._queue).notifier.close()
        else:
            await self._queue.close()

    async def _wait(self, timeout: Duration | None) -> signal.Signals:
        timeout = check_optional_delay(timeout, "timeout")
        return await within(self._clock, timeout, self._receiver.wait(), f"no signal came within {timeout}")


class Stopping(_Stopping):
    """The asynchronous context manager that `stop_on_signals` returns for a `DurableQueue`.

    Attributes:
        received: the first signal, or None so far.
    """

    async def wait(self, *, timeout: Duration | None = None) -> signal.Signals:
        """Wait for the first signal and return it; the queue may still be stopping.

        Args:
            timeout: how long to wait; None for no limit.

        Raises:
            TimeoutError: `timeout` passed first.
        """
        return await self._wait(timeout)

    async def __aenter__(self) -> Self:
        _dispatcher.add(self._receiver)
        await self._begin()
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        with self._exiting():
            await self._end()


class BlockingStopping(_Stopping):
    """The context manager that `stop_on_signals` returns for a `BlockingQueue`.

    Attributes:
        received: the first signal, or None so far.
    """

    def __init__(self, queue: BlockingQueue, grace: Duration | None) -> None:
        super().__init__(queue.asynchronous, grace)
        self._blocking = queue

    def wait(self, *, timeout: Duration | None = None) -> signal.Signals:
        """Wait for the first signal and return it; the queue may still be stopping.

        Args:
            timeout: how long to wait; None for no limit.

        Raises:
            TimeoutError: `timeout` passed first.
        """
        return self.received or self._blocking.call(self._wait(timeout))

    def __enter__(self) -> Self:
        _dispatcher.add(self._receiver)
        try:
            self._blocking.call(self._begin())
        except BaseException:
            _dispatcher.remove(self._receiver)
            raise
        return self

    def __exit__(self, *exc_info: object) -> None:
        # A closed queue needs no stop.
        with self._exiting(), suppress(QueueClosedError):
            self._blocking.call(self._end())


@overload
def stop_on_signals(queue: DurableQueue, *, grace: Duration | None = None) -> Stopping: ...
@overload
def stop_on_signals(queue: BlockingQueue, *, grace: Duration | None = None) -> BlockingStopping: ...
def stop_on_signals(
    queue: DurableQueue | BlockingQueue, *, grace: Duration | None = None
) -> Stopping | BlockingStopping:
    """Stop a queue gracefully on Ctrl+C, SIGTERM or a closed terminal.

    The first signal stops the queue: running handlers may end within the grace, then they are interrupted, as by
    `DurableQueue.stop`; then the queue is closed, so that calls that wait for a task or an event end too, with
    QueueClosedError. The second signal ends the grace. The third, or the second after the grace, ends the process at
    once. Leaving the block waits for the stop and restores the previous signal handlers. A signal that is
    ignored, as under `nohup`, stays ignored. On Windows a closed console ends the process without a stop.

    A handler that the program or its server has set before is called at each signal, too. The queue is then closed when
    the block is left, so that requests which the server still finishes can enqueue. A program that handles SIGTERM but
    not SIGHUP or SIGBREAK receives those as SIGTERM. If the program has its own handler for SIGHUP or SIGBREAK, that
    signal does not stop the queue.

    Args:
        queue: the queue; ``async with`` for a `DurableQueue`, ``with`` for a `BlockingQueue`.
        grace: as for `DurableQueue.stop`.

    Returns:
        A context manager whose `wait` returns at the first signal, and whose `received` says which it was.

    Raises:
        QueueStateError: the block is not entered in the main thread, the only one that handles signals.
    """
    if isinstance(queue, BlockingQueue):
        return BlockingStopping(queue, grace)
    return Stopping(queue, grace)
