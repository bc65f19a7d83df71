"""The context that a handler receives."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError
from datetime import UTC, datetime, timedelta
from functools import cached_property, partial
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar

import attrs
import cattrs

from durable_queue._checks import check_delay, check_name, is_generator_function
from durable_queue._engine.faults import Faults
from durable_queue._engine.progress import ProgressBoard, Subject
from durable_queue._engine.references import default_reference
from durable_queue._engine.threads import HandlerThreads, Process, Returned, is_in
from durable_queue.clock import QueueClock, check_instant, later
from durable_queue.effects import running_step
from durable_queue.errors import HandOffError, QueueStateError, TaskCancelledError, TaskStateError
from durable_queue.storage import QueueStorage
from durable_queue.tasks import StoredTask, TaskStatus, effect_key

if TYPE_CHECKING:
    from durable_queue._engine.flow import Flow
    from durable_queue._engine.remembered import Steps, StepStore

T = TypeVar("T")
P = ParamSpec("P")

SHORTEST_POSTPONEMENT = timedelta(seconds=1)
"""A postponement uses up no attempt, so only this keeps it from being a busy loop."""


current_context: contextvars.ContextVar[TaskContext | None] = contextvars.ContextVar(
    "durable_queue_current", default=None
)
"""The context of the handler that runs here, or that has started this task or thread (S7.7)."""


@attrs.define
class Services:
    """What all attempts of one worker share."""

    storage: QueueStorage
    clock: QueueClock
    faults: Faults
    flow: Flow
    progress: ProgressBoard
    converter: cattrs.Converter
    is_started: Callable[[], bool]
    threads: HandlerThreads = attrs.Factory(HandlerThreads)
    _step_store: StepStore | None = None

    def steps_of(self, task: StoredTask) -> Steps:
        """Return the steps of a new attempt."""
        from durable_queue._engine.remembered import Steps, StepStore  # noqa: PLC0415 - most programs have no steps

        self._step_store = self._step_store or StepStore(self.storage, self.faults, self.is_started)
        return Steps(task, self._step_store, self.threads, self.converter)


class TaskContext:
    """A handler's access to its running attempt.

    A plain-function handler runs in a thread: it may use everything here, and awaits through `call`.

    Attributes:
        task_id: the task's id.
        attempt: which attempt this is, from 1.
        max_attempts: how many its retry policy allows in all.
        idempotency_key: the key given at enqueue, else the task's id: the same for every attempt.
        deduplication_key: the key given at enqueue, or None.
    """

    _steps: Steps | None = None
    _are_steps_stopped = False
    _postponed_until: datetime | None = None

    def __init__(self, task: StoredTask, services: Services) -> None:
        self.task_id = task.id
        self.attempt = task.attempts
        self.max_attempts = task.retry_policy.max_attempts
        self.idempotency_key = effect_key(task)
        self.deduplication_key = task.deduplication_key
        self._process = Process.current
        self._services = services
        self._task = task
        self._progress = services.progress
        self._loop = asyncio.get_running_loop()
        self._cancellation_requested = task.cancel_requested
        self._has_seen_request = False
        self._hand_off: tuple[str, datetime | None] | None = None
        self._returned = False
        self._has_marked = False

    @cached_property
    def _cancelled(self) -> asyncio.Event:
        return asyncio.Event()

    @property
    def cancellation_requested(self) -> bool:
        """Whether the task was asked to stop; a long-running handler should check this regularly.

        A plain function that has seen True here and then returns None is treated as if it had called
        `raise_if_cancelled`.
        """
        is_requested = self._cancellation_requested
        if is_requested:
            self._has_seen_request = True
            if (step := running_step.get()) is not None:
                step.has_seen_request = True
        return is_requested

    def raise_if_cancelled(self) -> None:
        """Raise if the task was asked to stop; call it between two parts of long work.

        Raises:
            TaskCancelledError: it was. Let the error propagate: after a stop of the queue the task is put back,
                after its time-out the attempt fails, and otherwise the task is cancelled.
        """
        if self.cancellation_requested:
            raise TaskCancelledError("the handler ended because it was asked to")

    async def wait_cancelled(self) -> None:
        """Wait until the task is asked to stop; see `cancellation_requested`."""
        if not self._cancellation_requested:
            await self._cancelled.wait()
        self._has_seen_request = True

    def hand_off(self, reference: str | None = None, *, deadline: datetime | None = None) -> str:
        """Leave the task to outside work: when the handler returns, it stays running and holds no slot.

        Args:
            reference: what the report must name, unique per attempt; None makes one that never repeats (S9.3).
            deadline: when the report must have come, aware; after it the attempt fails.

        Returns:
            The reference.

        Raises:
            HandOffError: the attempt is handed off or postponed already, or has ended.
            ValueError: the reference is invalid, or the deadline is naive.
        """
        if self._returned:
            raise HandOffError(
                f"the attempt of task {self.task_id!r} has ended; it cannot be handed off any more"
            )
        if self._hand_off is not None:
            raise HandOffError(f"task {self.task_id!r} is handed off already")
        if self._postponed_until is not None:
            raise HandOffError(
                f"task {self.task_id!r} is postponed; an attempt postpones or hands off, not both"
            )
        reference = default_reference(self._task) if reference is None else check_name(reference, "reference")
        self._hand_off = (reference, None if deadline is None else check_instant(deadline, "deadline"))
        return reference

    async def step(self, name: str, function: Callable[P, Any], /, *args: P.args, **kwargs: P.kwargs) -> Any:
        """Call a function once for this task, store its result, and return that as a JSON value.

        A later attempt gets the stored result without a call. A crash between the function's effect and the write
        repeats the call: pass `step_key` to other services. A step that raises is not stored.

        Args:
            name: identifies the step in every attempt; `DurableQueue.explain` shows it.
            function: a coroutine function, or a plain one, which runs in a thread.
            args: its arguments; they are neither stored nor compared.
            kwargs: its keyword arguments.

        Raises:
            ValueError: the name is invalid, or was used before in this attempt.
            PayloadError: the result cannot be stored as JSON; the task fails without a retry.
            NotImplementedError: the storage keeps no steps; the function is not called.
            TaskCancelledError: the queue has stopped this attempt; the function is not called.
            TaskStateError: the attempt has ended.
        """
        check_name(name, "the name of a step")
        if not callable(function) or is_generator_function(function):
            raise TypeError("a step takes a function that returns, and its arguments: step(name, send, mail)")
        self._check_running("have a step")
        if not is_in(self._loop):
            raise QueueStateError(
                "a step runs in the queue's event loop; write context.call(context.step(...))"
            )
        if self._steps is None:
            self._steps = self._services.steps_of(self._task)
            if self._are_steps_stopped:
                self._steps.stop()
        return await self._steps.run(name, partial(function, *args, **kwargs))

    def step_key(self, name: str) -> str:
        """Return an idempotency key for a step: 32 hex digits made from the type, `idempotency_key` and the name."""
        parts = (self._task.type, self.idempotency_key, check_name(name, "the name of a step"))
        return blake2b("\0".join(parts).encode(), digest_size=16).hexdigest()

    def postpone(self, *, delay: timedelta | None = None, until: datetime | None = None) -> None:
        """Have the task run again later, once the handler returns; until then it holds no slot.

        The count of attempts starts anew and the return value is dropped. If the handler raises, this is void.

        Args:
            delay: how long from now, at least a second.
            until: or an aware datetime; one that is less than a second ahead means in a second.

        Raises:
            ValueError: not exactly one of them is given, or it is out of range.
            HandOffError: the attempt is handed off.
            TaskStateError: the attempt has ended.
        """
        self._check_running("be postponed")
        if self._hand_off is not None:
            raise HandOffError(
                f"task {self.task_id!r} is handed off; an attempt postpones or hands off, not both"
            )
        if (delay is None) is (until is None):
            raise ValueError("give delay= or until=, one of them")
        if delay is not None and check_delay(delay, "delay") < SHORTEST_POSTPONEMENT:
            raise ValueError("delay must be at least a second; for less, wait in the handler")
        earliest = later(self._services.clock.now().astimezone(UTC), delay or SHORTEST_POSTPONEMENT)
        self._postponed_until = earliest if until is None else max(earliest, check_instant(until, "until"))

    def report_progress(self, fraction: float, message: str | None = None) -> None:
        """Report the progress of the attempt; safe to call from any thread.

        Nothing is stored. `DurableQueue.progress_of` returns it at once; `TaskProgress` events are throttled, so
        frequent calls are fine. Once the handler has returned, it does nothing.

        Args:
            fraction: from 0 to 1.
            message: what it is doing, in a few words; the middle of a long one is cut out.

        Raises:
            TypeError: an argument has the wrong type.
            ValueError: `fraction` is not from 0 to 1.
            QueueStateError: called in a process that the handler has forked.
        """
        self._process.check()
        if not self._returned:
            latest = self._progress.make_report(fraction, message)
            self._progress.report(
                Subject(self.task_id, self._task.type, self.attempt), latest, loop=self._loop
            )

    async def dependencies(self) -> list[StoredTask]:
        """Return the records of the dependencies, however they ended, in the order of `depends_on`.

        One that is no longer stored is absent.
        """
        ids = self._task.depends_on
        stored = await self._services.storage.get_many(ids) if ids else {}
        return [stored[task_id] for task_id in ids if task_id in stored]

    async def dependency_results(self) -> dict[str, Any]:
        """Return the results of the dependencies that completed, by id.

        A dependency that did not complete or is no longer stored is absent.
        """
        return {
            task.id: task.result for task in await self.dependencies() if task.status is TaskStatus.COMPLETED
        }

    def call(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in the queue's event loop and return its result; for plain-function handlers only.

        Raises:
            QueueStateError: called from the event loop itself, where it would deadlock: use await there. Or
                from a process that the handler has forked.
            RuntimeError: the event loop has been closed.
        """
        if self._process.is_parent:
            coroutine.close()
            self._process.check()
        if is_in(self._loop):
            coroutine.close()
            raise QueueStateError("context.call is for plain-function handlers; await the coroutine here")

        async def carry() -> Returned:
            return Returned(await coroutine)

        carried = carry()
        try:
            answer = asyncio.run_coroutine_threadsafe(carried, self._loop)
        except RuntimeError:
            # The loop was closed while the handler was still running.
            carried.close()
            coroutine.close()
            raise
        try:
            value: T = answer.result().value
        except CancelledError:
            if self._are_steps_stopped:
                self.raise_if_cancelled()
            raise
        return value

    def _check_running(self, what: str) -> None:
        self._process.check()
        if self._returned:
            raise TaskStateError(f"the attempt of task {self.task_id!r} has ended; it cannot {what} any more")

    def _stop_steps(self) -> None:
        self._are_steps_stopped = True
        if self._steps is not None:
            self._steps.stop()

    def _check_finished(self) -> None:
        """Raise if a handler has returned None after seeing the request to stop (S5.10)."""
        if self._has_seen_request and not self._has_marked:
            raise TaskCancelledError(
                "the handler returned without a result after it had seen that it is to end"
            )

    def _request_cancellation(self) -> None:
        self._cancellation_requested = True
        self._cancelled.set()


def calling_task(progress: ProgressBoard) -> str | None:
    """Return the id of the task whose running handler is the caller, if it belongs to the queue with this board."""
    context = current_context.get()
    if context is None or context._returned or context._progress is not progress:  # noqa: SLF001 - same module
        return None
    return context.task_id
