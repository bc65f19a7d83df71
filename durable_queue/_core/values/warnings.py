"""Logs the warnings of the hooks, once for each converter. They name types and fields, and never a value."""

import logging
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any
from weakref import WeakKeyDictionary

import cattrs

logger = logging.getLogger("durable_queue")

_MOST_WARNINGS = 1000
_logged: WeakKeyDictionary[cattrs.Converter, set[str]] = WeakKeyDictionary()
_held_back: ContextVar[set[str] | None] = ContextVar("durable_queue_warnings_held_back", default=None)


def warn_once(converter: cattrs.Converter, text: str) -> None:
    """Log a warning, unless this converter has logged it before or `hold_back_warnings` is collecting it."""
    if (held_back := _held_back.get()) is not None:
        held_back.add(text)
        return
    logged = _logged.setdefault(converter, set())
    if text not in logged and len(logged) < _MOST_WARNINGS:
        logged.add(text)
        logger.warning("%s", text)


def hold_back_warnings(read: Callable[..., Any], *arguments: Any) -> tuple[Any, set[str]]:
    """Call a function, and return its value together with the warnings that it would have logged."""
    warnings: set[str] = set()
    token = _held_back.set(warnings)
    try:
        return read(*arguments), warnings
    finally:
        _held_back.reset(token)


def float_or_warn(converter: cattrs.Converter, number: int) -> float:
    """Return an integer as a float, and warn if that changes it."""
    if float(number) != number:
        warn_once(
            converter,
            "a large integer is rounded because it is read as a float; declare int | float to keep it",
        )
    return float(number)
