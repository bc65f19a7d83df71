"""Runs a handler in another process, on this machine or on a cluster, and carries its outcome back."""

import asyncio
import contextvars
import inspect
import json
import os
import pickle
import threading
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import nullcontext, suppress
from datetime import UTC, datetime
from functools import cache, lru_cache, partial
from typing import Any, NoReturn

import cattrs

from durable_queue._core.clock import SystemQueueClock
from durable_queue._core.engine.attempts.places import place_of
from durable_queue._core.engine.attempts.returns import last_unused
from durable_queue._core.engine.attempts.runner import RaisedElsewhere
from durable_queue._core.engine.handlers.backend import (
    Backend,
    current_backend,
    exit_error,
    lock_name_of,
)
from durable_queue._core.engine.handlers.context import call_handler
from durable_queue._core.engine.handlers.elsewhere import RemoteProcess
from durable_queue._core.engine.handlers.middleware import Middleware, call_inside
from durable_queue._core.engine.notices import Notice, output_is_unused
from durable_queue._core.engine.registry.arguments import Arguments
from durable_queue._core.engine.registry.reported_results import write_reported
from durable_queue._core.errors import QueueStateError
from durable_queue._core.functions.calls import Call, Output, source_of
from durable_queue._core.model.facts import with_facts_inside
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.rules.failures import trace_of
from durable_queue._core.storage.ordering import dependencies_first
from durable_queue._core.util.error_json import error_from_json, error_to_json, text_of
from durable_queue._core.util.fork import Process
from durable_queue._core.util.greenlets import separate_greenlets
from durable_queue._core.util.json_text import JsonText
from durable_queue._core.util.placeholders import placeholders_in
from durable_queue._core.util.subprocesses import ended_subprocesses
from durable_queue._core.values.functions import annotation_of
from durable_queue._core.values.values import ValueCodecs
lazy from durable_queue._cache.in_pool import CallInPool
lazy from durable_queue._core.engine.encrypting import MarkerCipher

Dumps = Callable[[Any], bytes]

POLL_SECONDS = 0.05
"""How often progress and a request to cancel are passed on during a call."""

MAX_CAUSES = 50
"""How far the causes of an error are followed; pickle recurses into them."""


class RemoteBackend(Backend):
    """A subclass connects it to the queue: it calls `request_cancel`, and implements `report_progress`.

    Args:
        task: the running record.
        dependencies: those that are stored, or the error of reading them.
        simulated_time: the time of the queue's clock, if that is a fake one.
        marker_cipher: encrypts the result of the task's marker, if the queue has keys.

    Attributes:
        cached: the cache's part of the call, for a cached function in a pool process; otherwise None.
    """

    cached: CallInPool | None = None

    def __init__(
        self,
        task: StoredTask,
        dependencies: Mapping[str, StoredTask] | RemoteError,
        simulated_time: datetime | None,
        marker_cipher: MarkerCipher | None,
    ) -> None:
        super().__init__(task)
        self._marker_cipher = marker_cipher
        self._simulated_time = simulated_time
        self._dependencies = dependencies
        self._function: Callable[..., Any] | None = None
        self._notices: list[Notice] = []
        self._plain_calls: set[str] = set()

    def run_handler(
        self,
        handler: Callable[..., Any],
        task: object,
        middleware: Sequence[Middleware],
        dumps: Dumps = pickle.dumps,
    ) -> Any:
        """Return the handler's result, or a `RemoteError` for what it or its middleware raises (S5.10 included)."""
        try:
            return contextvars.copy_context().run(self._attempt, handler, task, middleware)
        except BaseException as error:  # noqa: BLE001 - raised again in the queue's process
            return RemoteError(error, dumps, handler)
        finally:
            self.has_ended = True
            if self.programs:
                self.cut_off_programs()
                self.wait_for_programs()

    @property
    def lock_name(self) -> str:
        # The same as in the queue's process, which is the parent of a pool's.
        return lock_name_of(self.task, simulated_in=os.getppid() if self._simulated_time else None)

    def _attempt(self, handler: Callable[..., Any], task: object, middleware: Sequence[Middleware]) -> Any:
        current_backend.set(self)
        self._function = handler if isinstance(task, Arguments) else None
        subprocesses = ended_subprocesses()
        with self.cached or nullcontext():
            value = call_inside(middleware, self, partial(self._call_to_end, handler, task))
        has_ended_subprocess = subprocesses != ended_subprocesses()
        self.has_returned = True
        self.check_programs()
        calls = _calls_in([value, *(spawned.task for spawned in self.spawned)])
        for call in calls:
            call.is_used = True
        if unused := last_unused(self.taken):
            self.warn(output_is_unused(str(unused.function)))
        is_for_cache = (
            self.has_read_dependencies or self.has_read_metadata or self.cached or self._plain_calls
        )
        if not (calls or self.spawned or self._notices or is_for_cache or has_ended_subprocess):
            return value
        returned = self.returned(value)._replace(
            calls=calls,
            taken=(),
            notices=self._notices,
            plain_calls=self._plain_calls,
            has_ended_subprocess=has_ended_subprocess,
        )
        return returned if self.cached is None else self.cached.added_to(returned)

    def _call_to_end(self, handler: Callable[..., Any], task: object) -> Any:
        value = call_handler(handler, task, self)
        while inspect.isawaitable(value):
            # The handler is a plain wrapper around a coroutine function.
            value = self.call(_awaited(value))
        self.check_programs()
        self.check_finished()
        return value

    def marker_text(self, result: object, converter: cattrs.Converter) -> JsonText | None:
        codecs, returns = _codecs_of(converter), Any
        # This converter may lack a hook that the queue's has, and then it cannot judge the result.
        with suppress(TypeError):
            if self._function is not None:
                codecs.of(annotation := annotation_of(self._function, "return"))
                returns = annotation
        return with_facts_inside(*write_reported(codecs, returns, result, self.task.type))

    def warn(self, notice: Notice) -> None:
        if notice not in self._notices:
            self._notices.append(notice)

    def note_cached_call(self, function: str) -> None:
        self._plain_calls.add(function)

    def marker_cipher(self) -> MarkerCipher | None:
        return self._marker_cipher

    def now(self) -> datetime:
        return (self._simulated_time or SystemQueueClock().now()).astimezone(UTC)

    async def wait_cancel_requested(self) -> None:
        while not self.is_cancel_requested:
            if self.has_ended:
                raise asyncio.CancelledError
            await asyncio.sleep(POLL_SECONDS)

    async def read_dependencies(self) -> Mapping[str, StoredTask]:
        if isinstance(self._dependencies, RemoteError):
            raise self._dependencies.rebuild().error
        return self._dependencies

    def call[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        with _starting_loop:
            loop = _loop_of(self.process)
        value: T = self.submit(coroutine, loop).result().value
        return value

    def step(self, *_: Any, **__: Any) -> NoReturn:
        _refuse("step")

    def postpone(self, *_: Any, **__: Any) -> NoReturn:
        _refuse("postpone")

    def hand_off(self, *_: Any, **__: Any) -> NoReturn:
        _refuse("hand_off")


_codecs_of = lru_cache(8)(ValueCodecs)


def _calls_in(values: list[object]) -> list[Call[Any]]:
    """Return the calls in some values and in their arguments, each after its inputs."""

    def direct(value: object) -> list[Call[Any]]:
        found = (source_of(one)[0] if isinstance(one, Output) else one for one in placeholders_in(value))
        return [one for one in found if isinstance(one, Call)]

    calls: dict[str, Call[Any]] = {}
    inputs: dict[str, list[str]] = {}
    left = direct(values)
    while left:
        if (name := str(id(call := left.pop()))) not in calls:
            own = direct(call.arguments)
            calls[name], inputs[name] = call, [str(id(one)) for one in own]
            left += own
    return [calls[name] for name in dependencies_first(inputs)]


def _refuse(what: str) -> NoReturn:
    raise QueueStateError(
        f'context.{what} needs the process of the queue; register the type with run_in="thread"'
    )


async def _awaited[T](value: Awaitable[T]) -> T:
    return await value


_starting_loop = threading.Lock()


@cache
def _loop_of(_process: Process) -> asyncio.AbstractEventLoop:
    """Return the loop for `context.call`. Like the queue's it lasts, so that calls can share a connection."""
    separate_greenlets(starts_loop_thread=True)
    loop = RemoteProcess.loop = asyncio.new_event_loop()

    def run() -> None:
        while True:
            # The caller of the coroutine gets these too.
            with suppress(KeyboardInterrupt, SystemExit):
                loop.run_forever()

    threading.Thread(target=run, name="durable_queue calls", daemon=True).start()
    return loop


class UnpicklableResult:
    """Replaces a result that cannot reach the queue, where it fails like any value that cannot be stored."""


def dump_result(value: object, dumps: Dumps) -> bytes:
    """Pickle what `run_handler` has returned."""
    with suppress(Exception):
        return dumps(value)
    return dumps(UnpicklableResult())


class _PickledError:
    """An exception with its causes, in a form that can always be pickled and unpickled."""

    def __init__(
        self, error: BaseException, dumps: Dumps, seen: dict[int, _PickledError], depth: int
    ) -> None:
        def pickled(other: BaseException) -> _PickledError:
            return seen.get(id(other)) or _PickledError(other, dumps, seen, depth + 1)

        seen[id(error)] = self
        self._json = json.dumps(error_to_json(error))
        self._whole = _pickled(error, dumps)
        self._attributes = {name: _pickled(value, dumps) for name, value in vars(error).items()}
        self._suppresses_context = error.__suppress_context__
        self._links: Mapping[str, _PickledError] = {}
        self._members: tuple[_PickledError, ...] = ()
        if depth < MAX_CAUSES:
            links = {"__cause__": error.__cause__, "__context__": error.__context__}
            self._links = {name: pickled(other) for name, other in links.items() if other is not None}
            if isinstance(error, BaseExceptionGroup):
                self._members = tuple(map(pickled, error.exceptions))

    def load(self, loaded: dict[_PickledError, BaseException]) -> BaseException:
        """Return the exception.

        One that does not survive pickling keeps its class or nearest base, its text, and the attributes that do.
        """
        if self not in loaded:
            data, error = json.loads(self._json), None
            with suppress(Exception):
                error = pickle.loads(self._whole)  # noqa: S301 - from the application's own handler
            is_whole = isinstance(error, BaseException) and text_of(error) == data["text"]
            self.complete(error if error is not None and is_whole else error_from_json(data), loaded)
        return loaded[self]

    def complete(self, error: BaseException, loaded: dict[_PickledError, BaseException]) -> None:
        """Give a copy of the exception what pickle or JSON leaves out."""
        loaded[self] = error
        for name, value in self._attributes.items():
            with suppress(Exception):
                vars(error)[name] = pickle.loads(value)  # noqa: S301 - as above
        if isinstance(error, BaseExceptionGroup):
            for member, copy in zip(self._members, error.exceptions, strict=False):
                member.complete(copy, loaded)
        # The class may be frozen.
        for name, link in self._links.items():
            object.__setattr__(error, name, link.load(loaded))
        object.__setattr__(error, "__suppress_context__", self._suppresses_context)


class RemoteError(_PickledError):
    """What a handler has raised, on its way to the queue."""

    def __init__(
        self, error: BaseException, dumps: Dumps = pickle.dumps, handler: Callable[..., Any] | None = None
    ) -> None:
        self._trace, self._place = trace_of(error), place_of(error, handler)
        if isinstance(error, (KeyboardInterrupt, SystemExit)):
            # They are about that process, and must not end the queue's program.
            error = exit_error(error)
        super().__init__(error, dumps, {}, 0)

    def rebuild(self) -> RaisedElsewhere:
        """Return the exception with its traceback."""
        return RaisedElsewhere(self.load({}), self._trace, self._place)


def _pickled(value: object, dumps: Dumps) -> bytes:
    with suppress(Exception):
        return dumps(value)
    return b""
