"""One attempt: call the handler and turn its result or error into an outcome (S5)."""

from __future__ import annotations

import asyncio
import concurrent.futures
import inspect
import weakref
from collections.abc import Awaitable, Callable
from datetime import datetime, timedelta
from enum import Enum
from functools import partial
from typing import Any, Protocol, TypeAlias

from durable_queue._caching.files import paths_in
from durable_queue._caching.watch import Watch
from durable_queue._core.children import NewTasks
from durable_queue._core.failures import no_handler
from durable_queue._core.transaction import Transaction
from durable_queue._core.transitions import changed
from durable_queue._engine.attempts.backend import HandlerReturn, current_backend, timeout_error
from durable_queue._engine.attempts.cache import Miss
from durable_queue._engine.attempts.context import call_handler
from durable_queue._engine.attempts.errors import (
    failed_outcome,
    handler_outcome,
    original_of,
    outcome_without_failure,
    own_kind,
)
from durable_queue._engine.attempts.interruptions import Interruptions
from durable_queue._engine.attempts.local import LocalBackend, Services
from durable_queue._engine.attempts.middleware import await_inside, call_inside
from durable_queue._engine.attempts.places import place_of
from durable_queue._engine.attempts.returns import ending_of
from durable_queue._engine.attempts.runner import RaisedElsewhere, Runner
from durable_queue._engine.task_type import TaskType
from durable_queue._engine.threads import ThreadedExit
from durable_queue._util.fork import Process
from durable_queue._util.json_text import SCALARS
from durable_queue._util.subprocesses import usage_of_ended_subprocesses
from durable_queue.clock import TimerHandle
from durable_queue.errors import (
    HandOffError,
    QueueStateError,
    TaskStateError,
    TaskTimeoutError,
    UnknownTaskTypeError,
)
from durable_queue.outcomes import Completed, Failed, HandedOff, Outcome, Postponed, Requeued
from durable_queue.tasks import StoredTask

Report: TypeAlias = Callable[[Transaction], Outcome]
"""Makes the outcome that outside work has reported early, for the transaction that stores it."""

CLEANUP_GRACE = timedelta(seconds=1)
"""How long a cancelled handler may clean up before it is cancelled again or abandoned."""


class Stopped(Enum):
    """Why the queue itself cancelled a handler."""

    TIMEOUT = "timeout"
    FORCE = "force"
    GRACE = "grace"
    HOLD = "hold"


class Owner(Protocol):
    """What an attempt needs of its worker."""

    interruptions: Interruptions
    prepare_exit: Callable[[Attempt], Awaitable[bool]]

    def attempt_ended(self, attempt: Attempt) -> None:
        """Take the outcome of an attempt."""


class _CancelMessage(str):  # noqa: SLOT000 - it has to take weak references
    """The empty message of a CancelledError, which lives as long as the handler is handling that error.

    asyncio has no other way to tell a handler in its `finally` block from one that has ignored the cancellation.
    """


class Attempt:
    """A claimed task and its handler.

    Attributes:
        task: the record as it is stored; kept current by the writer, so that an outcome needs no read-back.
        outcome: how it ended; None while it runs, and if the program exits meanwhile.
        new_tasks: the tasks to store with that outcome, or None.
        is_being_written: whether the outcome is part of a write under way, so that it cannot change any more.
        early_report: a hand-off report that came before the handler returned, and the future of its answer.
        is_late: whether it has taken longer than the `timeout` of its type.
        raised_at: the file and line where the handler's error was raised; None without one.
        is_in_thread: whether the handler runs or is about to run in a thread, which cannot be cancelled.
        is_spared: whether a second cancellation is delayed by `CLEANUP_GRACE`.
    """

    outcome: Outcome | None = None
    new_tasks: NewTasks | None = None
    early_report: tuple[Report, asyncio.Future[bool]] | None = None
    raised_at: str | None = None
    is_being_written = is_late = is_in_thread = is_spared = _in_handler = False
    _stopped: Stopped | None = None
    _stop_reasons: tuple[Stopped, ...] = ()
    _timers: tuple[TimerHandle, ...] = ()
    _ended_at: datetime | None = None
    _jitter = 0.5
    _cancellation: weakref.ref[_CancelMessage] | None = None
    _awaiting: asyncio.Task[Any] | None = None

    def __init__(
        self,
        task: StoredTask,
        task_type: TaskType | None,
        runner: Runner | None,
        services: Services,
        owner: Owner,
    ) -> None:
        self._owner = owner
        self.task = task
        self._backend = LocalBackend(task, services)
        self._type = task_type
        self._runner = runner
        self._services = services
        self._clock = services.clock
        self._start = (
            services.limiter.expect(task) if services.limiter.is_limited or task.expires_at else None
        )
        self._began = self._clock.monotonic()
        self._main_task = asyncio.Task(self._main(), name=f"durable_queue {task.type} {task.id}")
        self._main_task.add_done_callback(self._on_main_done)

    @property
    def is_running(self) -> bool:
        """Whether the handler has not ended yet."""
        return not (self._backend.has_ended or self._main_task.done())

    @property
    def has_threads(self) -> bool:
        """Whether the handler or one of its steps runs in a thread."""
        return self.is_in_thread or (self._backend.steps is not None and self._backend.steps.threads > 0)

    @property
    def hand_off(self) -> HandedOff | None:
        """The hand-off that the handler has asked for, or None."""
        requested = self._backend.requested
        return requested if isinstance(requested, HandedOff) else None

    @property
    def hands_off(self) -> bool:
        """Whether it is handed off, or will be unless its handler raises."""
        return self.hand_off is not None and (self.outcome is None or isinstance(self.outcome, HandedOff))

    @property
    def is_requeued_by_stop(self) -> bool:
        """Whether the stop of the queue, or the signal behind that, has cut it short."""
        outcome = self.outcome
        if isinstance(outcome, Failed):
            is_requeued = outcome.interruption is not None and outcome.interruption.allows_another(self.task)
            return is_requeued and self._owner.interruptions.is_signalled
        return (
            isinstance(outcome, Requeued) and outcome.has_started and Stopped.HOLD not in self._stop_reasons
        )

    async def _main(self) -> None:
        """Run the attempt and end it in the same turn; `_on_main_done` ends one that is cancelled or exits."""
        backend, process = self._backend, Process.current
        current_backend.set(backend)
        try:
            outcome = None
            try:
                outcome = await self._run()
            finally:
                if (backend.steps is not None or backend.new_steps) and not process.in_forked_child:
                    await self._finish_steps(has_returned=outcome is not None)
            self.outcome = outcome
        except BaseException as error:
            process.exit_child(error)
            if isinstance(error, SystemExit):
                backend.has_ended = True
                if not await self._owner.prepare_exit(self):
                    self._end(None)
                    return
            if not isinstance(error, Exception):
                raise
            self._end(error.error if isinstance(error, ThreadedExit) else error)
        else:
            process.exit_child()
            self._end(None)

    async def _run(self) -> Outcome:
        backend, task_type = self._backend, self._type
        if self._services.storage.has_markers:
            await self._services.raise_if_marked(self.task)
        if task_type is None or task_type.handler is None:
            raise UnknownTaskTypeError(no_handler(self.task.type))
        task = self.task
        results = (
            await self._services.argument_results(task)
            if task_type.signature and task.takes_outputs
            else None
        )
        instance = task_type.decode(task, results)
        miss = None
        if task_type.cache:
            found = await self._services.cache.look_up(task, task_type, instance, results)
            if isinstance(found, Completed):
                return found
            miss = found
            if miss is not None and not self._has_own_thread(task_type):
                await self._services.cache.look_before(miss)
        if self._start is not None and self._start.is_late:
            return Requeued(has_started=False)
        self._in_handler = True
        subprocesses = usage_of_ended_subprocesses() if task_type.cache else None
        value = await self._invoke(task_type, task_type.handler, instance, miss)
        backend.has_returned = True
        self._check_finished(value)
        self._in_handler = False
        if task_type.cache and self._owner.interruptions.may_have_spoiled(task, subprocesses):
            return Requeued()
        is_plain_value = (
            not (backend.requested or backend.spawned or backend.taken) and type(value) in SCALARS
        )
        if is_plain_value and miss is None:
            return task_type.completed(value, self._elapsed())
        returned = value if type(value) is HandlerReturn else backend.returned(value)
        outcome: Outcome
        if is_plain_value:
            outcome = task_type.completed(value, self._elapsed())
        else:
            outcome, self.new_tasks = await ending_of(
                task,
                task_type,
                returned,
                self._services.drafter,
                requested=backend.requested,
                duration=self._elapsed(),
            )
        if miss is not None:
            await self._remember(miss, returned, outcome)
        return outcome

    def _has_own_thread(self, task_type: TaskType) -> bool:
        """Whether one of our threads calls the function directly, and so can look at its files too."""
        hooks = self._services.drafter.hooks
        return task_type.is_plain and self._runner is None and not hooks.middleware and hooks.observer is None

    def _call_watched(self, call: Callable[[], Any], watch: Watch) -> Any:
        watch.look_before()
        value = call()
        # The value of a parent is not remembered, and an awaitable is not the result yet.
        if not (self._backend.taken or inspect.isawaitable(value)):
            watch.look_after(paths_in(value))
        return value

    async def _remember(self, miss: Miss, returned: HandlerReturn, outcome: Outcome) -> None:
        cache = self._services.cache
        if isinstance(outcome, HandedOff) and self._runner is not None and self._runner.watches_hand_offs:
            cache.handed_off[self.task.id] = miss
        # A function that was stopped may have returned a part of its result.
        elif self.new_tasks is None and not self._stop_reasons:
            await cache.remember(miss, returned, outcome)

    async def _invoke(
        self, task_type: TaskType, handler: Callable[..., Any], instance: object, miss: Miss | None
    ) -> Any:
        """Call the handler where it runs, and return its value."""
        if self._runner is not None:
            return await self._runner.run(
                task_type, self.task, instance, self._backend, self._on_handler_start
            )
        call: Callable[[], Any] = partial(call_handler, handler, instance, self._backend)
        middleware = self._services.drafter.hooks.middleware_for(self.task)
        if task_type.is_plain:
            self.is_in_thread = True
            if middleware:
                call = partial(call_inside, middleware, self._backend, partial(self._call_to_end, call))
            elif miss is not None:
                call = partial(self._call_watched, call, miss.watch)
            # Being told costs a switch to the loop's thread and back.
            is_timed = self._start is not None or task_type.timeout is not None
            value = await self._services.threads.run(call, self._on_handler_start if is_timed else None)
            self.is_in_thread = False
        else:
            self._on_handler_start()
            if middleware:
                return await await_inside(middleware, self._backend, partial(self._await_to_end, call))
            value = await call()
        return await self._resolve(value) if value is not None and inspect.isawaitable(value) else value

    async def _resolve(self, value: Any) -> Any:
        """Await what a handler has returned, as long as that is possible: it may wrap a coroutine function."""
        while inspect.isawaitable(value):
            value = await self._await_unless_stopped(value)
        return value

    async def _await_to_end(self, call: Callable[[], Awaitable[Any]]) -> Any:
        return self._check_finished(await self._resolve(await call()))

    def _check_finished(self, value: Any) -> Any:
        """Return a handler's value, or raise if it has given up (S5.10); the coroutine of a class never has (S5.11)."""
        is_checked = self._type is not None and (self._type.is_plain or self._type.signature is not None)
        if value is None and is_checked and self._backend.requested is None:
            self._backend.check_finished()
        return value

    def _call_to_end(self, call: Callable[[], Any]) -> Any:
        """Call a plain handler, and stay in its thread, and so inside its middleware, until its value is known."""
        value, backend = call(), self._backend
        if inspect.isawaitable(value):
            try:
                value = (
                    backend.submit(self._resolve_for_thread(value), self._main_task.get_loop()).result().value
                )
            except concurrent.futures.CancelledError:
                raise asyncio.CancelledError from None
        return self._check_finished(value)

    async def _resolve_for_thread(self, value: Awaitable[Any]) -> Any:
        self.is_in_thread, self._awaiting = False, asyncio.current_task()
        try:
            return await self._resolve(value)
        finally:
            self.is_in_thread, self._awaiting = True, None

    async def _finish_steps(self, *, has_returned: bool) -> None:
        """Wait for the steps of a handler that has ended, and raise if they change its outcome."""
        backend, stopped = self._backend, self._stopped
        self.is_in_thread = False
        if (steps := backend.steps) is not None:
            # A plain handler that has returned after a stop has dealt with the steps that it cut short.
            steps.is_cut_short = False
            if stopped is not None:
                steps.stop()
            await steps.finish()
        unawaited = backend.drop_new_steps()
        if steps is not None and steps.unstorable is not None:
            self._in_handler, self._stopped = False, None
            raise steps.unstorable
        if not has_returned:
            # The handler's own error counts, not a time-out during this wait.
            self._stopped = stopped
            return
        self._in_handler = True
        if steps is not None and steps.is_cut_short:
            raise asyncio.CancelledError
        # A postponed task comes back to it.
        if unawaited and not isinstance(backend.requested, Postponed):
            raise TaskStateError(
                f"the step {unawaited[0]!r} was never awaited, so it has not run; "
                "write await context.step(...), or in a plain function context.call(context.step(...))"
            )

    def _on_main_done(self, main: asyncio.Task[None]) -> None:
        if main.cancelled():
            # A cancellation from outside the queue means that the program is exiting (S5.12).
            is_exiting = self._stopped is None and main.cancelling() > 0
            self._end(None if is_exiting else _cancellation_of(main))
        else:
            error = main.exception()
            self._end(None if isinstance(error, (KeyboardInterrupt, SystemExit)) else error)

    def _end(self, error: BaseException | None) -> None:
        self._main_task.remove_done_callback(self._on_main_done)
        self._backend.has_ended = True
        if self._start is not None:
            self._start.end()
        for timer in self._timers:
            timer.cancel()
        try:
            if error is not None:
                self.new_tasks = None
                self.outcome = self._outcome_of(error)
        finally:
            # Also when the application's `retry_if` raises SystemExit: the slot must not be lost.
            self._owner.attempt_ended(self)

    async def _await_unless_stopped(self, value: Awaitable[Any]) -> Any:
        if self._stopped is not None:
            # Stopped while the wrapper ran in its thread: do not start the coroutine.
            if inspect.iscoroutine(value):
                value.close()
            raise asyncio.CancelledError
        return await value

    def _on_handler_start(self) -> None:
        if self._start is not None:
            self._start.called()
        # Counted from the first line of the handler, which for a thread may be a while after the claim.
        if self._type is not None and self._type.timeout is not None and self.is_running:
            self._timers += (self._clock.call_later(self._type.timeout, self._time_out),)

    def _time_out(self) -> None:
        if self._backend.has_returned and self._backend.steps is None:
            # Drafting many children takes a while, which is not the handler's time.
            return
        self.is_late = self.is_running
        if self.is_running and self._stopped is None:
            self._backend.exceeded = None if self._type is None else self._type.timeout
            self.stop(Stopped.TIMEOUT)

    def _elapsed(self) -> timedelta:
        return timedelta(0, max(0.0, self._clock.monotonic() - self._began))

    def _outcome_of(self, error: BaseException) -> Outcome:
        task_type = self._type
        if isinstance(error, RaisedElsewhere):
            self.raised_at = error.place
        elif self._in_handler and task_type is not None and self._runner is None:
            self.raised_at = place_of(error, task_type.handler)
        if other := outcome_without_failure(self.task, error):
            return other
        if self._stopped in (Stopped.GRACE, Stopped.HOLD):
            return Requeued()
        if self._stopped is Stopped.TIMEOUT and self._in_handler and not isinstance(error, TaskTimeoutError):
            timeout = timeout_error(self._backend.exceeded).with_traceback(error.__traceback__)
            if not isinstance(error, asyncio.CancelledError):
                timeout.__cause__ = original_of(error)
            error = timeout
        at, duration = self._clock.now(), self._elapsed()
        if self._in_handler and task_type is not None:
            limiter = self._services.limiter
            outcome = handler_outcome(self.task, task_type, error, limiter, at=at, duration=duration)
            return self._owner.interruptions.judge(self.task, outcome, original_of(error))
        kind = own_kind(error)
        # A bad payload, an unencodable result or a missing handler: a retry would fail the same way.
        return failed_outcome(
            self.task, task_type, error, at=at, kind=kind, may_retry=kind == "error", duration=duration
        )

    def request_cancellation(self, *, force: bool = False) -> None:
        """Ask the handler to stop; with `force` also cancel its coroutine."""
        self._backend.request_cancel()
        if force:
            self.stop(Stopped.FORCE)

    def interrupt(self) -> None:
        """Stop the handler for a hold, unless its work is done or is somebody else's by now."""
        if self.is_running and not (self._backend.has_returned or self.hands_off):
            self.stop(Stopped.HOLD)

    def stop(self, why: Stopped) -> None:
        """Cancel the handler's coroutine, once for each reason; a thread cannot be stopped and sees the flag (S5.7).

        While the handler cleans up after an earlier cancellation, a further one waits for `CLEANUP_GRACE`.
        """
        self._backend.request_cancel()
        if why in self._stop_reasons:
            return
        self._stop_reasons += (why,)
        if self._stopped is None or why is Stopped.GRACE:
            self._stopped = why
        if self._cancellation is None or self._cancellation() is None:
            self._cancel()
        elif self.is_running and not self.is_in_thread:
            self.is_spared = True
            self._timers += (self._clock.call_later(CLEANUP_GRACE, self._cancel),)

    def _cancel(self) -> None:
        if self.is_in_thread:
            self._backend.stop_steps()
        else:
            if self._runner is None and self._type is not None and self._type.signature is not None:
                # A task function that returns after this has swallowed the CancelledError.
                self._backend.has_seen_request = True
            message = _CancelMessage()
            self._cancellation = weakref.ref(message)
            (self._awaiting or self._main_task).cancel(message)

    def when_done(self, callback: Callable[[], object]) -> None:
        """Call a function once the handler has ended."""
        self._main_task.add_done_callback(lambda _: callback())

    def abort(self) -> None:
        """Cancel the handler unconditionally, as the exit of the program would."""
        if self._backend.steps is not None:
            self._backend.steps.abort()
        if self._awaiting is not None:
            self._awaiting.cancel()
        self._main_task.cancel()

    def conclusion(
        self, tx: Transaction, draw_jitter: Callable[[], float]
    ) -> tuple[StoredTask, Outcome, datetime, float]:
        """Return the running record, the outcome, its time and its jitter, for a write that begins now.

        Time and jitter are fixed by the first call, so that a repeated write stores the same record.
        """
        task, outcome = self.task, self.outcome
        assert outcome is not None
        self.is_being_written = True
        if self._ended_at is None:
            self._ended_at = tx.now
            if not isinstance(outcome, Completed):
                self._jitter = draw_jitter()
        if self.early_report is not None and isinstance(outcome, HandedOff) and not task.cancel_requested:
            # The reference stays on the record, so that a repeated report is recognised.
            task = changed(task, hand_off_reference=outcome.reference, hand_off_deadline=outcome.deadline)
            outcome = self.early_report[0](tx)
        return task, outcome, self._ended_at, self._jitter

    def on_written(self) -> None:
        """Do what has waited for the write of the outcome."""
        if self.early_report is not None:
            self.answer_early_report(written=True)
        if self._backend.steps is not None:
            self._backend.steps.save_refused()

    def answer_early_report(self, *, written: bool) -> None:
        """Resolve the future of an early report; `written` is false if the outcome was abandoned."""
        if self.early_report is None or self.early_report[1].done():
            return
        answer = self.early_report[1]
        if not isinstance(self.outcome, HandedOff):
            answer.set_exception(
                HandOffError(f"the handler of task {self.task.id!r} did not return; its hand-off is void")
            )
        elif not written:
            answer.set_exception(
                QueueStateError(
                    f"the queue was stopped before the hand-off of task {self.task.id!r} could be stored"
                )
            )
        else:
            answer.set_result(not self.task.cancel_requested)


def _cancellation_of(handler: asyncio.Task[Any]) -> BaseException:
    """Return the CancelledError of a handler; its traceback shows where the handler was waiting."""
    try:
        handler.result()
    except asyncio.CancelledError as error:
        # Without the frame of this function, which holds the handler.
        return error.with_traceback(error.__traceback__ and error.__traceback__.tb_next)
    raise AssertionError("the handler was not cancelled")
