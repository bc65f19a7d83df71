"""Finds where a value does not come back from the store as it was. Annotations play no part in that.

``==`` is not enough, because it takes 3 for 3.0, and ignores state such as the `maxlen` of a deque. A walk over each
part would be slow in Python. So the comparison goes level by level, and takes all parts of one class at once.
"""

import re
from collections import ChainMap, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property, lru_cache
from itertools import chain, compress, repeat
from operator import attrgetter, is_, methodcaller
from types import MemberDescriptorType
from typing import Any, NamedTuple
from uuid import UUID

from durable_queue._core.util import json_text
from durable_queue._core.util.json_text import SCALARS, PlainString
from durable_queue._core.util.tables import is_numpy_array, plain_scalar
from durable_queue._core.values.annotations import compared_fields, field_types, has_fields, type_names
from durable_queue._core.values.fitting import Problem
from durable_queue._core.values.pydantic import is_model, is_root_model, without_arguments
from durable_queue._core.values.zones import write_time

type _Values = list[Any]

COMES_BACK_AS = "comes back as"
"""Begins the reason for a value whose class has changed."""

UNEQUAL = "does not come back equal", "$"
_MISSING = sentinel("_MISSING")
_ADDRESS = r" at 0x[0-9a-fA-F]+"
_BOOKKEEPING = ("__", "_attrs_")
"""How the attributes begin that Python and attrs keep in an instance."""

_WITHOUT_ATTRIBUTES = (str, int, float, bytes, Decimal, UUID, date, time, timedelta, tuple, dict)
"""The classes whose ``==`` ignores the attributes that a subclass adds."""

_values_of = methodcaller("values")
_zone_of = attrgetter("tzinfo", "fold")


def are_equal(one: Any, other: Any) -> bool | None:
    """Return whether two values are equal; None if ``==`` gives no single truth value, as for a numpy array."""
    try:
        answer = one == other
    except ArithmeticError, TypeError, ValueError:
        # A list or a dataclass has asked for the truth of such an answer.
        return None
    if type(answer) is not bool:
        answer = plain_scalar(answer)
    return answer if type(answer) is bool else None


class _Shape(NamedTuple):
    """What the instances of one class consist of.

    Attributes:
        parts: takes some instances and their twins, and returns the parts of both in the same order.
        fields: for a class with fields, those that `parts` returns.
        others: its other fields and slots, which may refer back to the instance.
    """

    parts: Callable[[_Values, _Values], tuple[_Values, _Values]] | None = None
    fields: tuple[str, ...] | None = None
    others: tuple[str, ...] = ()


class Comparison:
    """Compares a value with what comes back.

    Attributes:
        is_complete: False once it has met a value whose class has no equality, or none with a single truth value.
    """

    def __init__(self) -> None:
        self.is_complete = True
        # Each of many rows may refer to one large object. The values are kept, because Python reuses a free id.
        self._alike: dict[tuple[int, int], object] = {}

    def difference(self, ours: Any, theirs: Any) -> Problem | None:
        """Return the first part of a value that has another class, another value or another state; or None."""
        if self._are_same([ours], [theirs]):
            return None
        if not _is_same_class(type(ours), type(theirs)):
            other, own = type_names(type(theirs), type(ours))
            return f"{COMES_BACK_AS} {other} instead of {own}; convert it, or register hooks for it", "$"
        shape = _shape_of(type(ours))
        if (found := self._own_difference(shape, [ours], [theirs])) or shape.parts is None:
            return found or UNEQUAL
        for step, one, other in zip(_steps_of(ours, shape), *shape.parts([ours], [theirs]), strict=False):
            if found := self.difference(one, other):
                return found[0], "$" + json_text.step(step) + found[1][1:]
        return UNEQUAL

    def _are_same(self, ours: _Values, theirs: _Values) -> bool:
        kinds = list(map(type, ours))
        if kinds != list(map(type, theirs)) and not all(map(_is_same_class, kinds, map(type, theirs))):
            return False
        distinct = set(kinds)
        if distinct <= SCALARS:
            return _are_same_scalars(ours, theirs)
        if len(distinct) == 1:
            return self._are_same_of(kinds[0], ours, theirs)
        if not distinct.isdisjoint(SCALARS):
            mask = list(map(SCALARS.__contains__, kinds))
            if not _are_same_scalars(list(compress(ours, mask)), list(compress(theirs, mask))):
                return False
        for kind in distinct - SCALARS:
            mask = list(map(is_, kinds, repeat(kind)))
            if not self._are_same_of(kind, list(compress(ours, mask)), list(compress(theirs, mask))):
                return False
        return True

    def _are_same_of(self, kind: type, ours: _Values, theirs: _Values) -> bool:
        if kind is list or kind is tuple:
            return list(map(len, ours)) == list(map(len, theirs)) and self._are_same(*_elements(ours, theirs))
        shape = _shape_of(kind)
        if self._own_difference(shape, ours, theirs):
            return False
        return shape.parts is None or self._are_same(*shape.parts(ours, theirs))

    def _own_difference(self, shape: _Shape, ours: _Values, theirs: _Values) -> Problem | None:
        """Return what differs in some instances of one class, apart from their parts."""
        first = ours[0]
        if shape.parts is _parts_of_models:
            return next(filter(None, map(_difference_of_models, ours, theirs)), None)
        if shape.fields is None:
            found = _difference_of_containers(ours, theirs) if shape.parts else self._of_leaves(ours, theirs)
            # The attributes of other classes are caches, or are compared by their own ``==``.
            if found or isinstance(first, Enum) or not isinstance(first, _WITHOUT_ATTRIBUTES):
                return found
        elif isinstance(first, list | dict | set) and any(ours):
            return "has elements beside its fields; make them a field", "$"
        return self._of_attributes(shape, ours, theirs)

    def _of_attributes(self, shape: _Shape, ours: _Values, theirs: _Values) -> Problem | None:
        names = set(shape.others)
        if type(ours[0]).__dictoffset__:
            names |= set(chain.from_iterable(map(vars, ours))).difference(shape.fields or ())
        if isinstance(ours[0], date | time | timedelta):
            # The libraries for times keep caches there.
            names = {name for name in names if not name.startswith("_")}
        for name in sorted(names):
            if any(map(self._is_lost, repeat(name), ours, theirs)):
                advice = "make it a field that the constructor takes and leaves unchanged"
                return f"is an attribute that does not come back; {advice}", "$" + json_text.step(name)
        return None

    def _of_leaves(self, ours: _Values, theirs: _Values) -> Problem | None:
        if isinstance(ours[0], datetime | time):
            return _difference_of_times(ours, theirs)
        if not is_numpy_array(type(ours[0])) and are_equal(ours, theirs):
            return None
        for one, other in zip(ours, theirs, strict=True):
            if is_numpy_array(type(one)) and not one.dtype.hasobject:
                if (one.dtype, one.shape, one.tobytes()) != (other.dtype, other.shape, other.tobytes()):
                    return "comes back with another dtype, shape or content; an array needs no hooks", "$"
            elif are_equal(one, other) is None or one.__eq__(other) is NotImplemented:
                self.is_complete = False
            elif not _is_same_leaf(one, other):
                return UNEQUAL
        return None

    def _is_lost(self, name: str, ours: object, theirs: object) -> bool:
        """Whether an attribute differs visibly. ``==`` alone would say so of two locks, and nothing of two arrays."""
        if name.startswith(_BOOKKEEPING) or isinstance(getattr(type(ours), name, None), cached_property):
            return False
        one, other = getattr(ours, name, _MISSING), getattr(theirs, name, _MISSING)
        if (id(one), id(other)) in self._alike:
            return False
        if not _is_same_class(type(one), type(other)):
            return True
        with suppress(Exception):  # the application's ``==`` and `repr` may do anything
            if not are_equal(one, other) and _look_of(one) != _look_of(other):
                return True
        self._alike[id(one), id(other)] = one, other
        return False


def _is_same_class(one: type, other: type) -> bool:
    if one is other or (other is str and issubclass(one, PlainString)):
        return True
    return is_model(one) and without_arguments(one) is without_arguments(other)


def _are_same_scalars(ours: _Values, theirs: _Values) -> bool:
    return ours == theirs or all(map(_is_same_leaf, ours, theirs))


def _is_same_leaf(one: Any, other: Any) -> bool:
    # NaN is not equal to itself.
    return bool(one == other or (one != one and repr(one) == repr(other)))  # noqa: PLR0124


def _look_of(value: object) -> str:
    return re.sub(_ADDRESS, "", repr((value, getattr(value, "__dict__", None))))


def _difference_of_containers(ours: _Values, theirs: _Values) -> Problem | None:
    first = ours[0]
    if list(map(len, ours)) != list(map(len, theirs)):
        if isinstance(first, Mapping | set | frozenset) and sum(not are_equal(one, one) for one in first) > 1:
            return "has several NaN, which would come back as one; use a list", "$"
        return UNEQUAL
    if isinstance(first, ChainMap) and any(len(each.maps) > 1 for each in ours):
        return "has several maps, which would come back as one; convert it with dict()", "$"
    for name in "maxlen", "default_factory":
        if hasattr(first, name) and list(map(attrgetter(name), ours)) != list(map(attrgetter(name), theirs)):
            return f"does not come back with its {name}", "$"
    return None


def _difference_of_times(ours: _Values, theirs: _Values) -> Problem | None:
    if ours == theirs and list(map(_zone_of, ours)) == list(map(_zone_of, theirs)):
        return None
    if any(getattr(each, "nanosecond", 0) for each in ours):
        return 'has nanoseconds, which a datetime cannot hold; use .round("us")', "$"
    # The class of a zone may change, as from pytz to zoneinfo. Its name and its offset may not.
    if list(map(write_time, ours)) == list(map(write_time, theirs)):
        return None
    return "does not come back equal, or not with its time zone", "$"


def _difference_of_models(ours: Any, theirs: Any) -> Problem | None:
    if not are_equal(ours.__pydantic_private__, theirs.__pydantic_private__):
        return "has a private attribute that does not come back equal; make it a field", "$"
    if ours.model_fields_set != theirs.model_fields_set and not is_root_model(type(ours)):
        advice = "let your serializer or hook leave them out, or set all fields"
        return f"has unset fields that would come back as set; {advice}", "$"
    return None


def _new_shape(kind: type) -> _Shape:
    if is_model(kind):
        return _Shape(_parts_of_models, tuple(field_types(kind)))
    if has_fields(kind):
        fields = tuple(compared_fields(kind))
        others = tuple(name for name in {**field_types(kind), **_slots_of(kind)} if name not in fields)
        return _Shape(_parts_by_fields(fields), fields, others)
    if issubclass(kind, list | tuple | deque):
        return _Shape(_elements)
    if issubclass(kind, Mapping):
        return _Shape(_keys_and_values)
    return _Shape(_members_of_sets if issubclass(kind, set | frozenset) else None)


_shape_of: Callable[[type], _Shape] = lru_cache(1024)(_new_shape)


def has_only_fields(kind: type) -> bool:
    """Whether a class with fields stores and compares all of them, and has no other slots."""
    return not _shape_of(kind).others


def _slots_of(kind: type) -> dict[str, object]:
    # attrs writes the slots of its classes itself, and adds one for each `cached_property`.
    return {
        name: member
        for base in kind.__mro__
        for name, member in vars(base).items()
        if isinstance(member, MemberDescriptorType)
        and "__attrs_attrs__" not in vars(base)
        and not name.startswith(_BOOKKEEPING)
    }


def _steps_of(value: Any, shape: _Shape) -> Iterable[object]:
    """Return the step of a path for each part of a value. Keys and the members of a set have none of their own."""
    if shape.fields is not None:
        return chain(shape.fields, repeat(None))
    if isinstance(value, Mapping):
        return [*[None] * len(value), *(key if isinstance(key, str) else None for key in value)]
    return repeat(None) if isinstance(value, set | frozenset) else range(len(value))


def _elements(ours: Iterable[Any], theirs: Iterable[Any]) -> tuple[_Values, _Values]:
    return list(chain.from_iterable(ours)), list(chain.from_iterable(theirs))


def _parts_by_fields(fields: Sequence[str]) -> Callable[[_Values, _Values], tuple[_Values, _Values]]:
    if not fields:
        return lambda _, __: ([], [])
    get = attrgetter(*fields)
    if len(fields) == 1:
        return lambda ours, theirs: (list(map(get, ours)), list(map(get, theirs)))
    return lambda ours, theirs: _elements(map(get, ours), map(get, theirs))


def _parts_of_models(ours: _Values, theirs: _Values) -> tuple[_Values, _Values]:
    fields = _shape_of(type(ours[0])).fields or ()

    def parts(model: Any) -> _Values:
        # Not `getattr`, which warns of a deprecated field.
        return [*map(vars(model).get, fields), model.model_extra or None]

    return _elements(map(parts, ours), map(parts, theirs))


def _keys_and_values(ours: _Values, theirs: _Values) -> tuple[_Values, _Values]:
    return _elements(chain(ours, map(_values_of, ours)), chain(theirs, map(_values_of, theirs)))


def _members_of_sets(ours: _Values, theirs: _Values) -> tuple[_Values, _Values]:
    members: _Values = []
    twins: _Values = []
    for one, other in zip(ours, theirs, strict=True):
        if one == other:
            members += one
            twins += map({each: each for each in other}.get, one)
        else:
            # NaN and an object without ``==`` are equal to no other, but they look alike.
            members += sorted(one, key=_look_of)
            twins += sorted(other, key=_look_of)
    return members, twins
