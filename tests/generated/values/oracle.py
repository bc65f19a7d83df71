"""Says all there is to know about a value. It shares no code with the library, and never uses ``==``."""

import dataclasses
from collections import ChainMap, defaultdict, deque
from collections.abc import Mapping, MappingView
from datetime import datetime, time
from enum import Enum

import attrs


def portrait(value):
    """Return a text that two values share only if they have the same class, value and state at every depth."""
    kind = type(value)
    # For pydantic, `Page[int]` and `Page` are one class.
    kind = getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind
    return f"{kind.__module__}.{kind.__qualname__}({', '.join(_parts(value))})"


def _parts(value):
    if isinstance(value, Enum):
        return [repr(value)]
    if hasattr(value, "model_fields_set"):
        return _named(vars(value) | {"extra": value.model_extra, "set": value.model_fields_set})
    if dataclasses.is_dataclass(value):
        return _named({one.name: getattr(value, one.name) for one in dataclasses.fields(value)} | vars(value))
    if attrs.has(type(value)):
        return _named(attrs.asdict(value, recurse=False))
    if isinstance(value, ChainMap):
        return [portrait(value.maps)]
    return [*_contents(value), *_state(value), *_named(getattr(value, "__dict__", {}))]


def _named(values):
    return [f"{name}={portrait(values[name])}" for name in sorted(values)]


def _contents(value):
    if isinstance(value, Mapping):
        return [f"{portrait(key)}: {portrait(member)}" for key, member in value.items()]
    if isinstance(value, set | frozenset):
        return sorted(map(portrait, value))
    if isinstance(value, list | tuple | deque | MappingView):
        return map(portrait, value)
    if hasattr(value, "dtype"):
        return [repr(value.dtype), repr(value.shape), ascii(value.tolist())]
    if isinstance(value, datetime | time):
        return [value.isoformat()]
    return ["an object" if type(value) is object else ascii(value)]


def _state(value):
    if isinstance(value, datetime | time):
        zone = value.tzinfo
        return [type(zone).__name__, repr((getattr(zone, "key", None), value.tzname(), value.fold))]
    if isinstance(value, deque):
        return [f"maxlen={value.maxlen}"]
    if isinstance(value, defaultdict):
        return [f"factory={getattr(value.default_factory, '__qualname__', None)}"]
    return [f"writeable={value.flags.writeable}"] if hasattr(value, "flags") else []
