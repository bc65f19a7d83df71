"""Lets the application pass on an instance of a subclass that the queue has given it for a base class.

Such an instance is normally refused, because a storage may drop the fact that names its class. But once a queue has
delivered a subclass, the application cannot avoid having it, and the storage has shown that it keeps facts.
"""

from __future__ import annotations

import json
import logging
from collections import deque
from collections.abc import Callable, Collection, Iterator
from contextvars import ContextVar
from functools import lru_cache
from typing import Any

import cattrs

from durable_queue._util.facts import CLASS, EXTRA_KEYS, Facts
from durable_queue._util.json_text import SCALARS
from durable_queue._util.placeholders import parts_of
from durable_queue.serialization._object_facts import fact_about, note_fact, write_with_facts

logger = logging.getLogger("durable_queue")

_delivered: ContextVar[Collection[type]] = ContextVar("durable_queue_delivered_classes", default=())
"""The classes that the hooks accept for a base class during the current write."""


def write_passed_on(
    write: Callable[[Any], Any], value: object, delivered: Collection[type]
) -> tuple[Any, Facts]:
    """Do what `write_with_facts` does, and accept instances of some subclasses."""
    token = _delivered.set(delivered)
    try:
        data, facts = write_with_facts(write, value)
        # A copy, because the queue's event loop may add a class while another thread enqueues.
        has_scalars = any(issubclass(each, str | int | float) for each in list(delivered))
        return _with_plain_scalars(data) if has_scalars else data, facts
    finally:
        _delivered.reset(token)


def classes_in(root: object) -> set[type]:
    """Return the classes of a decoded value and of its parts."""
    classes, left = set(), [root]
    while left:
        if type(value := left.pop()) not in SCALARS:
            classes.add(type(value))
            left += parts_of(value)
            if isinstance(value, dict | set | frozenset | deque):
                left += value
    return classes


def is_passed_on(value: object) -> bool:
    """Whether a value may stand for a base class of its own."""
    return type(value) in _delivered.get()


def write_subclass(value: object, base: type, converter: cattrs.Converter) -> Any:
    """Return the JSON of a value that is not of the declared class itself; or the value, which is then refused."""
    if not (isinstance(value, base) and is_passed_on(value)):
        return value
    written = converter.unstructure(value)
    note_fact(written, CLASS, list(map(_name_of, type(value).__mro__[:-1])))
    return written


def stored_subclass(data: object, base: type) -> type | None:
    """Return the subclass that a JSON object was written from; None if it was not written from one of this base.

    Nothing is imported: the class is looked for among the subclasses that the program has defined.
    """
    names = fact_about(data, CLASS)
    if not names or names[0] == _name_of(base):
        return None
    # Also without the modules, because a class may have moved since.
    own, *bases = (name.rpartition(":")[2] for name in names)
    if base.__qualname__ not in bases:
        return None
    # The last one first, because a class with slots or from a notebook leaves its earlier definitions behind.
    namesakes = [each for each in _subclasses_of(base) if each.__qualname__ == own][::-1]
    if not namesakes:
        if own != base.__qualname__:
            _warn_once(names[0], base)
        return None
    return next((each for each in namesakes if _name_of(each) == names[0]), namesakes[0])


def _name_of(kind: type) -> str:
    return f"{kind.__module__}:{kind.__qualname__}"


@lru_cache(256)
def _warn_once(name: str, base: type) -> None:
    logger.warning(
        "a value was stored as %s, which is not defined here, so it is read as its base class %s; import its module",
        name,
        base.__qualname__,
    )


def _subclasses_of(base: type) -> Iterator[type]:
    subclass: type
    for subclass in type.__subclasses__(base):
        yield subclass
        yield from _subclasses_of(subclass)


def _with_plain_scalars(data: Any) -> Any:
    """Return what the hooks have written, with each delivered subclass of str, int or float as its plain value.

    Under `Any` no hook converts an enum, which the function has only because its own parameter took it for a `str`.
    """
    if type(data) is dict:
        return {_with_plain_scalars(key): _with_plain_scalars(member) for key, member in data.items()}
    if type(data) is list:
        return list(map(_with_plain_scalars, data))
    if isinstance(data, str | int | float) and is_passed_on(data):
        return json.loads(json.dumps(data))
    return data


def note_extra_keys(written: dict[str, Any], declared: Collection[str]) -> None:
    """Record the keys that a typed dict has beyond the declared ones, if it is passed on."""
    if is_passed_on(written) and (extra := [key for key in written if key not in declared]):
        note_fact(written, EXTRA_KEYS, extra)
