"""The context and the errors of a handler that runs in another process, on this machine or on a cluster."""

from __future__ import annotations

import asyncio
import json
import pickle
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any, NoReturn, TypeVar

from durable_queue._core.failures import place_of, trace_of
from durable_queue._engine.context import TaskContext
from durable_queue._engine.progress import _check_fraction, _check_message
from durable_queue._engine.runner import RemoteTraceback
from durable_queue._error_json import error_from_json, error_to_json, text_of
from durable_queue.errors import QueueStateError
from durable_queue.tasks import StoredTask, effect_key

T = TypeVar("T")
Dumps = Callable[[Any], bytes]


class RemoteContext(TaskContext):
    """A context that can be pickled. A subclass connects it to the queue by `_is_asked_to_end` and `_send_progress`."""

    def __init__(self, task: StoredTask, dependencies: Sequence[StoredTask] = ()) -> None:
        self.task_id = task.id
        self.attempt = task.attempts
        self.max_attempts = task.retry_policy.max_attempts
        self.idempotency_key = effect_key(task)
        self.deduplication_key = task.deduplication_key
        self._task = task
        self._cancellation_requested = task.cancel_requested
        self._has_seen_request = self._returned = self._has_marked = False
        self._dependencies = dependencies

    def _is_asked_to_end(self) -> bool:
        return self._cancellation_requested

    def _send_progress(self, fraction: float, message: str | None) -> None:
        pass

    def run_handler(self, handler: Callable[..., Any], task: object, dumps: Dumps = pickle.dumps) -> Any:
        """Return the handler's result, or a `RemoteError` for what it raises (S5.10 included)."""
        try:
            value = handler(task, self)
            if isinstance(value, Coroutine):
                value.close()
                raise TypeError("the handler returned a coroutine; run_in is for plain functions")
            if value is None:
                self._check_finished()
        except BaseException as error:  # noqa: BLE001 - raised again in the queue's process
            return RemoteError(error, dumps)
        finally:
            self._returned = True
        return value

    @property
    def cancellation_requested(self) -> bool:
        self._has_seen_request = self._has_seen_request or self._is_asked_to_end()
        return self._has_seen_request

    async def wait_cancelled(self) -> None:
        while not self.cancellation_requested:  # noqa: ASYNC110 - the request comes from another process
            await asyncio.sleep(0.05)

    def report_progress(self, fraction: float, message: str | None = None) -> None:
        if not self._returned:
            self._send_progress(_check_fraction(fraction), _check_message(message))

    async def dependencies(self) -> list[StoredTask]:
        return list(self._dependencies)

    def call(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine of this context. Any other would expect the queue's event loop."""
        if getattr(coroutine, "__name__", "") not in ("dependencies", "dependency_results", "wait_cancelled"):
            coroutine.close()
            _refuse("call, except with the context's own coroutines,")
        return asyncio.run(coroutine)

    def step(self, *_: Any, **__: Any) -> NoReturn:
        _refuse("step")

    def postpone(self, **_: Any) -> NoReturn:
        _refuse("postpone")

    def hand_off(self, *_: Any, **__: Any) -> NoReturn:
        _refuse("hand_off")


def _refuse(what: str) -> NoReturn:
    raise QueueStateError(
        f'context.{what} needs the process of the queue; register the type with run_in="thread"'
    )


class RemoteError:
    """An exception with its traceback, in a form that can always be pickled and unpickled."""

    def __init__(self, error: BaseException, dumps: Dumps = pickle.dumps) -> None:
        self._trace, self._place = trace_of(error), place_of(error)
        if not isinstance(error, Exception) or isinstance(error, StopIteration):
            # These would end the queue's program, or cannot pass through a coroutine.
            error = RuntimeError(f"the handler raised {type(error).__name__}({text_of(error)})")
        self._json = json.dumps(error_to_json(error))
        self._whole = _pickled(error, dumps)
        self._attributes = {name: _pickled(value, dumps) for name, value in vars(error).items()}

    def rebuild(self) -> BaseException:
        """Return the exception, with the remote traceback as its cause.

        One that does not survive pickling keeps its class or nearest base, its text, and the attributes that do.
        """
        data, error = json.loads(self._json), None
        with suppress(Exception):
            error = pickle.loads(self._whole)  # noqa: S301 - from the application's own handler
        if not isinstance(error, Exception) or text_of(error) != data["text"]:
            error = error_from_json(data)
            for name, value in self._attributes.items():
                with suppress(Exception):
                    vars(error)[name] = pickle.loads(value)  # noqa: S301 - as above
        # The class may be frozen.
        object.__setattr__(error, "__cause__", RemoteTraceback(self._trace, self._place))
        return error


def _pickled(value: object, dumps: Dumps) -> bytes:
    with suppress(Exception):
        return dumps(value)
    return b""
