"""The context that a handler receives."""

from __future__ import annotations

import asyncio
import inspect
import sys
import weakref
from collections.abc import Callable, Coroutine, Mapping
from datetime import datetime
from hashlib import blake2b
from types import MappingProxyType
from typing import Any, ParamSpec, TypeVar, Unpack

from durable_queue._core.failures import check_decrypted
from durable_queue._engine.arguments import Arguments, call_with
from durable_queue._engine.attempts.backend import Backend, Spawned, current_backend
from durable_queue._engine.attempts.progress import check_fraction, check_message
from durable_queue._options import EnqueueOptions, known_options
from durable_queue._util.checks import check_name, check_optional_delay
from durable_queue._util.exports import set_module
from durable_queue.calls import Call, snapshot
from durable_queue.clock import Duration
from durable_queue.errors import QueueStateError, TaskCancelledError, TaskNotFoundError
from durable_queue.serialization import Task
from durable_queue.tasks import DependencyFailurePolicy, StoredTask, TaskStatus, effect_key

T = TypeVar("T")
P = ParamSpec("P")
_Function = TypeVar("_Function", bound=Callable[..., Any])


def _returns_coroutine(function: _Function) -> _Function:
    """Mark a plain function, so that a mock of it can be awaited."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:
        vars(function)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    return function


class TaskContext:
    """A handler's access to its running attempt.

    A plain-function handler awaits through `call`. In a process or on a cluster, `step`, `postpone` and `hand_off`
    raise QueueStateError.

    Attributes:
        task_id: the task's id.
        task_type: the name of its type.
        group: the name of its group, or None.
        attempt: which attempt this is, from 1.
        max_attempts: how many its retry policy allows in all.
        idempotency_key: the key given at enqueue, else the task's id: the same for every attempt.
        deduplication_key: the key given at enqueue, or None.
    """

    def __init__(self, backend: Backend) -> None:
        task = backend.task
        self.task_id = task.id
        self.task_type = task.type
        self.group = task.group
        self.attempt = task.attempts
        self.max_attempts = task.retry_policy.max_attempts
        self.idempotency_key = effect_key(task)
        self.deduplication_key = task.deduplication_key
        self._backend = backend

    @staticmethod
    def current() -> TaskContext:
        """Return the context of the running attempt, in its handler and in what that calls.

        Raises:
            QueueStateError: the caller is in no attempt.
        """
        backend = current_backend.get()
        if backend is None:
            raise QueueStateError(
                "no task is running here; in a test, write `with durable_queue.testing.make_context():`, and in a "
                "handler, pass the context to its own threads"
            )
        return context_of(backend)

    @property
    def metadata(self) -> Mapping[str, str]:
        """The metadata of the task; its children and spawned tasks get it too."""
        if not self._backend.is_in_middleware:
            self._backend.has_read_metadata = True
        return MappingProxyType(self._backend.task.metadata)

    def now(self) -> datetime:
        """Return the time by the queue's clock, in UTC. In a process or on a cluster, a fake clock stands still."""
        return self._backend.now()

    def spawn(self, task: Task | Call[Any], **options: Unpack[EnqueueOptions]) -> None:
        """Add a task that nobody waits for. It is stored together with the handler's return, and not if that raises.

        It has this task's group, priority and metadata, under its own. If it cannot be stored, this task fails.

        Args:
            task: a call or a task instance; later changes to it have no effect.
            options: those of `DurableQueue.enqueue`.

        Raises:
            TypeError: an option is unknown.
            TaskStateError: the handler has ended, or the caller is a step.
        """
        self._backend.spawn(Spawned(snapshot(task), known_options(options, EnqueueOptions)))

    @property
    def cancellation_requested(self) -> bool:
        """Whether the task was asked to stop; a long-running handler should check this regularly.

        A task function or a plain handler that has seen True here and then returns None is treated as if it had called
        `raise_if_cancelled`.
        """
        return self._backend.see_request()

    def raise_if_cancelled(self) -> None:
        """Raise if the task was asked to stop; call it between two parts of long work.

        Raises:
            TaskCancelledError: it was. Let the error propagate: after a stop of the queue the task is requeued,
                after its time-out the attempt fails, and otherwise the task is cancelled.
        """
        if self.cancellation_requested:
            raise TaskCancelledError("the handler ended after cancellation was requested")

    async def wait_cancelled(self) -> None:
        """Wait until the task is asked to stop; see `cancellation_requested`."""
        await self._backend.wait_cancel_requested()
        self._backend.see_request()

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
        return self._backend.hand_off(reference, deadline)

    # Not `async def`: a step has to be known even if nobody awaits it.
    @_returns_coroutine
    def step(
        self, name: str, function: Callable[P, Any], /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, Any]:
        """Call a function once for this task, store its result, and return that as a JSON value.

        A later attempt gets the stored result without a call. A crash between the function's effect and the write
        repeats the call: pass `step_key` to other services. A step that raises is not stored, and can be tried again.
        Await it, or pass it to `call`: a step that never runs fails the attempt.

        Args:
            name: identifies the step in every attempt; `DurableQueue.explain` shows it.
            function: a coroutine function, or a plain one, which runs in a thread: with `call`, in the caller's.
            args: its arguments; they are neither stored nor compared.
            kwargs: its keyword arguments.

        Raises:
            ValueError: the name is invalid, or a step of this attempt with that name has returned or is running.
            PayloadError: the result cannot be stored as JSON; the task fails without a retry.
            NotImplementedError: the storage keeps no steps; the function is not called.
            TaskCancelledError: the queue has stopped this attempt; the function is not called.
            TaskStateError: the attempt has ended.
        """
        return self._backend.step(name, function, args, kwargs)

    def step_key(self, name: str) -> str:
        """Return an idempotency key for a step: 32 hex digits made from the type, `idempotency_key` and the name."""
        parts = (self._backend.task.type, self.idempotency_key, check_name(name, "the name of a step"))
        return blake2b("\0".join(parts).encode(), digest_size=16).hexdigest()

    def postpone(self, *, delay: Duration | None = None, until: datetime | None = None) -> None:
        """Have the task run again later, once the handler returns; until then it holds no slot.

        The count of attempts starts again and the return value is dropped. If the handler raises, this is void.

        Args:
            delay: how long from now, at least a second.
            until: or an aware datetime; one that is less than a second ahead means in a second.

        Raises:
            ValueError: not exactly one of them is given, or it is out of range.
            HandOffError: the attempt is handed off.
            TaskStateError: the attempt has ended.
        """
        self._backend.postpone(check_optional_delay(delay, "delay"), until)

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
        self._backend.process.check()
        if not self._backend.has_ended:
            self._backend.report_progress(check_fraction(fraction), check_message(message))

    async def dependencies(self) -> list[StoredTask]:
        """Return the records of the dependencies, however they ended, in the order of `depends_on`.

        Raises:
            TaskNotFoundError: one was deleted or purged. With the dependency policy `RUN` it is left out instead.
            DecryptionError: one does not decrypt. Let it pass, and this task is parked.
        """
        self._backend.has_read_dependencies = True
        task, stored = self._backend.task, await self._backend.read_dependencies()
        # Of the dependencies that the queue has added, only the predecessor under its key is the handler's concern.
        added, key = task.added_dependencies, task.deduplication_key
        stored = {
            id_: one
            for id_, one in stored.items()
            if id_ not in added or (key and one.deduplication_key == key)
        }
        missing = next((id_ for id_ in task.depends_on if id_ not in stored and id_ not in added), None)
        if missing is not None and task.on_dependency_failure is not DependencyFailurePolicy.RUN:
            raise TaskNotFoundError(
                missing,
                f"dependency {missing!r} of task {task.id!r} was deleted or cannot be read, so its result is gone; "
                "enqueue both again",
            )
        for dependency in stored.values():
            check_decrypted(dependency)
        return [stored[task_id] for task_id in task.depends_on if task_id in stored]

    async def dependency_results(self) -> dict[str, Any]:
        """Return the results of the dependencies that completed, by id.

        Raises:
            TaskNotFoundError: as for `dependencies`.
        """
        return {
            task.id: task.result for task in await self.dependencies() if task.status is TaskStatus.COMPLETED
        }

    def call(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in the queue's event loop and return its result; for plain-function handlers only.

        In a process or on a cluster it runs in an event loop of that process, where no queue can be used.

        Raises:
            QueueStateError: called from the event loop itself, where it would deadlock: use await there. Or
                from a process that the handler has forked.
            RuntimeError: the event loop has been closed.
        """
        return self._backend.call(coroutine)


def context_of(backend: Backend) -> TaskContext:
    """Return the one context of an attempt."""
    # Weakly, because a cycle would keep the payload until the next garbage collection.
    context = None if backend.context is None else backend.context()
    if context is None:
        context = TaskContext(backend)
        backend.context = weakref.ref(context)
    return context


def call_handler(handler: Callable[..., Any], task: object, backend: Backend) -> Any:
    """Call a task function with its arguments, or the handler of a class with its task and context."""
    return call_with(handler, task) if isinstance(task, Arguments) else handler(task, context_of(backend))


def backend_of(context: TaskContext) -> Backend:
    """Return the attempt behind a context, for the markers of effects."""
    return context._backend  # noqa: SLF001 - hidden from handlers


set_module("durable_queue", TaskContext)
