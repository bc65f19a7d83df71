"""Logs the warnings of the hooks, once for each converter. They name types and fields, and never a value."""

from __future__ import annotations

import logging
from collections.abc import Collection
from contextvars import ContextVar
from typing import Any
from weakref import WeakKeyDictionary

import cattrs

from durable_queue.serialization._annotations import type_name

logger = logging.getLogger("durable_queue")

is_trial: ContextVar[bool] = ContextVar("durable_queue_is_trial", default=False)
"""True while a union tries which of its members can read a value. The other members then meet fields that they lack."""

_MOST_WARNINGS = 1000
_logged: WeakKeyDictionary[cattrs.Converter, set[str]] = WeakKeyDictionary()


def warn_once(converter: cattrs.Converter, text: str) -> None:
    """Log a warning, unless this converter has logged it before."""
    logged = _logged.setdefault(converter, set())
    if text not in logged and len(logged) < _MOST_WARNINGS:
        logged.add(text)
        logger.warning("%s", text)


def check_renamed(
    converter: cattrs.Converter, kind: Any, stored: Collection[str], names: Collection[str]
) -> None:
    """Warn if an object has been read that has an unknown field and lacks a known one, as after a rename."""
    missing = next((name for name in names if name not in stored), None)
    if missing is not None and any(name not in names for name in stored) and not is_trial.get():
        # The unknown name is not logged, because it may be the key of a dict of the application.
        warn_once(
            converter,
            f"a stored value is read as {type_name(kind)}, which drops one of its fields and gives {missing!r} its "
            "default; if that field was renamed, raise version= and give migrate=",
        )
