"""Warns of the state of a value that is not stored.

The queue reads each value back and refuses one that differs. That check uses ``==``, which ignores some state, such as
the `maxlen` of a deque. Programs store such values today, so they get a warning and no error.
"""

from __future__ import annotations

import logging
from collections import defaultdict, deque
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import cached_property
from typing import Any
from weakref import WeakKeyDictionary

import cattrs

from durable_queue.serialization._annotations import origin_of, type_name

logger = logging.getLogger("durable_queue")

_MISSING = object()

_logged: WeakKeyDictionary[cattrs.Converter, list[Any]] = WeakKeyDictionary()
"""For each converter, the types that it has warned of."""


class Loss:
    """The warning about the values of one declared type. It is logged once for a converter, and names no value."""

    def __init__(self, kind: Any, converter: cattrs.Converter) -> None:
        self._kind = kind
        # Shared, because cattrs may make several hooks for one type.
        self._logged = _logged.setdefault(converter, [])

    @property
    def is_logged(self) -> bool:
        return self._kind in self._logged

    def warn(self, what: str, advice: str) -> None:
        """Log that such a value is stored without something."""
        if not self.is_logged:
            self._logged.append(self._kind)
            logger.warning("a value of type %s is stored without %s; %s", type_name(self._kind), what, advice)


def check_maxlen(loss: Loss, value: object) -> None:
    """Warn of a bounded deque."""
    if isinstance(value, deque) and value.maxlen is not None:
        loss.warn("its maxlen", "pass the limit too, and make the deque in the function that appends to it")


def check_factory(loss: Loss, value: object, declared: Any) -> None:
    """Warn of a defaultdict whose factory is not the declared type of its values, which takes the factory's place."""
    if isinstance(value, defaultdict) and origin_of(value.default_factory) is not origin_of(declared):
        loss.warn(
            f"its factory, and comes back with the factory {type_name(declared)}",
            "pass a dict, and make the defaultdict in the function that reads it",
        )


def check_attributes(
    loss: Loss, value: object, names: Collection[str], read_back: Callable[[], object]
) -> None:
    """Warn of an instance that comes back with another value in one of the attributes that are not stored."""
    names = [name for name in names if not _is_bookkeeping(type(value), name)]
    # If it cannot be read back, the caller refuses it with a better message.
    with suppress(Exception):
        again = read_back() if names else None
        for name in names:
            if _differ(getattr(value, name, _MISSING), getattr(again, name, _MISSING)):
                loss.warn(f"its attribute {name!r}", "make that a field which the constructor takes")


def _is_bookkeeping(kind: type, name: str) -> bool:
    return name.startswith("__") or isinstance(getattr(kind, name, None), cached_property)


def _differ(ours: object, theirs: object) -> bool:
    if type(ours) is not type(theirs):
        return True
    # Nothing can be said of two locks or two arrays.
    with suppress(Exception):
        return ours.__eq__(theirs) is False
    return False
