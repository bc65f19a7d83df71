"""The event loop of a `BlockingQueue`, in a thread of its own, and calls into it from other threads."""

import asyncio
import inspect
import logging
import queue
import signal
import sys
import threading
from collections.abc import Awaitable, Callable, Collection, Coroutine, MutableSet
from concurrent.futures import CancelledError, Future
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from datetime import timedelta
from functools import partial
from typing import Any

from durable_queue._api.threads.executor import outlive_main_thread
from durable_queue._api.threads.future import WatchedFuture
from durable_queue._api.threads.inline import STALL, Fallback, InlineCalls
from durable_queue._core.clock import SystemQueueClock, within
from durable_queue._core.errors import QueueClosedError, QueueStateError
from durable_queue._core.storage.interface import QueueStorage
from durable_queue._core.util.fork import Process
from durable_queue._core.util.greenlets import separate_greenlets

logger = logging.getLogger("durable_queue")

_CANCEL_TIMEOUT = timedelta(seconds=1)
"""How long asyncio tasks that are left at the end of the loop have to react to their cancellation."""

_WAKE_SECONDS = 0.1 if sys.platform == "win32" else 1.0
"""How often a blocked caller wakes up. Ctrl+C does not interrupt a wait on Windows, or if it came just before it."""


def _new_loop() -> asyncio.AbstractEventLoop:
    if sys.platform != "win32" or threading.current_thread() is not threading.main_thread():
        return asyncio.new_event_loop()
    # Here a new loop has signals wake itself instead of the program's loop, and only the main thread can undo that.
    before = signal.set_wakeup_fd(-1)
    try:
        return asyncio.new_event_loop()
    finally:
        try:
            signal.set_wakeup_fd(before)
        except OSError, ValueError:
            # Its owner has closed it.
            signal.set_wakeup_fd(-1)


class MainThread:
    """Lets the loop make sure that the main thread has handled its signals, while that thread waits for a call.

    Attributes:
        reply: the reply for which the main thread waits, or None.
    """

    reply: _Reply | None = None

    async def ask(self) -> None:
        """Wake the main thread, and wait until it has run. Python then calls the pending signal handlers first."""
        if (reply := self.reply) is not None and not reply.is_set:
            answer = asyncio.Event()
            reply.have_caller_run(partial(asyncio.get_running_loop().call_soon_threadsafe, answer.set))
            await answer.wait()


class LoopThread:
    """Runs an event loop in a daemon thread, and keeps a storage open in it until the loop ends.

    Args:
        storage: not open yet.
        main_thread: is told when that thread waits for a call.
        inline: lets the storage block the loop; None if it never may.

    Attributes:
        process: the process that has the thread.
        is_open: whether the storage was opened; stays true after the end.
    """

    def __init__(
        self, storage: QueueStorage, main_thread: MainThread, inline: InlineCalls | None = None
    ) -> None:
        separate_greenlets(starts_loop_thread=True)
        self.process = Process.current
        self.is_open = False
        self._storage = storage
        self._main_thread = main_thread
        self._inline = inline
        self._loop = _new_loop()
        outlive_main_thread(self._loop)
        self._thread: threading.Thread | None = None
        self._run_once = threading.Lock()
        self._opening = _Reply()
        self._pending: set[_Reply] = set()
        self._end_requested = asyncio.Event()
        self._before_end: Callable[[], Awaitable[object]] | None = None
        self._is_ending = False
        self._error: BaseException | None = None

    @property
    def is_current(self) -> bool:
        """Whether the caller runs in this thread."""
        return threading.current_thread() is self._thread

    @property
    def has_ended(self) -> bool:
        """Whether the loop is closed."""
        return self._loop.is_closed()

    def open(self) -> None:
        """Start the thread and wait until the storage is open. May be called again after an interruption.

        Raises:
            QueueStateError: called from a forked process.
            Exception: the storage could not be opened; the thread has ended.
        """
        self.process.check()
        if self._thread is None:
            try:
                threading.Thread(target=self._run, name="durable_queue loop", daemon=True).start()
            except RuntimeError:
                # The system's limit of threads is reached.
                self._loop.close()
                raise
        try:
            self._opening.wait()
        finally:
            if self.has_ended:
                self.join()

    def call(
        self, function: Callable[[], Any], *, is_async: bool = True, fallback: Fallback | None = None
    ) -> Any:
        """Call a function in the loop, with the caller's context variables, and return its result.

        If the caller is interrupted, as by Ctrl+C, the call is cancelled (S13.4).

        Args:
            function: what to call.
            is_async: whether it returns an awaitable of the result.
            fallback: what answers in its place if the storage stalls the loop.

        Raises:
            QueueStateError: called from the loop itself (S13.3) or from a forked process (S13.8).
            QueueClosedError: the loop has ended.
        """
        self.process.check()
        if self.is_current:
            raise QueueStateError(
                "a BlockingQueue cannot be waited for in its own event loop, which would deadlock: in a coroutine "
                "await the same method of `queue.asynchronous`, or make the handler a plain function"
            )
        reply = _Reply()
        is_main = threading.current_thread() is threading.main_thread()
        # A signal handler may make a call while the main thread waits for another.
        outer = self._main_thread.reply
        try:
            if is_main:
                self._main_thread.reply = reply
            self._pending.add(reply)
            if not self._post(self._begin, function, is_async, reply):
                raise self._closed_error()
            if fallback is not None and self._inline is not None:
                seconds = max(fallback.after, STALL)
                while not reply.is_set_within(seconds):
                    if (returned := self._inline.if_stalled(fallback.function)) is not None:
                        return returned.value
                    seconds = STALL
            return reply.wait()
        finally:
            if is_main:
                self._main_thread.reply = outer
            if not reply.is_set:
                self._post(reply.cancel)
            self._pending.discard(reply)
            # Breaks the cycle from an exception through this frame to itself.
            del reply, outer

    def run(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        """Return the result of a coroutine of the application; see `call`."""
        return self.call(partial(self._admit, coroutine))

    def begin(self, coroutine: Coroutine[Any, Any, Any]) -> Future[Any]:
        """Start a coroutine of the application, and return a future that ends at the latest with the loop."""
        self.process.check()
        future = WatchedFuture(getattr(coroutine, "__qualname__", "a coroutine"))
        reply = _FutureReply(future, coroutine, self._pending)
        if not self._post(self._begin, partial(self._admit, coroutine), True, reply):
            self._pending.discard(reply)
            raise self._closed_error()
        future.add_done_callback(lambda done: done.cancelled() and self._post(reply.cancel))
        return future

    def end(self) -> None:
        """Close the storage, end the loop and wait for the thread.

        Raises:
            Exception: the storage could not be closed.
        """
        self.request_end()
        self.join()
        if self.is_open and isinstance(self._error, Exception):
            error, self._error = self._error, None
            raise error

    def request_end(self, first: Callable[[], Awaitable[object]] | None = None) -> None:
        """Have the loop await `first`, close the storage and end. Does not block, so a finalizer may call it."""
        self._before_end = first
        self._post(self._end_requested.set)

    def join(self, seconds: float | None = None) -> None:
        """Wait for the thread to end, if it was started."""
        if self._thread is not None:
            self._thread.join(seconds)

    def _post(self, callback: Callable[..., object], *arguments: object) -> bool:
        """Schedule a callback; return False if the loop is closed."""
        try:
            self._loop.call_soon_threadsafe(callback, *arguments)
        except RuntimeError:
            return False
        return True

    def _closed_error(self) -> QueueClosedError:
        state = "is closed" if self._error is None else f"has ended because of {type(self._error).__name__}"
        error = QueueClosedError(f"the queue {state}; make a new BlockingQueue")
        error.__cause__ = self._error
        return error

    # The methods below run in the loop's thread.

    def _begin(self, function: Callable[[], Any], is_async: bool, reply: _Reply) -> None:
        if self._is_ending:
            reply.set(error=self._closed_error())
        elif is_async:
            reply.task = asyncio.Task(
                self._await(function, reply), loop=self._loop, name="durable_queue call", eager_start=True
            )
        else:
            try:
                reply.set(function())
            except BaseException as error:  # noqa: BLE001 - raised in the caller's thread
                reply.set(error=error)
                del reply  # the cycle, as in `call`

    async def _await(self, function: Callable[[], Awaitable[object]], reply: _Reply) -> None:
        try:
            # Not returned, because asyncio's debug mode prints the result of a task.
            reply.set(await function())
        except asyncio.CancelledError:
            reply.set(error=self._cancelled_error())
            raise
        except BaseException as error:  # noqa: BLE001 - raised in the caller's thread
            reply.set(error=error)
            del reply  # the cycle, as in `call`

    def _admit(self, coroutine: Coroutine[Any, Any, Any]) -> Coroutine[Any, Any, Any]:
        if self._inline is not None and (task := asyncio.current_task()) is not None:
            self._inline.track(task)
        return coroutine

    def _cancelled_error(self) -> Exception:
        if self._is_ending:
            return self._closed_error()
        return CancelledError("the call was cancelled in the queue's event loop")

    def _run(self) -> None:
        """Run the loop until `request_end`, or until a handler raises SystemExit or KeyboardInterrupt (S13.7)."""
        if not self._run_once.acquire(blocking=False):
            # `open` was interrupted while it started a thread, and the next `open` started this second one.
            return
        self._thread = threading.current_thread()
        main = self._loop.create_task(self._keep_storage_open(), name="durable_queue storage")
        if self._inline is not None:
            self._inline.offer_in(self._loop)
        try:
            self._loop.run_until_complete(main)
        except BaseException as error:  # noqa: BLE001 - reported to the callers
            self._error = error
        self._is_ending = True
        if self._inline is not None:
            self._inline.withdraw()
        if not main.done():
            logger.error("the queue ends: a handler has raised %s", type(self._error).__name__)
            self._cancel(asyncio.all_tasks(self._loop) - {main}, _CANCEL_TIMEOUT)
            self._cancel([main], None)
        # Handlers that ignored a stop, and tasks that handlers have created.
        self._cancel(asyncio.all_tasks(self._loop), _CANCEL_TIMEOUT)
        self._loop.run_until_complete(self._loop.shutdown_asyncgens())
        self._loop.close()
        self._opening.set(error=self._error)
        for reply in self._pending.copy():
            reply.set(error=self._closed_error())

    async def _keep_storage_open(self) -> None:
        separate_greenlets()
        async with AsyncExitStack() as stack:
            if isinstance(self._storage, AbstractAsyncContextManager):
                await stack.enter_async_context(self._storage)
            else:
                stack.push_async_callback(self._storage.close)
            self.is_open = True
            self._opening.set()
            await self._end_requested.wait()
            if self._before_end is not None:
                await self._before_end()

    def _cancel(self, tasks: Collection[asyncio.Task[Any]], timeout: timedelta | None) -> None:
        for task in tasks:
            task.cancel()
        if tasks:
            # Another handler may raise SystemExit or KeyboardInterrupt meanwhile.
            with suppress(TimeoutError, KeyboardInterrupt, SystemExit):
                self._loop.run_until_complete(within(SystemQueueClock(), timeout, asyncio.wait(tasks), ""))


class _Reply:
    """The result or exception of one call, set by the loop's thread.

    Not a `concurrent.futures.Future`: Ctrl+C can interrupt a caller that holds the lock of such a future, and the loop
    would then block on that lock forever.
    """

    is_set = False
    task: asyncio.Task[None] | None = None

    def __init__(self) -> None:
        # The functions that the caller is to run while it waits, and last of all None.
        # The class is looked up now, because gevent may replace it after our import.
        self._wakes: queue.SimpleQueue[Callable[[], object] | None] = queue.SimpleQueue()

    def set(self, value: object = None, *, error: BaseException | None = None) -> None:
        """Wake the caller with a result or an exception; only the first counts."""
        if not self.is_set:
            self._value, self._error = value, error
            self.is_set = True
            self._wakes.put(None)

    def have_caller_run(self, function: Callable[[], object]) -> None:
        """Have the waiting caller run a function, before the reply is set."""
        self._wakes.put(function)

    def cancel(self) -> None:
        """Cancel the task of the call, if it has one."""
        if self.task is not None:
            self.task.cancel()

    def is_set_within(self, seconds: float) -> bool:
        """Block until the reply is set, or for some seconds, and return whether it is."""
        while not self.is_set and seconds > 0:
            self._sleep(min(seconds, _WAKE_SECONDS))
            seconds -= _WAKE_SECONDS
        return self.is_set

    def wait(self) -> Any:
        """Block until the reply is set, then return its result or raise its exception."""
        # Also if the reply is set already, because a function may have been queued before that.
        self._sleep(_WAKE_SECONDS)
        while not self.is_set:
            self._sleep(_WAKE_SECONDS)
        if self._error is None:
            return self._value
        try:
            raise self._error
        finally:
            del self  # the cycle, as in `LoopThread.call`

    def _sleep(self, seconds: float) -> None:
        """Block until the reply is set, or until nothing has happened for some seconds."""
        try:
            while function := self._wakes.get(timeout=seconds):
                # The loop may have been closed.
                with suppress(RuntimeError):
                    function()
        except queue.Empty:
            return
        # A signal handler and the code that it interrupted may both wait for the opening.
        self._wakes.put(None)


class _FutureReply(_Reply):
    """The reply to a caller that does not wait."""

    def __init__(
        self, future: Future[Any], coroutine: Coroutine[Any, Any, Any], pending: MutableSet[_Reply]
    ) -> None:
        self._future = future
        self._coroutine = coroutine
        self._pending = pending
        pending.add(self)

    def set(self, value: object = None, *, error: BaseException | None = None) -> None:
        if self not in self._pending:
            return
        self._pending.discard(self)
        if inspect.getcoroutinestate(self._coroutine) == inspect.CORO_CREATED:
            self._coroutine.close()
        future = self._future
        # The future's callback refers to this reply. That cycle would delay the warning of a dropped future.
        del self._future
        if not future.set_running_or_notify_cancel():
            return
        if error is None:
            future.set_result(value)
        else:
            future.set_exception(error)
