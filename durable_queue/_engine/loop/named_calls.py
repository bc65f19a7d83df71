"""The storage as the writer and the worker read it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import ParamSpec, TypeVar

from durable_queue.storage import ForwardingStorage

_P = ParamSpec("_P")
_T = TypeVar("_T")


class NamedCalls(ForwardingStorage):
    """Remembers which call has failed, for the `operation` of a `QueueStorageFailure`; for one caller at a time.

    Attributes:
        failed_call: the method of the last call if that has raised, else "read".
    """

    failed_call = "read"

    async def forward(
        self, name: str, method: Callable[_P, Awaitable[_T]], /, *args: _P.args, **options: _P.kwargs
    ) -> _T:
        # Which of the two reads the ready tasks is the storage's choice, and should not show in events.
        self.failed_call = "get_ready" if name == "read_ahead" else name
        answer = await method(*args, **options)
        self.failed_call = "read"
        return answer
