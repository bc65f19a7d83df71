"""An attempt that may pass its slot on before its outcome is stored. `loop/relay.py` decides whether it does.

A leg is an `Attempt` in every other respect, and most of it runs in the event loop as usual. There is one shortcut,
because two switches of threads take longer than a quick task. When a plain function has returned, its thread makes the
outcome, passes the slot on, and prepares and calls the next function itself.

All legs of such a *stretch* share the asyncio task and the thread's job of the first leg. What the job returns or
raises in the end belongs to the last leg. So the asyncio task goes on as the attempt of the last leg, from the point
where its handler has ended.
"""

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from contextvars import Context
from datetime import datetime
from functools import partial
from typing import Any, Protocol

from durable_queue._core.engine.attempts.attempt import Attempt, Owner
from durable_queue._core.engine.attempts.cache_seam import CachedAttempt
from durable_queue._core.engine.attempts.local import Services
from durable_queue._core.engine.handlers.backend import current_backend
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.engine.templating import has_outputs
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.rules.concluding import NO_JITTER
from durable_queue._core.rules.outcomes import Completed, Outcome
from durable_queue._core.util.json_text import is_flat_json
from durable_queue._core.util.loops import Returned, run_sync
from durable_queue._core.util.subprocesses import ended_subprocesses


class RelayOfLeg(Owner, Protocol):
    """What a leg needs of `Relay`, which owns it.

    Attributes:
        context: the context variables that each handler starts with.
        is_going: whether it is worth asking for the next task.
    """

    context: Context
    is_going: bool

    def pass_on(self, leg: Leg, outcome: Completed, *, in_thread: bool) -> Leg | None:
        """Give the slot of a leg to the next task and return the leg of that, or return None."""

    def halt(self) -> None:
        """Let no further task begin; safe to call from any thread."""

    def collect(self) -> None:
        """Show the slots which legs have them now."""


class _PassedOnError(Exception):
    """Unwinds the first leg of a stretch, whose thread has gone on to other tasks."""


class Leg(Attempt):
    """The attempt of a task that may join a relay."""

    _type: TaskType
    _job: asyncio.Future[Returned]
    _context: Context
    # For the first leg of a stretch, the last one so far.
    _last: Leg | None = None
    _outcome_from_thread: Outcome | None = None
    _is_taken_over = False

    def __init__(self, task: StoredTask, task_type: TaskType, services: Services, relay: RelayOfLeg) -> None:
        self._relay = relay
        super().__init__(task, task_type, None, services, relay)

    def follow(self, before: Leg, cached: CachedAttempt | None, in_thread: bool) -> None:
        """Take the slot of another leg.

        Args:
            before: that leg.
            cached: the cache's part, if that has been looked up already.
            in_thread: whether the thread of that leg is about to call this one's function.
        """
        self._subprocesses_before = before._subprocesses_before
        if in_thread:
            self.main_task, self.cached = before.main_task, cached
            self.is_in_thread = self._is_taken_over = True

    def _count_subprocesses(self) -> None:
        # Counting again would take longer than a quick task. An older count only leads to a closer look.
        if self._subprocesses_before is None:
            super()._count_subprocesses()

    def _begin(self) -> None:
        """Leave that to `begin`, because a leg may begin in a thread."""

    def begin(self, context: Context | None = None) -> None:
        """Begin in the event loop. With a context, run in that, and at once as far as that needs no wait."""
        if context is None:
            super()._begin()
        else:
            main, loop = self._main_at_once(), self._services.loop
            asyncio.Task(main, loop=loop, name=self._name, context=context, eager_start=True)

    async def _main_at_once(self) -> None:
        # An eager task runs before its constructor has returned.
        main_task = asyncio.current_task()
        assert main_task is not None
        self.main_task = main_task
        main_task.add_done_callback(self._on_main_done)
        await self._main()

    def _expect_start(self) -> None:
        """Reserve nothing: no limit applies to a leg, even if the queue has some."""

    def note_passed(self, outcome: Completed, successor: Leg, at: datetime) -> None:
        """End the attempt, whose slot another has now."""
        self.outcome, self.successor = outcome, successor
        self._time_and_jitter = at, NO_JITTER
        self._phase = "ended"
        self._backend.has_ended = True
        self.is_in_thread = False

    @property
    def has_simply_returned(self) -> bool:
        """Whether the attempt has ended with a result, and its write has nothing else to store."""
        return type(self.outcome) is Completed and self.new_tasks is None and self._backend.is_undisturbed

    # In the thread

    def _call_stretch(self, call: Callable[[], Any]) -> Any:
        """Call this leg's function and those of the next tasks, and return or raise what the last one does."""
        leg, relay = self, self._relay
        try:
            value = call()
            while relay.is_going and (successor := leg._pass_on_from_thread(value, first=self)):
                leg = successor
                value = leg._call_in_own_context()  # noqa: SLF001 - the same class
        except BaseException:
            # The failure may limit the other tasks, as `RetryAfter` does. Other threads must not wait to hear of it.
            relay.halt()
            raise
        return value

    def _call_in_own_context(self) -> Any:
        self._context = self._relay.context.copy()
        return self._context.run(self._prepare_and_call)

    def _prepare_and_call(self) -> Any:
        current_backend.set(self._backend)
        task_type = self._type
        assert task_type.handler is not None
        instance = task_type.decode(self.task)
        self._phase = "calling"
        return self._bind(task_type, task_type.handler, instance)()

    def _pass_on_from_thread(self, value: object, first: Leg) -> Leg | None:
        """Make the outcome of a value and pass the slot on, unless either needs the event loop."""
        task_type, backend, cache_use = self._type, self._backend, self._services.cache_use
        if not backend.is_undisturbed or backend.process.in_forked_child:
            return None
        is_flat = is_flat_json(value)
        if not is_flat and (has_outputs(value) or inspect.isawaitable(value)):
            return None
        is_in_doubt = (task_type.cache or not is_flat) and self._is_in_doubt(task_type, value)
        if is_in_doubt and self._subprocesses_before != ended_subprocesses():
            return None
        with cache_use.lock:
            if cache_use.users or not self._relay.is_going:
                return None
            self._phase, backend.has_returned = "returned", True
            outcome = self._outcome_from_thread = self._outcome_at_once(task_type, value) or run_sync(
                self._outcome_of_value(self.task, task_type, value)
            )
            successor = (
                self._relay.pass_on(self, outcome, in_thread=True) if type(outcome) is Completed else None
            )
            if successor is not None:
                first._last = successor
        return successor

    # In the event loop

    async def _call_in_thread(self, call: Callable[[], Any], on_start: Callable[[], object] | None) -> Any:
        self._job = self._services.threads.start(partial(self._call_stretch, call), on_start)
        try:
            return (await self._job).value
        finally:
            if self._job.cancelled():
                # The program exits, and the thread has to keep the task that it has.
                self._relay.halt()
                self._relay.collect()
            if self._last is not None:
                raise _PassedOnError

    async def _main(self) -> None:
        await super()._main()
        if (last := self._last) is not None:
            self._relay.collect()
            await last._take_over(self._job)  # noqa: SLF001 - the same class

    def _take_over(self, job: asyncio.Future[Returned]) -> Awaitable[None]:
        self._job = job
        self.main_task.add_done_callback(self._on_main_done)
        return self._main()

    def _run(self) -> Awaitable[Outcome | None]:  # type: ignore[override]  # it saves a coroutine for each task
        if self._is_taken_over:
            return self._outcome_of_call(self.task, self._type, self._value_of_job())
        return super()._run()

    async def _value_of_job(self) -> Any:
        # The first leg has awaited the job already, and a future that raises again drops the traceback.
        if self._job.done() and (error := self._job.exception()) is not None:
            raise error
        value = (await self._job).value
        self.is_in_thread = False
        # If the function has returned a coroutine, the cache has to go on seeing what that reads.
        for variable, content in self._context.items():
            variable.set(content)
        return await self._resolve(value)

    def _outcome_at_once(self, task_type: TaskType, value: object) -> Outcome | None:
        return self._outcome_from_thread or super()._outcome_at_once(task_type, value)

    def _cancel(self) -> None:
        # The asyncio task of a leg that has passed its slot on may be running another leg.
        if self.successor is None:
            super()._cancel()

    def _end(self, error: BaseException | None) -> None:
        if self._last is None:
            super()._end(error)
        else:
            self.main_task.remove_done_callback(self._on_main_done)
