"""Finds where a task does not come back from JSON as its annotations promise."""

import math
from collections import OrderedDict, deque
from collections.abc import Collection, Iterable, Mapping
from collections.abc import Set as AbstractSet
from datetime import UTC, datetime
from itertools import count, cycle
from typing import Any, get_args

from durable_queue._core.util import json_text
from durable_queue._core.util.json_text import SCALARS
from durable_queue._core.util.tables import plain_scalar, way_out
from durable_queue._core.values.annotations import (
    alternatives,
    cached,
    class_of,
    compared_fields,
    extends,
    field_types,
    has_fields,
    is_anything,
    is_instance,
    is_named_tuple,
    is_typed_dict,
    type_name,
    type_names,
)
from durable_queue._core.values.delivered import Delivered
from durable_queue._core.values.pydantic import field_value, is_model, without_arguments

type Problem = tuple[str, str]
"""A reason and a path."""

# Needed for each task whose list comes back as a tuple, and resolving annotations is slow.
cached_alternatives = cached(alternatives)
cached_field_types = cached(field_types)


def are_equal(one: Any, other: Any) -> bool | None:
    """Return whether two values are equal; None if ``==`` gives no single truth value, as for a numpy array."""
    try:
        answer = one == other
    except DeprecationWarning, TypeError, ValueError:
        # A list or a dataclass has asked for the truth of such an answer. For an empty array, numpy 1 only warns.
        return None
    if type(answer) is not bool:
        answer = plain_scalar(answer)
    return answer if type(answer) is bool else None


def wrong_class(value: object, declared: Any) -> str:
    """Return the reason for refusing a value that is not of its declared type."""
    members = alternatives(declared)
    namesake = next((one for one in members if type_name(one) == type_name(type(value))), None)
    reason = "must be of type {}, not {}".format(*type_names(namesake or declared, type(value)))
    return f"{reason}; {advice}" if (advice := way_out(type(value))) else reason


class Comparison:
    """Compares a task with what comes back; a collection may come back as another that its annotation admits.

    Args:
        delivered: the subclasses that may come back as their base class, and the keys that may be dropped.

    Attributes:
        is_complete: False once it has met a value whose class has no equality, or none with a single truth value.
    """

    def __init__(self, delivered: Delivered) -> None:
        self._delivered = delivered
        self.is_complete = True

    def difference(self, ours: Any, theirs: Any, declared: Any, path: str = "$") -> Problem | None:
        """Return the first value that the round trip changed, or None."""
        if are_equal(ours, theirs) or (_is_nan(theirs) and _is_nan(ours)) or self._is_cut(ours, theirs):
            return None
        if isinstance(ours, datetime) and isinstance(theirs, datetime):
            return None if _as_read(ours) == _as_read(theirs) else (_why_unequal(ours), path)
        kind, other = without_arguments(type(ours)), without_arguments(type(theirs))
        members = [
            each
            for each in cached_alternatives(declared)
            if is_instance(ours, each) and is_instance(theirs, each)
        ]
        may_change = members and isinstance(ours, Collection) and not has_fields(kind)
        if kind is not other and not may_change and not {kind, other} <= {int, float}:
            if not any(
                is_anything(each) or is_instance(ours, each) for each in cached_alternatives(declared)
            ):
                return wrong_class(ours, declared), path
            return "comes back as {} instead of {}".format(*type_names(other, kind)), path
        for member in members or [kind]:
            if (found := self._inner_difference(ours, theirs, member, path)) is None:
                break
        return found

    def _is_cut(self, ours: Any, theirs: Any) -> bool:
        """Whether a delivered subclass has come back as its base class."""
        return type(ours) in self._delivered.classes and extends(ours, without_arguments(type(theirs)))

    def _as_stored(self, ours: Mapping[Any, Any], theirs: Mapping[Any, Any]) -> dict[Any, Any]:
        """Return a dict without the delivered keys that were dropped, and with each cut key as it has come back."""
        keys = [key for key in ours if key in theirs or key not in self._delivered.keys]
        cut = {key: twin for key, twin in zip(keys, theirs, strict=False) if self._is_cut(key, twin)}
        return {cut.get(key, key): ours[key] for key in keys}

    def _inner_difference(self, ours: Any, theirs: Any, declared: Any, path: str) -> Problem | None:
        kind, unequal = type(ours), ("does not come back equal", path)
        if is_model(kind):
            if not are_equal(ours.__pydantic_private__, theirs.__pydantic_private__):
                return "has a private attribute that does not come back equal; make it a field", path
            hints = cached_field_types(type(theirs))
            ours, theirs = (
                {name: field_value(each, name) for name in hints} | (each.model_extra or {})
                for each in (ours, theirs)
            )
            if ours.keys() != theirs.keys():
                return unequal
            parts: Iterable[Any] = [(name, item, hints.get(name, Any)) for name, item in ours.items()]
        elif has_fields(kind):
            hints = cached_field_types(declared if class_of(declared) is kind else kind)
            theirs = {name: getattr(theirs, name) for name in compared_fields(kind)}
            parts = [(name, getattr(ours, name), hints.get(name, Any)) for name in theirs]
        elif isinstance(ours, Mapping) and isinstance(theirs, Mapping):
            ours = self._as_stored(ours, theirs) if self._delivered else ours
            if set(map(_as_read, ours)) != theirs.keys():
                if is_typed_dict(declared):
                    return (
                        f"has a key that {type_name(declared)} does not declare; declare it or remove it",
                        path,
                    )
                return "has a key that does not come back equal", path
            if isinstance(theirs, OrderedDict) and list(map(_as_read, ours)) != list(theirs):
                return "does not come back in its order", path
            parts = typed_parts(ours, declared)
        elif isinstance(ours, AbstractSet):
            if len(ours) > len(theirs) and sum(map(_is_nan, ours)) > 1:
                return "has several NaN, which would come back as one; use a list", path
            return None if set(map(_as_read, ours)) == set(theirs) else unequal
        elif type(theirs) in (list, deque) or isinstance(theirs, tuple):
            if len(ours) != len(theirs):
                return unequal
            parts = () if are_equal(list(ours), list(theirs)) else typed_parts(ours, declared)
        elif kind is type(theirs) and (
            are_equal(ours, theirs) is None or ours.__eq__(theirs) is NotImplemented
        ):
            self.is_complete = False
            return None
        else:
            return unequal
        for key, item, hint in parts:
            if found := self.difference(item, theirs[_as_read(key)], hint, path + json_text.step(key)):
                return found
        return None


def _is_nan(value: object) -> bool:
    number = plain_scalar(value)
    return isinstance(number, float) and math.isnan(number)


def _why_unequal(value: datetime) -> str:
    if getattr(value, "nanosecond", 0):
        return 'has nanoseconds, which a datetime cannot hold; use .round("us")'
    return "does not come back equal"


def _as_read(value: Any) -> Any:
    """Return what a key or the member of a set is equal to once it has been read."""
    if _is_nan(value):
        # Each NaN that is read is this object, and a container takes an object as equal to itself.
        return math.nan
    if isinstance(value, tuple):
        return tuple(map(_as_read, value))
    # In the hour that a zone repeats, no datetime of that zone equals one of another zone (PEP 495).
    return value.astimezone(UTC) if isinstance(value, datetime) and value.tzinfo else value


def wrong_type(value: Any, declared: Any, path: str, target: str) -> Problem | None:
    """Return a value that is not of its declared type, at the path `target` or above it."""
    kind, members = type(value), cached_alternatives(declared)
    if kind in SCALARS or any(map(is_anything, members)):
        return None
    fitting = [member for member in members if is_instance(value, without_arguments(member))]
    if not fitting:
        return wrong_class(value, declared), path
    if path == target and extends(value, fitting[0]):
        return f"must be of type {type_name(declared)}, not its subclass {kind.__qualname__}", path
    for key, item, hint in typed_parts(value, fitting[0]) if path != target else ():
        inner = path + json_text.step(key)
        is_on_path = f"{target}.".startswith((f"{inner}.", f"{inner}["))
        if is_on_path and (problem := wrong_type(item, hint, inner, target)):
            return problem
    return None


def typed_parts(value: Any, declared: Any) -> Iterable[tuple[Any, Any, Any]]:
    """Return the key, value and declared type of each field or element of a value."""
    if has_fields(declared):
        # A field that the constructor does not take may have no value yet.
        fields = cached_field_types(declared).items()
        return [(name, field_value(value, name), hint) for name, hint in fields if _has_value(value, name)]
    if is_typed_dict(declared):
        return [(name, item, cached_field_types(declared).get(name, Any)) for name, item in dict.items(value)]
    if is_named_tuple(declared):
        hints = list(cached_field_types(declared).values())
    else:
        hints = [hint for hint in get_args(declared) if hint is not Ellipsis]
    if isinstance(value, Mapping):
        # A subclass may show less than it holds, as the multi-dicts of web frameworks do.
        items = dict.items(value) if isinstance(value, dict) else value.items()
        return ((key, item, hints[1] if len(hints) == 2 else Any) for key, item in items)
    return zip(count(), value, cycle(hints or [Any])) if isinstance(value, Collection) else ()


def _has_value(instance: object, name: str) -> bool:
    # Not `hasattr` for a model, which warns of a deprecated field.
    return hasattr(type(instance), "__pydantic_fields_set__") or hasattr(instance, name)
