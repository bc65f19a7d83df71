"""Warns of the parts of a value that do not come back from the store.

The queue reads each value back before it stores it, and refuses one that differs. That check uses ``==``, which ignores
some state, such as the `maxlen` of a deque. Programs store such values today, so they get a warning and no error.
"""

import re
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from datetime import datetime
from functools import cached_property, lru_cache
from types import FunctionType, MemberDescriptorType
from typing import Any

import cattrs

from durable_queue._core.util.json_text import SCALARS
from durable_queue._core.values.annotations import (
    compared_fields,
    field_types,
    has_fields,
    origin_of,
    type_name,
)
from durable_queue._core.values.delivered import Delivered
from durable_queue._core.values.pydantic import field_value, is_model, is_root_model
from durable_queue._core.values.warnings import warn_once
from durable_queue._core.values.zones import OnLostZone, differs_in_utc

_MISSING = sentinel("_MISSING")
_ADDRESS = r" at 0x[0-9a-fA-F]+"
_BOOKKEEPING = ("__", "_attrs_")
"""How the attributes begin that Python and attrs keep in an instance."""

# Asked for each object in a value.
_has_fields: Callable[[Any], bool] = lru_cache(1024)(has_fields)
_is_model: Callable[[Any], bool] = lru_cache(1024)(is_model)


def hidden_state_test(kind: type) -> Callable[[Any], bool] | None:
    """Return a cheap test of whether an attrs or dataclass instance needs `check_state`; None if no instance does."""
    if _unchecked_fields(kind):
        return lambda _: True
    count = sum(
        not isinstance(getattr(kind, name, None), MemberDescriptorType) for name in _field_names(kind)
    )
    return (lambda value: len(value.__dict__) > count) if _has_dict(kind) else None


def check_state(
    converter: cattrs.Converter,
    value: object,
    read_back: object,
    delivered: Delivered,
    on_lost_zone: OnLostZone,
) -> None:
    """Warn of each part of a value that has come back without some of its state."""
    left: list[tuple[Any, Any]] = [(value, read_back)]
    seen, attributes = set(), _Attributes()
    while left:
        ours, theirs = left.pop()
        if type(ours) in SCALARS or id(ours) in seen:
            continue
        seen.add(id(ours))
        # The application's hooks, properties and reprs may do anything, and that must not refuse the value.
        with suppress(Exception):
            if _are_plain_twins(ours, theirs):
                continue
            # A hook of the application may have kept the zone.
            if (
                on_lost_zone
                and isinstance(ours, datetime)
                and differs_in_utc(ours)
                and theirs.tzname() == "UTC"
            ):
                on_lost_zone()
            left += _paired_parts(ours, theirs)
            for loss in _losses(ours, theirs, delivered, attributes):
                warn_once(converter, f"a value of type {type_name(type(ours))} is stored without {loss}")


def _are_plain_twins(ours: Any, theirs: Any) -> bool:
    """Whether two objects consist of the same scalars. It is a shortcut for long lists of rows."""
    kind: type = type(ours)
    if not _keeps_all_in_dict(kind) or kind is not type(theirs):
        return False
    return SCALARS.issuperset(map(type, vars(ours).values())) and vars(ours) == vars(theirs)


def _losses(ours: Any, theirs: Any, delivered: Delivered, attributes: _Attributes) -> Iterator[str]:
    """Yield what one value has lost, with advice; its parts are not looked at."""
    if type(ours) in delivered.classes and type(ours) is not type(theirs):
        yield f"its class, and comes back as {type_name(type(theirs))}; declare the subclass"
    elif isinstance(ours, deque):
        if ours.maxlen != getattr(theirs, "maxlen", None) and not isinstance(theirs, tuple):
            yield "its maxlen; pass the limit too, and make the deque in the function that appends to it"
    elif isinstance(ours, defaultdict) and isinstance(theirs, defaultdict):
        if _class_made_by(ours.default_factory) is not theirs.default_factory:
            yield "its factory; pass a dict, and make the defaultdict in the function that reads it"
    elif isinstance(ours, dict):
        for key in [key for key in ours if key in delivered.keys and key not in theirs]:
            yield f"its undeclared key {key!r}, whose value is not JSON; declare the typed dict that has this key"
    elif _has_fields(type(ours)):
        yield from _lost_attributes(ours, theirs, attributes)


def _class_made_by(factory: Any) -> Any:
    """Return the class that can replace a factory, such as `int` for ``lambda: 0``; otherwise the factory."""
    return type(made) if _is_constant(factory) and not (made := factory()) else origin_of(factory)


def _is_constant(function: object) -> bool:
    """Whether a function can reach nothing but plain constants, so that calling it has no effect."""
    if not isinstance(function, FunctionType):
        return False
    code = function.__code__
    has_variables = code.co_names or code.co_freevars or code.co_nlocals
    return not has_variables and SCALARS.issuperset(map(type, code.co_consts))


def _lost_attributes(ours: Any, theirs: Any, attributes: _Attributes) -> Iterator[str]:
    kind: type = type(ours)
    if _is_model(kind):
        if ours.model_fields_set != theirs.model_fields_set and not is_root_model(kind):
            yield "its unset fields, because it is the key of a dict or your own serializer writes it"
        names = list(ours.__pydantic_private__ or ())
    else:
        state = vars(ours) if _has_dict(kind) else {}
        names = [*_unchecked_fields(kind), *(name for name in state if name not in _field_names(kind))]
    for name in names:
        if name.startswith(_BOOKKEEPING) or isinstance(getattr(kind, name, None), cached_property):
            continue
        if attributes.is_newly_lost(name, ours, theirs):
            # A name that is no identifier has come from `setattr`, and may be the application's data.
            lost = f"its attribute {name!r}" if name.isidentifier() else "one of its attributes"
            yield f"{lost}; if that matters, make it a field that the constructor leaves unchanged"


class _Attributes:
    """Compares attributes without repeating itself, because each of many rows may refer to one large object."""

    def __init__(self) -> None:
        self._lost: set[tuple[type, str]] = set()
        # The compared values are kept alive, because Python reuses the id of a freed object.
        self._alike: dict[tuple[int, int], tuple[object, object]] = {}

    def is_newly_lost(self, name: str, ours: object, theirs: object) -> bool:
        """Whether an attribute has changed; True only once for each class and name."""
        one, other = getattr(ours, name, _MISSING), getattr(theirs, name, _MISSING)
        if (type(ours), name) in self._lost or (id(one), id(other)) in self._alike:
            return False
        if _differ(one, other):
            self._lost.add((type(ours), name))
            return True
        self._alike[id(one), id(other)] = one, other
        return False


def _differ(ours: object, theirs: object) -> bool:
    """Whether two values differ visibly. ``==`` alone would say so of two locks, and nothing of two arrays."""
    with suppress(Exception):
        if ours == theirs:
            return False
    return _look_of(ours) != _look_of(theirs)


def _look_of(value: object) -> str:
    return re.sub(_ADDRESS, "", repr((value, getattr(value, "__dict__", None))))


def _paired_parts(ours: Any, theirs: Any) -> Iterable[tuple[object, object]]:
    """Return each part of a value together with the part that has come back for it."""
    if _has_fields(type(ours)) and _has_fields(type(theirs)):
        kind: type = type(theirs)
        names = _field_names(kind) - _unchecked_fields(kind)
        return [(field_value(ours, name), field_value(theirs, name)) for name in names]
    if isinstance(ours, Mapping) and isinstance(theirs, Mapping):
        keys = list(ours) if len(ours) == len(theirs) else [key for key in ours if key in theirs]
        return [*zip(keys, theirs, strict=False), *zip(map(ours.get, keys), theirs.values(), strict=False)]
    if isinstance(ours, AbstractSet) and isinstance(theirs, AbstractSet):
        twins = {each: each for each in theirs}
        return [(each, twins[each]) for each in ours if each in twins]
    if isinstance(ours, list | tuple | deque) and isinstance(theirs, list | tuple | deque):
        return zip(ours, theirs, strict=False)
    return ()


@lru_cache(1024)
def _field_names(kind: type) -> frozenset[str]:
    return frozenset(field_types(kind))


@lru_cache(1024)
def _unchecked_fields(kind: type) -> frozenset[str]:
    """Return the fields and slots of a class that may change unnoticed, because they are not stored or not compared."""
    if is_model(kind):
        return frozenset()
    return _field_names(kind).union(_slots_of(kind)).difference(compared_fields(kind, only_init=True))


def _slots_of(kind: type) -> Iterator[str]:
    for base in kind.__mro__:
        # attrs writes the slots of its classes itself, and adds one for each `cached_property`.
        if "__attrs_attrs__" not in vars(base):
            for name, member in vars(base).items():
                if isinstance(member, MemberDescriptorType) and not name.startswith(_BOOKKEEPING):
                    yield name


@lru_cache(1024)
def _keeps_all_in_dict(kind: type) -> bool:
    return has_fields(kind) and not any(vars(base).get("__slots__") for base in kind.__mro__)


@lru_cache(1024)
def _has_dict(kind: type) -> bool:
    """Whether the instances of a class can have attributes that it does not declare."""
    return any("__dict__" in vars(base) for base in kind.__mro__)
