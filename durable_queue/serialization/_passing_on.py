"""Lets a function pass on an instance of a subclass that it has received for a base class.

Such an instance is normally refused, because a storage may drop the fact that names its class. But a function that has
received it from an output cannot avoid having it, and its storage has just shown that it keeps facts.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Collection, Iterator
from contextvars import ContextVar
from typing import Any

import cattrs

from durable_queue._util.facts import CLASS, EXTRA_KEYS
from durable_queue._util.json_text import SCALARS
from durable_queue._util.placeholders import parts_of
from durable_queue.errors import PayloadError
from durable_queue.serialization._object_facts import fact_about, note_fact

received_classes: ContextVar[Collection[type]] = ContextVar("durable_queue_received_classes", default=())
"""The classes that the function has received whose result and calls are being written."""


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
    return type(value) in received_classes.get()


def write_subclass(value: object, base: type, converter: cattrs.Converter) -> Any:
    """Return the JSON of a value that is not of the declared class itself; or the value, which is then refused."""
    if not (isinstance(value, base) and is_passed_on(value)):
        return value
    written = converter.unstructure(value)
    note_fact(written, CLASS, [each.__qualname__ for each in type(value).__mro__[:-1]])
    return written


def stored_subclass(data: object, base: type) -> type | None:
    """Return the subclass that a JSON object was written from; None if it was not written from one of this base.

    Nothing is imported: the class is looked for among the subclasses that the program has defined.
    """
    names = fact_about(data, CLASS)
    if not names or names[0] == base.__qualname__ or base.__qualname__ not in names:
        return None
    # The last one, because a class with slots or from a notebook leaves its earlier definitions behind.
    found = [each for each in _subclasses_of(base) if each.__qualname__ == names[0]]
    if not found:
        raise PayloadError(
            f"was stored as the subclass {names[0]}, which is not defined here; import its module"
        )
    return found[-1]


def _subclasses_of(base: type) -> Iterator[type]:
    subclass: type
    for subclass in type.__subclasses__(base):
        yield subclass
        yield from _subclasses_of(subclass)


def with_plain_scalars(data: Any) -> Any:
    """Return what the hooks have written, with each received subclass of str, int or float as its plain value.

    Under `Any` no hook converts an enum, which the function has only because its own parameter took it for a `str`.
    """
    if type(data) is dict:
        return {with_plain_scalars(key): with_plain_scalars(member) for key, member in data.items()}
    if type(data) is list:
        return list(map(with_plain_scalars, data))
    if isinstance(data, str | int | float) and is_passed_on(data):
        return json.loads(json.dumps(data))
    return data


def note_extra_keys(written: dict[str, Any], declared: Collection[str]) -> None:
    """Record the keys that a typed dict has beyond the declared ones, if it is passed on."""
    if is_passed_on(written) and (extra := [key for key in written if key not in declared]):
        note_fact(written, EXTRA_KEYS, extra)
