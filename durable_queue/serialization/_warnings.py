"""Logs the warnings of the hooks, once for each converter. They name types and fields, and never a value."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from contextvars import ContextVar
from typing import Any
from weakref import WeakKeyDictionary

import cattrs

from durable_queue.serialization._annotations import type_name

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


def check_dropped(
    converter: cattrs.Converter, kind: Any, stored: Collection[str], declared: Collection[str]
) -> None:
    """Warn if a JSON object with the keys `stored` has been read as a type that does not declare them all."""
    if all(name in declared for name in stored):
        return
    # The dropped name is not logged, because it may be the key of a dict of the application.
    text = f"a stored value loses a field that {type_name(kind)} does not declare; if the field matters, declare it"
    if missing := next((name for name in declared if name not in stored), None):
        text += f". If it was renamed to {missing!r}, raise version= and give migrate="
    warn_once(converter, text)
