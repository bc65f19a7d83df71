"""`BlockingQueue`: the methods of `DurableQueue` for programs without an event loop.

`threads` runs the queue's event loop in a thread, and passes the calls to that loop. The background worker needs the
SQLite adapter, so only its methods import `durable_queue._worker`.
"""

# ruff: noqa: PLC0415 - only a program with a background worker loads the code for one

import atexit
import contextvars
import inspect
import os
import weakref
from collections.abc import Callable, Coroutine, Generator, Iterable, Sequence
from concurrent.futures import Future
from contextlib import nullcontext, suppress
from functools import partial, wraps
from threading import RLock
from typing import TYPE_CHECKING, Any, Concatenate, Self, Unpack, cast, overload

from durable_queue._api.durable import DurableQueue, completions_of
from durable_queue._api.loading import load_rest
from durable_queue._api.own_storage import storage_at
from durable_queue._api.threads.completions import each_of
from durable_queue._api.threads.events import BlockingSubscription
from durable_queue._api.threads.exiting import close_unclosed, end_if_idle, unclosed, warn_if_wait_lasts
from durable_queue._api.threads.inline import Deadline, Fallback, InlineCalls
from durable_queue._api.threads.loop_thread import LoopThread, MainThread
from durable_queue._core.clock import QueueClock, SystemQueueClock
from durable_queue._core.engine.handlers.context import TaskContext
from durable_queue._core.engine.methods.register import handler_decorator
from durable_queue._core.engine.methods.waits import MIN_READ_SECONDS
from durable_queue._core.engine.queue_base import engine_of
from durable_queue._core.engine.simulation import default_clock, simulation_of
from durable_queue._core.errors import DurableQueueError, QueueClosedError, QueueStateError
from durable_queue._core.functions.calls import Call, TaskId
from durable_queue._core.functions.enqueue_options import QueueEnqueueOptions, SharedOptions
from durable_queue._core.functions.register_options import RegisterOptions
from durable_queue._core.model.states import RunState
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.storage.interface import QueueStorage
from durable_queue._core.util.checks import check_name, check_optional_delay
from durable_queue._core.util.fork import Process
from durable_queue._core.util.frames import without_our_frames
from durable_queue._core.util.times import Duration
from durable_queue._core.values.codec import Task
lazy from durable_queue._core.engine.lifecycle.until_done import UntilDone
lazy from durable_queue._core.model.adaptive import ConcurrencyDecision
lazy from durable_queue._core.model.events import QueueEvent
lazy from durable_queue._core.model.health import ProgressReport


@overload
def _blocking_form[**P, T](
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[BlockingQueue, P], T]: ...
@overload
def _blocking_form[**P, T](
    method: Callable[Concatenate[Any, P], T],
) -> Callable[Concatenate[BlockingQueue, P], T]: ...
def _blocking_form(method: Callable[..., Any]) -> Callable[..., Any]:
    """Return the blocking form of a method of `DurableQueue`, with its signature and docstring (S13.1)."""
    is_async = inspect.iscoroutinefunction(method)

    @wraps(method)
    def blocking(self: BlockingQueue, *args: Any, **options: Any) -> Any:
        # The loop may hold the closure after the call has returned, so it must not refer to `self`.
        queue = self.asynchronous
        with without_our_frames:
            if is_async:
                return self._open().call(lambda: method(queue, *args, **options))
            return self._call_sync(lambda: method(queue, *args, **options))

    blocking.__qualname__ = f"BlockingQueue.{method.__name__}"
    blocking.__module__ = __name__
    return blocking


def _waiting_form[**P, T](
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]], at_least: float = 0.0
) -> Callable[Concatenate[BlockingQueue, P], T]:
    """Return the blocking form of a method whose `timeout` has to hold while the storage stalls the loop (S13.13)."""

    @wraps(_blocking_form(method))
    def waiting(self: BlockingQueue, *args: Any, **options: Any) -> Any:
        queue, fallback = self.asynchronous, None
        timeout = check_optional_delay(options.pop("timeout", None), "timeout")
        deadline = Deadline(self._clock, timeout)

        def time_out() -> None:
            raise TimeoutError(f"the storage did not answer within {timeout}")

        if timeout is not None:
            fallback = Fallback(time_out, max(timeout.total_seconds(), at_least))
        call: Callable[..., object] = partial(method, queue, *args, **options)
        with without_our_frames:
            return self._open().call(lambda: call(timeout=deadline.left()), fallback=fallback)

    return cast("Callable[..., T]", waiting)


def _enqueueing_form[**P, T](
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[BlockingQueue, P], T]:
    """Return the blocking form of a method whose `capture` has to run in the caller's thread (S25.6)."""

    @wraps(_blocking_form(method))
    def enqueueing(self: BlockingQueue, *args: Any, **options: Any) -> Any:
        queue = self.asynchronous
        with without_our_frames:
            call = partial(self._open().call, lambda: method(queue, *args, **options))
            return engine_of(queue).hooks.capture_here(call)

    return cast("Callable[..., T]", enqueueing)


def _constructor[**P](
    method: Callable[Concatenate[Any, P], None],
) -> Callable[[Callable[..., None]], Callable[Concatenate[BlockingQueue, P], None]]:
    """Give a constructor the signature of another one."""
    return wraps(method)


class BlockingQueue:
    """A queue for programs without an event loop. You can call its methods from any thread.

    It has the options and methods of `DurableQueue`. Each method blocks until it is done, and raises the same errors.
    ``with`` starts and closes the queue, and also opens and closes the storage. Without ``with``, no task runs until
    you call `start`.

    The queue runs an event loop in a thread of its own. The first call that needs the loop starts the thread and opens
    the storage.

    Task functions may be ``async`` or not. An ``async`` function must not block, so it awaits the methods of
    `asynchronous` instead of calling these.

    Args:
        storage: the path of a SQLite file, a ``postgresql://`` address, or a storage object. The object must not be
            open yet, and only this queue may use it.
        options: the options of `DurableQueue`.

    Attributes:
        asynchronous: the `DurableQueue` inside. Use it in coroutines that run in the queue's event loop, such as
            ``async`` task functions.
    """

    asynchronous: DurableQueue
    _asynchronous_class = DurableQueue

    @_constructor(DurableQueue.__init__)
    def __init__(self, storage: QueueStorage | str | os.PathLike[str], **options: Any) -> None:
        self._clock: QueueClock = options.get("clock") or default_clock()
        self._stop_grace: Duration | None = options.get("stop_grace")
        with without_our_frames:
            self._storage = storage_at(storage) if isinstance(storage, str | os.PathLike) else storage
            self.asynchronous = self._asynchronous_class(self._storage, **{**options, "clock": self._clock})
        # A standby is usually part of a web worker, which would go on without its queue. The next worker would then
        # take the same task over, and lose its queue too.
        engine = engine_of(self.asynchronous)
        engine.status.set_survives_exits(survives=engine.options.standby)
        self._main_thread = MainThread()
        engine.ask_main_thread = self._main_thread.ask
        if self._storage is not storage:
            engine.reminder.enable()
        self._variables = contextvars.copy_context()
        self._is_closed = False
        self._stop_calls = 0
        self._thread: LoopThread | None = None
        self._finalizer: weakref.finalize[[LoopThread], BlockingQueue] | None = None
        self._is_shared = False  # whether more than one call has used the thread
        self._locks: dict[Process, RLock] = {}

    def __repr__(self) -> str:
        return f"<BlockingQueue {'closed' if self.is_closed else self.run_state.value}>"

    @property
    def run_state(self) -> RunState:
        """What the queue is doing."""
        return RunState.IDLE if self._thread is None or self.is_closed else self.asynchronous.run_state

    @property
    def is_closed(self) -> bool:
        """Whether `close`, a signal, or a task's SystemExit or KeyboardInterrupt has closed the queue."""
        return (
            self._is_closed
            or self.asynchronous.is_closed
            or (self._thread is not None and self._thread.has_ended)
        )

    @property
    def concurrency_decisions(self) -> list[ConcurrencyDecision]:
        """See `DurableQueue.concurrency_decisions`."""
        queue = self.asynchronous
        return self._call_or_fall_back(lambda: queue.concurrency_decisions)

    def start(self, *, paused: bool = False) -> None:
        """Open the storage, and then do what `DurableQueue.start` does.

        If the start fails, you can start the queue again. The storage is closed meanwhile, unless another call has used
        it. Tasks see the context variables as they were when the queue was made, or at its ``with`` statement.

        Args:
            paused: whether to start no tasks until `DurableQueue.resume` is called.
        """
        queue = self.asynchronous
        # The pauses are outside the lock, so that other calls get their own errors at once.
        stop_calls = self._stop_calls
        if engine_of(queue).options.may_live_on:
            load_rest()
        if self._stop_calls != stop_calls:
            # Another thread has called `stop` during the loading, and has found nothing to stop yet.
            return
        thread = engine_of(queue).consumer.lifecycle.server_wait().retry_blocking(self._open)
        try:
            # Do not use the caller's context variables. A web application starts its queue inside the request of its
            # first visitor.
            self._variables.copy().run(thread.call, lambda: queue.start(paused=paused))
        except BaseException:
            # The caller gets the first error.
            with suppress(Exception):
                self._undo_open(thread)
            raise

    def stop(self, *, grace: Duration | None = None) -> list[str]:
        """Start no more tasks, and wait for the running ones. `DurableQueue.stop` has the details.

        Args:
            grace: how long to wait before running tasks are interrupted. By default there is no limit.

        Returns:
            The ids of the tasks that were interrupted.
        """
        deadline = Deadline(self._clock, check_optional_delay(grace, "grace"))
        # Only this thread sees its KeyboardInterrupt.
        engine_of(self.asynchronous).notice_stop()
        self._stop_calls += 1
        queue, thread = self.asynchronous, self._thread
        if thread is None or not thread.is_open:
            return []
        try:
            return cast("list[str]", thread.call(lambda: queue.stop(grace=deadline.left())))
        except QueueClosedError:
            return []

    def close(self, *, grace: Duration | None = None) -> None:
        """Stop the queue for good, end its subscriptions, close the storage and end the queue's thread.

        Afterwards every method except `stop` and `close` raises `QueueClosedError`. A second call does nothing.

        Args:
            grace: how long to wait before running tasks are interrupted, as in `stop`.

        Raises:
            QueueStateError: the call comes from a task of this queue.
            Exception: the storage could not be closed.
        """
        deadline = Deadline(self._clock, check_optional_delay(grace, "grace"))
        engine_of(self.asynchronous).notice_stop()
        with self._lock:
            if self._thread is not None:
                # Completes an opening that was interrupted. If it fails, there is nothing to close.
                with suppress(Exception):
                    self._open()
            thread = self._thread
            self._is_closed = self._is_closed or thread is None
        if thread is None:
            return
        # The loop may have ended already.
        with suppress(QueueClosedError):
            thread.call(lambda: self.asynchronous.close(grace=deadline.left()))
        thread.end()
        unclosed.pop(thread, None)

    def work_until_done(
        self, *, schedules: bool | None = None, when_done: Callable[[], object] | None = None
    ) -> None:
        """Start the queue, run tasks until none is left, and stop the queue. See `ensure_worker`.

        This waits for every task that is running, pending or retrying, also for its delay, gate or rate limit. It does
        not wait for held or parked tasks, or for the tasks behind those. A task that fails raises no error here, and
        ``sys.exit()`` in a task only fails its attempt.

        If another queue runs the tasks, this returns at once. It also returns after `stop`, and after a signal inside
        `stop_on_signals`. It waits while another program has locked the storage.

        In a worker that `ensure_worker` has started, this also returns after `stop_worker`, and after an edit or an
        upgrade of the tool. Tasks may then be left, so put the code for the end of the work into `when_done`.

        Args:
            schedules: whether to stay for the future runs of schedules too. By default they are left, and a worker that
                `ensure_worker` has started warns of that. False leaves them without a warning.
            when_done: a function without arguments, which is called only if no task is left to wait for. Tasks may
                have failed, or be held or parked. The function runs in this thread once the queue has stopped, so a new
                worker may begin meanwhile. It may use the queue, but a task that it enqueues waits for the next worker.

        Raises:
            QueueStateError: the call comes from a task of this queue.
            StorageError: the storage cannot be read, or was deleted.
        """
        from durable_queue._worker.background import background_worker
        from durable_queue._worker.launcher import as_worker, file_of

        engine, database = engine_of(self.asynchronous), file_of(self._storage)
        duty = None if database is None else background_worker(database)

        load_rest()
        consumer = engine.consumer

        async def work() -> bool:
            engine.binding.bind()
            parts = consumer, engine.writer, consumer.worker, consumer.lifecycle, engine.waits
            with as_worker(database) as report, nullcontext() if duty is None else duty.on_duty():
                return await UntilDone(*parts, schedules=schedules, duty=duty).run(
                    report if duty is None else duty.report
                )

        with without_our_frames:
            if not isinstance(schedules, bool | None):
                raise TypeError(
                    f"schedules must be True or False, not {schedules!r}; True stays for all of them"
                )
            if when_done is not None and (not callable(when_done) or inspect.iscoroutinefunction(when_done)):
                raise TypeError(
                    "when_done must be a plain function without arguments; write when_done=report, "
                    "not when_done=report(), and use no async def"
                )
            engine.check_can_wait("work_until_done")
            is_done = self._variables.copy().run(self._open().call, work)
        if is_done and when_done is not None:
            when_done()

    def ensure_worker(self, command: Sequence[str | os.PathLike[str]]) -> None:
        """Start a background process that runs the tasks, unless a queue runs them already.

        Call this after ``enqueue``, `retry` or `release`. The tasks then run, even if the last worker was just ending.
        The process goes on after this program has exited and its terminal is closed. Its output goes to a file with the
        name of the database and ``.log``. This method waits until the worker has begun, for at most ten seconds.

        After an edit or an upgrade of the tool, the old worker begins no new task, and starts its command again. This
        method waits up to ten seconds for that restart, unless running tasks hold it up. If the restart fails, this
        method replaces the worker, which can take as long again. It logs a warning if the worker belongs to another
        installation of the tool.

        Args:
            command: the program and its arguments, such as ``[sys.executable, __file__, "work"]``. No shell is used.
                The program has to call `work_until_done` for the same file.

        Raises:
            DurableQueueError: the command cannot be started, has ended without having worked, or calls this method
                itself. The tasks stay stored.
            QueueStateError: this queue is started. Make it with ``start=False``.
            TypeError: the storage is not a SQLite file, or `command` is not a list of texts and paths.
        """
        from durable_queue._worker.launcher import Launch, file_of

        with without_our_frames:
            if isinstance(command, str | bytes) or not isinstance(command, Sequence) or not command:
                raise TypeError('command must be a list, such as [sys.executable, __file__, "work"]')
            if (database := file_of(self._storage)) is None:
                raise TypeError('ensure_worker needs a SQLite file; give the queue a path such as "tasks.db"')
            if self.run_state is not RunState.IDLE:
                raise QueueStateError(
                    "this queue is started, so it runs the tasks itself; "
                    "make it with start=False to leave them to a worker"
                )
            try:
                words = [os.fsdecode(word) for word in command]
                Launch(database, words, self.consumer, partial(self.get_tasks, status="running")).run()
            except OSError as error:
                raise DurableQueueError(
                    f"the worker cannot be started: {error}; the tasks stay stored"
                ) from None

    def stop_worker(self, *, grace: Duration | None = None) -> bool:
        """Stop the worker that `ensure_worker` has started, and wait until it has stopped.

        The unfinished tasks stay stored for the next `ensure_worker`. A program that one of the worker's tasks has
        started does not wait, because the worker may be waiting for that task.

        Args:
            grace: how long to wait before running tasks are interrupted, as in `stop`. By default there is no limit.

        Returns:
            Whether a worker was running.

        Raises:
            QueueInUseError: another kind of program runs the tasks, such as a worker that was started by hand.
            QueueStateError: the call comes from a task of this queue.
            TypeError: the storage is not a SQLite file.
        """
        from durable_queue._worker.launcher import dismiss, file_of

        with without_our_frames:
            limit = check_optional_delay(grace, "grace")
            if (database := file_of(self._storage)) is None:
                raise TypeError('stop_worker needs a SQLite file; give the queue a path such as "tasks.db"')
            engine_of(self.asynchronous).check_can_wait("stop_worker")
            try:
                return dismiss(database, self.consumer, limit)
            except OSError as error:
                raise DurableQueueError(f"the worker cannot be asked to stop: {error}") from None

    def call[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in the queue's event loop, and return its result.

        Use it to open and close resources that ``async`` task functions share.

        Raises:
            QueueStateError: the call comes from the event loop itself, where you must await instead. Or it comes from a
                process that was forked after the queue had opened its storage.
            QueueClosedError: the queue is closed.
        """
        try:
            return cast(T, self._open().run(coroutine))
        except BaseException:
            if inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
                # Refused, or interrupted before it began.
                coroutine.close()
            raise

    def begin[T](self, coroutine: Coroutine[Any, Any, T]) -> Future[T]:
        """Start a coroutine in the queue's event loop, and return a future without waiting.

        This keeps a GUI from freezing, as in ``queue.begin(queue.asynchronous.cancel(task_id))``. The coroutines start
        in the order of the calls. The first call on a queue does wait until the storage is open.

        `close` waits up to two seconds for a coroutine that is in a writing call, such as `DurableQueue.enqueue`. It
        then cancels the coroutines that have not ended.

        Returns:
            A future for the coroutine's result or error. Cancelling the future cancels the coroutine. The future's
            callbacks run in the queue's event loop.

        Raises:
            QueueClosedError: the queue is closed.
            QueueStateError: the call comes from a process that was forked after the queue had opened its storage.
        """
        if not inspect.iscoroutine(coroutine):
            raise TypeError("begin takes a coroutine, for example queue.asynchronous.cancel(task_id)")
        try:
            return self._open().begin(coroutine)
        except Exception:
            coroutine.close()
            raise

    def progress(self) -> dict[str, ProgressReport]:
        """See `DurableQueue.progress`."""
        queue, thread = self.asynchronous, self._open()
        latest = None if self._asks_consumer else Fallback(engine_of(queue).latest_progress)
        return cast("dict[str, ProgressReport]", thread.call(queue.progress, fallback=latest))

    def progress_of(self, task_id: str) -> ProgressReport | None:
        """Return the latest progress report of a task's current attempt, or None.

        If another process is the consumer, this waits for its answer, unlike `DurableQueue.progress_of`.
        """
        queue, is_in_loop = self.asynchronous, self._thread is not None and self._thread.is_current
        if self._asks_consumer and not is_in_loop:
            return self.progress().get(check_name(task_id, "task_id"))
        return self._call_or_fall_back(lambda: queue.progress_of(task_id))

    def set_max_concurrent_tasks(self, n: int) -> None:
        """See `DurableQueue.set_max_concurrent_tasks`. This never waits, so a GUI can call it directly."""
        if self.is_closed:
            raise QueueClosedError("the queue is closed; make a new BlockingQueue")
        with without_our_frames:
            self.asynchronous.set_max_concurrent_tasks(n)

    def as_completed(
        self, task_ids: Iterable[str], *, timeout: Duration | None = None
    ) -> Generator[StoredTask, None, None]:
        """Yield the record of each task as it ends, for a ``for`` loop. See `DurableQueue.as_completed`."""
        with without_our_frames:
            return each_of(completions_of(engine_of(self.asynchronous), task_ids, timeout), self._open)

    def handler[TaskT: Task, T](
        self, task_class: type[TaskT], **options: Unpack[RegisterOptions]
    ) -> Callable[[Callable[[TaskT, TaskContext], T]], Callable[[TaskT, TaskContext], T]]:
        """See `DurableQueue.handler`."""
        return handler_decorator(self.register, task_class, options)

    @overload
    def subscribe(self, *, buffer: int = 1024) -> BlockingSubscription[QueueEvent]: ...
    @overload
    def subscribe[Event: QueueEvent](
        self, *event_types: type[Event], buffer: int = 1024
    ) -> BlockingSubscription[Event]: ...
    def subscribe(self, *event_types: type[QueueEvent], buffer: int = 1024) -> BlockingSubscription[Any]:
        """Subscribe to the queue's events from now on. The arguments are those of `DurableQueue.subscribe`.

        Returns:
            A `BlockingSubscription`, which is a context manager and an iterator of events.
        """
        queue = self.asynchronous
        events = self._call_or_fall_back(lambda: queue.subscribe(*event_types, buffer=buffer))
        # A timeout on a simulated clock would never pass. A read must not move that clock, because an application's
        # listener reads all the time.
        clock = SystemQueueClock() if simulation_of(self._clock) else self._clock
        return BlockingSubscription(events, clock, self._open, self._call_sync)

    add_concurrency_limit = _blocking_form(DurableQueue.add_concurrency_limit)
    add_gate = _blocking_form(DurableQueue.add_gate)
    add_rate_limit = _blocking_form(DurableQueue.add_rate_limit)
    cancel = _blocking_form(DurableQueue.cancel)
    cancel_group = _blocking_form(DurableQueue.cancel_group)
    complete_hand_off = _blocking_form(DurableQueue.complete_hand_off)
    consumer = _blocking_form(DurableQueue.consumer)
    counts = _blocking_form(DurableQueue.counts)
    groups = _blocking_form(DurableQueue.groups)
    dead_letters = _blocking_form(DurableQueue.dead_letters)
    delete = _blocking_form(DurableQueue.delete)
    dependents = _blocking_form(DurableQueue.dependents)
    drain = _waiting_form(DurableQueue.drain)
    enqueue_chain = _enqueueing_form(DurableQueue.enqueue_chain)
    enqueue_graph = _enqueueing_form(DurableQueue.enqueue_graph)
    explain = _blocking_form(DurableQueue.explain)
    explain_group = _blocking_form(DurableQueue.explain_group)
    fail_hand_off = _blocking_form(DurableQueue.fail_hand_off)
    find_tasks = _blocking_form(DurableQueue.find_tasks)
    forget = _blocking_form(DurableQueue.forget)
    get_task = _blocking_form(DurableQueue.get_task)
    get_tasks = _blocking_form(DurableQueue.get_tasks)
    hand_offs = _blocking_form(DurableQueue.hand_offs)
    health = _blocking_form(DurableQueue.health)
    hold = _blocking_form(DurableQueue.hold)
    pause = _blocking_form(DurableQueue.pause)
    preview = _blocking_form(DurableQueue.preview)
    purge = _blocking_form(DurableQueue.purge)
    reencrypt = _blocking_form(DurableQueue.reencrypt)
    register = _blocking_form(DurableQueue.register)
    release = _blocking_form(DurableQueue.release)
    replay = _blocking_form(DurableQueue.replay)
    report_progress = _blocking_form(DurableQueue.report_progress)
    reschedule = _blocking_form(DurableQueue.reschedule)
    resume = _blocking_form(DurableQueue.resume)
    retry = _blocking_form(DurableQueue.retry)
    retry_group = _blocking_form(DurableQueue.retry_group)
    schedule = _blocking_form(DurableQueue.schedule)
    schedules = _blocking_form(DurableQueue.schedules)
    unschedule = _blocking_form(DurableQueue.unschedule)
    wait = _waiting_form(DurableQueue.wait, MIN_READ_SECONDS)
    wait_all = _waiting_form(DurableQueue.wait_all, MIN_READ_SECONDS)
    wait_group = _waiting_form(DurableQueue.wait_group, MIN_READ_SECONDS)

    if TYPE_CHECKING:
        # A ParamSpec keeps only one signature of a method with several.
        @overload
        def enqueue[T](self, task: Call[T], **options: Unpack[QueueEnqueueOptions]) -> TaskId[T]: ...
        @overload
        def enqueue(self, task: Task, **options: Unpack[QueueEnqueueOptions]) -> str: ...
        def enqueue(self, task: Any, **options: Any) -> Any:
            """See `DurableQueue.enqueue`."""

        @overload
        def enqueue_all[T](
            self, tasks: Iterable[Call[T]], **options: Unpack[SharedOptions]
        ) -> list[TaskId[T]]: ...
        @overload
        def enqueue_all(
            self, tasks: Iterable[Task | Call[Any]], **options: Unpack[SharedOptions]
        ) -> list[str]: ...
        def enqueue_all(self, tasks: Any, **options: Any) -> Any:
            """See `DurableQueue.enqueue_all`."""

        @overload
        def result[T](self, task_id: str, *, as_type: type[T], timeout: Duration | None = None) -> T: ...
        @overload
        def result[T](self, task_id: TaskId[T], *, timeout: Duration | None = None) -> T: ...
        @overload
        def result(self, task_id: str, *, as_type: Any = None, timeout: Duration | None = None) -> Any: ...
        def result(self, task_id: str, **options: Any) -> Any:
            """See `DurableQueue.result`."""

    else:
        enqueue = _enqueueing_form(DurableQueue.enqueue)
        enqueue_all = _enqueueing_form(DurableQueue.enqueue_all)
        result = _waiting_form(DurableQueue.result, MIN_READ_SECONDS)

    def __enter__(self) -> Self:
        self._variables = contextvars.copy_context()
        if engine_of(self.asynchronous).options.starts_on_entry:
            self.start()
        else:
            with without_our_frames:
                self._open()
        return self

    def __exit__(self, *exc_info: object) -> None:
        # A forked child that leaves the block has nothing to close.
        if self._thread is not None and self._thread.process.in_forked_child:
            return
        if any(isinstance(one, KeyboardInterrupt) for one in exc_info):
            engine = engine_of(self.asynchronous)
            # First, because the signal may be making handlers fail right now (S7.10).
            engine.notice_stop()
            if consumer := engine.consumer_if_made:
                with suppress(QueueClosedError):
                    self._call_sync(partial(warn_if_wait_lasts, consumer.slots))
        self.close(grace=self._stop_grace)

    @property
    def _asks_consumer(self) -> bool:
        return (
            self.run_state in (RunState.IDLE, RunState.STANDBY) and self._storage.consumer_mailbox is not None
        )

    @property
    def _lock(self) -> RLock:
        """The lock that guards `_thread`.

        Reentrant, because a signal handler may use the queue. One for each process, because a fork may copy it locked.
        """
        return self._locks.get(Process.current) or self._locks.setdefault(Process.current, RLock())

    def _open(self) -> LoopThread:
        """Return the loop's thread; the first call starts it and opens the storage (S13.2)."""
        with self._lock:
            if self._is_closed:
                raise QueueClosedError("the queue is closed; make a new BlockingQueue")
            thread = self._thread
            self._is_shared = thread is not None
            if thread is None:
                thread = LoopThread(self._storage, self._main_thread, self._inline_calls())
                unclosed[thread] = self.asynchronous
                # Set before it is opened: if this caller is interrupted, the next one continues with the same thread.
                self._thread = thread
                self._finalizer = weakref.finalize(self, end_if_idle, thread)
                self._finalizer.atexit = False
            if not thread.is_open:
                try:
                    thread.open()
                except Exception:
                    self._forget_if_ended(thread)
                    raise
            return thread

    def _inline_calls(self) -> InlineCalls | None:
        if not isinstance(self._clock, SystemQueueClock):
            # A blocked caller can only watch a deadline in real time.
            return None
        return InlineCalls(self._clock, engine_of(self.asynchronous).can_block)

    def _undo_open(self, thread: LoopThread) -> None:
        """End the thread after a failed start, unless another call has used it."""
        if self._is_shared:
            return
        # Unbinds the queue from this loop. Not under the lock, which a running handler may need.
        thread.call(self.asynchronous.stop)
        with self._lock:
            if not self._is_shared:
                try:
                    thread.end()
                finally:
                    self._forget_if_ended(thread)

    def _forget_if_ended(self, thread: LoopThread) -> None:
        if thread.has_ended:
            self._thread = None
            unclosed.pop(thread, None)
            if self._finalizer is not None:
                # The finalizer would keep the ended thread in memory. An outage can cause many failed openings.
                self._finalizer.detach()

    def _call_or_fall_back[T](self, function: Callable[[], T]) -> T:
        """Call a function that any thread may repeat, without waiting for a stalled loop: a GUI polls these."""
        return self._call_sync(function, Fallback(function))

    def _call_sync[T](self, function: Callable[[], T], fallback: Fallback | None = None) -> T:
        """Call a plain function in the loop, or directly if no loop has been started."""
        if self._thread is not None and self._thread.is_current:
            return function()
        with self._lock:
            if self._thread is None and not self._is_closed:
                return function()
        return cast(T, self._open().call(function, is_async=False, fallback=fallback))


# After all imports, so that it runs before the exit handlers of the modules that a closing queue needs.
atexit.register(close_unclosed)
