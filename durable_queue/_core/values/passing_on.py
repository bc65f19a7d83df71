"""Lets the application pass on an instance of a subclass that the queue has given it for a base class.

Such an instance is normally refused, because a storage may drop the fact that names its class. But once a queue has
delivered a subclass, the application cannot avoid having it, and the storage has shown that it keeps facts.

A value that has arrived can always be passed on. So where the subclass cannot be stored, the hooks
here write the base class and do not refuse the value. `losses` then warns.
"""

import json
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from contextvars import ContextVar
from typing import Any

import cattrs

from durable_queue._core.errors import PayloadError
from durable_queue._core.model.facts import CLASS, EXTRA_KEYS
from durable_queue._core.util import json_text
from durable_queue._core.values.annotations import origin_of, with_arguments_of
from durable_queue._core.values.delivered import Delivered
from durable_queue._core.values.object_facts import Written, fact_about, note_fact, write_with_facts
from durable_queue._core.values.warnings import warn_once

_delivered: ContextVar[Delivered | None] = ContextVar("durable_queue_delivered", default=None)
"""What the hooks accept during the current write."""


def write_passed_on(write: Callable[[Any], Any], value: object, delivered: Delivered) -> Written:
    """Do what `write_with_facts` does, and accept what has been delivered; that always counts as hidden state."""
    token = _delivered.set(delivered)
    try:
        data, facts, _ = write_with_facts(write, value)
        # A copy, because the queue's event loop may add a class while another thread enqueues.
        has_scalars = any(issubclass(each, str | int | float) for each in list(delivered.classes))
        return Written(_with_plain_scalars(data) if has_scalars else data, facts, may_lose_state=True)
    finally:
        _delivered.reset(token)


def is_passed_on(value: object) -> bool:
    """Whether a value may stand for a base class of its own."""
    delivered = _delivered.get()
    return delivered is not None and type(value) in delivered.classes


def write_subclass(
    value: object, base: Any, write_base: Callable[[Any], Any], converter: cattrs.Converter
) -> Any:
    """Return the JSON of a value that is not of the declared class itself; or the value, which is then refused."""
    if not (isinstance(value, origin_of(base)) and is_passed_on(value)):
        return value
    subclass = with_arguments_of(base, type(value))
    # An instance of a generic class does not know its type arguments, and the base class may not tell them all.
    if getattr(type(value), "__parameters__", ()) and not _comes_back(value, subclass, converter):
        return write_base(value)
    written = converter.unstructure(value, subclass)
    note_fact(written, CLASS, list(map(_name_of, type(value).__mro__[:-1])))
    return written


def _comes_back(value: object, kind: Any, converter: cattrs.Converter) -> bool:
    with suppress(Exception):  # application hooks may raise anything
        text = json_text.encode(converter.unstructure(value, kind))
        return bool(converter.structure(json_text.decode(text), kind) == value)
    return False


def stored_subclass(data: object, base: type, converter: cattrs.Converter) -> type | None:
    """Return the subclass that a JSON object was written from; None if it was not written from one of this base.

    Nothing is imported: the class is looked for among the subclasses that the program has defined.
    """
    names = fact_about(data, CLASS)
    if not names or names[0] == _name_of(base):
        return None
    own, *bases = (name.rpartition(":")[2] for name in names)
    if base.__qualname__ not in bases:
        return None
    # A later definition wins, because a class with slots or from a notebook leaves its earlier ones behind.
    namesakes = {_name_of(each): each for each in _subclasses_of(base) if each.__qualname__ == own}
    if names[0] in namesakes:
        return namesakes[names[0]]
    if len(namesakes) == 1:
        # The class has moved to another module.
        return next(iter(namesakes.values()))
    if namesakes or own != base.__qualname__:
        warn_once(
            converter,
            f"a value was stored as {names[0]}, which is not defined here, so it is read as its base class "
            f"{base.__qualname__}; import its module",
        )
    return None


def _name_of(kind: type) -> str:
    return f"{kind.__module__}:{kind.__qualname__}"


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


def keep_extra_keys(written: dict[str, Any], declared: Collection[str]) -> None:
    """Record the delivered keys that a typed dict has beyond the declared ones, and remove those that are not JSON.

    A dict does not know the class that declares such a key, so nothing says how to read another value back.
    """
    if (delivered := _delivered.get()) is None:
        return
    kept = []
    for key in [key for key in written if key in delivered.keys and key not in declared]:
        try:
            json_text.check(written[key])
            kept.append(key)
        except PayloadError:
            del written[key]
    if kept:
        note_fact(written, EXTRA_KEYS, kept)
