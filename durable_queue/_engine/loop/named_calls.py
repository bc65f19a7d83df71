"""The storage as the writer and the worker read it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import ParamSpec, TypeVar

from durable_queue.storage import ForwardingStorage

_P = ParamSpec("_P")
_T = TypeVar("_T")


class NamedCalls(ForwardingStorage):
    """Names the call that has raised an error, for the `operation` of a `QueueStorageFailure`."""

    # The id and not the error, whose frames hold payloads.
    _last_failure = (0, "")

    async def forward(
        self, name: str, method: Callable[_P, Awaitable[_T]], /, *args: _P.args, **options: _P.kwargs
    ) -> _T:
        try:
            return await method(*args, **options)
        except Exception as error:
            # Which of the two reads the ready tasks is the storage's choice, and should not show in events.
            self._last_failure = (id(error), "get_ready" if name == "read_ahead" else name)
            raise

    def name_of(self, error: Exception) -> str:
        """Return the method that has just raised an error, or "read" if none has."""
        error_id, name = self._last_failure
        return name if error_id == id(error) else "read"
