"""How an attempt calls its handler: through a runner, in a thread or as a coroutine, and inside the middleware."""

import asyncio
import concurrent.futures
import inspect
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

from durable_queue._core.engine.attempts.cache_seam import CachedAttempt
from durable_queue._core.engine.attempts.stopping import Stoppable
from durable_queue._core.engine.handlers.context import call_handler
from durable_queue._core.engine.handlers.middleware import await_inside, call_inside
from durable_queue._core.engine.limits.start import Start
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.model.tasks import StoredTask


class HandlerCall(Stoppable):
    """The part of an `Attempt` that gets the handler's value.

    Attributes:
        task: the record as it is stored. `Attempt.update` keeps it current, so that an outcome needs no read-back.
    """

    # `Attempt` sets these.
    task: StoredTask
    _start: Start | None

    async def _call_handler(self, task_type: TaskType, handler: Callable[..., Any], instance: object) -> Any:
        """Call the handler through its runner, in a thread or as a coroutine, and return its value."""
        if self._runner is not None:
            return await self._runner.run(
                task_type, self.task, instance, self._backend, self._on_start_elsewhere
            )
        call = self._bind(task_type, handler, instance)
        middleware = self._services.drafter.hooks.middleware_for(self.task)
        if task_type.is_plain:
            self.is_in_thread = True
            if middleware:
                call = partial(call_inside, middleware, self._backend, partial(self._call_to_end, call))
            # To hear of the start costs a switch to the loop's thread and back, so ask only if something depends on it.
            is_timed = self._start is not None or task_type.timeout is not None
            value = await self._call_in_thread(call, self._on_handler_start if is_timed else None)
            self.is_in_thread = False
        else:
            self._on_handler_start()
            if middleware:
                return await await_inside(middleware, self._backend, partial(self._await_to_end, call))
            value = await call()
        return await self._resolve(value) if value is not None and inspect.isawaitable(value) else value

    def _bind(self, task_type: TaskType, handler: Callable[..., Any], instance: object) -> Callable[[], Any]:
        """Return the call of the handler, which has to follow in this context or in a copy of it."""
        call: Callable[[], Any] = partial(call_handler, handler, instance, self._backend)
        if self.cached is not None and self.cached.watches_files:
            self.cached.observe(self._cached_of_call())
            if self._has_own_thread(task_type):
                call = partial(self.cached.call_watched, call, self._is_result)
        return call

    def _call_in_thread(
        self, call: Callable[[], Any], on_start: Callable[[], object] | None
    ) -> Awaitable[Any]:
        return self._services.threads.run(call, on_start)

    def _cached_of_call(self) -> Sequence[CachedAttempt | None]:
        """Return the cache's part of each attempt that the call serves."""
        return [self.cached]

    def _on_handler_start(self) -> None:
        """Count the start for the rates, and arm the timeout; a thread may get here a while after the claim."""
        if self._start is not None:
            self._start.called()
        if self._type is not None and self._type.timeout is not None and self.is_running:
            self._timers += (self._services.clock.call_later(self._type.timeout, self._on_timeout),)

    def _on_start_elsewhere(self) -> None:
        self._backend.has_begun = True
        self._on_handler_start()

    def _has_own_thread(self, task_type: TaskType) -> bool:
        """Return whether one of our threads calls the function directly, and so can look at its files too."""
        hooks = self._services.drafter.hooks
        return task_type.is_plain and self._runner is None and not hooks.middleware and hooks.observer is None

    def _is_result(self, value: object) -> bool:
        """Whether a returned value is the task's result. That of a parent is not, and neither is an awaitable."""
        return not (self._backend.taken or inspect.isawaitable(value))

    async def _await_to_end(self, call: Callable[[], Awaitable[Any]]) -> Any:
        """Call a coroutine handler, and stay inside its middleware until its value is known."""
        value = await self._resolve(await call())
        self._raise_if_given_up(value)
        return value

    def _call_to_end(self, call: Callable[[], Any]) -> Any:
        """Call a plain handler, and stay in its thread, and so inside its middleware, until its value is known."""
        value = call()
        if inspect.isawaitable(value):
            loop = self.main_task.get_loop()
            try:
                value = self._backend.submit(self._resolve_for_thread(value), loop).result().value
            except concurrent.futures.CancelledError:
                raise asyncio.CancelledError from None
        self._raise_if_given_up(value)
        return value

    async def _resolve_for_thread(self, value: Awaitable[Any]) -> Any:
        # For now the handler is a coroutine, which a stop can cancel.
        self.is_in_thread, self._awaiting = False, asyncio.current_task()
        try:
            return await self._resolve(value)
        finally:
            self.is_in_thread, self._awaiting = True, None

    async def _resolve(self, value: Any) -> Any:
        """Await what a handler has returned, as long as that is possible: it may wrap a coroutine function."""
        while inspect.isawaitable(value):
            if self._is_handler_stopped:
                # The stop came while the wrapper ran and could not be cancelled. Do not start the coroutine.
                if inspect.iscoroutine(value):
                    value.close()
                raise asyncio.CancelledError
            value = await value
        return value

    @property
    def _is_handler_stopped(self) -> bool:
        return self._stopped_by is not None

    def _raise_if_given_up(self, value: object) -> None:  # noqa: ARG002 - for the subclass
        """Raise TaskCancelledError if the handler has seen a request to stop, or has lost one of its programs."""
        if self._backend.programs:
            self._backend.check_programs()
        # After a hand-off or a postponement, the return does not say that the work is done.
        if self._backend.requested is None:
            self._backend.check_finished()
