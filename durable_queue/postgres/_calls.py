"""Calls of the schema's functions, which are the same on a connection of the storage and of the application."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Any, TypeAlias

from durable_queue.postgres._wire import Row

Call: TypeAlias = Callable[..., Awaitable[list[Row]]]
"""Returns the rows of a function, given its name and its arguments."""


def call_of(function: str, arguments: Iterable[Any]) -> tuple[str, dict[str, Any]]:
    """Return the statement that calls a function, and its parameters."""
    parameters = {str(number): value for number, value in enumerate(arguments)}
    return f"SELECT * FROM {function}({', '.join(f'%({name})s' for name in parameters)})", parameters  # noqa: S608
