"""Logs the warnings of the hooks, once for each converter. They name types and fields, and never a value."""

from __future__ import annotations

import logging
from collections.abc import Collection
from contextvars import ContextVar
from typing import Any
from weakref import WeakKeyDictionary

import cattrs

from durable_queue._util import json_text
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
    unknown = next((name for name in stored if name not in names), None)
    missing = next((name for name in names if name not in stored), None)
    if unknown is not None and missing is not None and not is_trial.get():
        warn_once(
            converter,
            f"the stored field {json_text.step(unknown)[1:]!r} is dropped, because {type_name(kind)} has no such "
            f"field, and {missing!r} gets its default; when you rename a field, raise version= and give migrate=",
        )
