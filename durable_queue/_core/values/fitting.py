"""Says whether a value, or the result of a function, is of a declared type."""

from collections.abc import Collection, Iterable, Mapping, MutableSequence, Sequence
from itertools import count, cycle
from types import NoneType
from typing import Any, get_args

from durable_queue._core.util import json_text
from durable_queue._core.util.json_text import SCALARS
from durable_queue._core.util.tables import is_numpy_scalar, plain_scalar, way_out
from durable_queue._core.values.annotations import (
    MAPPINGS,
    alternatives,
    cached,
    class_of,
    compared_fields,
    element_types,
    field_types,
    fixed_types,
    has_fields,
    is_anything,
    is_array,
    is_instance,
    is_literal,
    is_mapping,
    is_named_tuple,
    is_record,
    is_subclass,
    is_typed_dict,
    is_union,
    key_type,
    origin_of,
    required_fields,
    type_name,
    type_names,
    value_type,
    without_none,
)
from durable_queue._core.values.pydantic import field_value, is_model, without_arguments

type Problem = tuple[str, str]
"""A reason and a path."""

_LISTS = (list, MutableSequence, Sequence, Collection, Iterable)
_MOST_LEVELS = 4
"""How deep two annotations are compared. A type may name itself."""

# Needed for each member of a value, and resolving annotations is slow.
cached_alternatives = cached(alternatives)
cached_field_types = cached(field_types)
_required_fields = cached(required_fields)


def fits(value: Any, declared: Any) -> bool:
    """Whether a value is of a declared type, with all its members."""
    return type(value) is declared or any(_fits(value, kind) for kind in cached_alternatives(declared))


def _fits(value: Any, kind: Any) -> bool:
    if is_anything(kind) or (type(kind) is sentinel and value is kind):
        return True
    if is_literal(kind):
        plain = plain_scalar(value)
        return any(type(plain) is type(each) and plain == each for each in get_args(kind))
    if kind in (int, float, bool):
        plain = plain_scalar(value)
        if type(plain) is bool and plain is not value:
            # The bool of numpy is no int.
            return kind is bool
        return isinstance(plain, (int, float) if kind is float else kind)
    if not is_instance(value, without_arguments(kind)):
        return False
    if is_typed_dict(kind):
        if not all(name in value for name in _required_fields(kind)):
            return False
    elif not get_args(kind):
        return True
    elif is_mapping(kind):
        if not all(fits(key, key_type(kind)) for key in value):
            return False
    elif is_array(kind) and isinstance(value, Mapping):
        return all(fits(key, get_args(kind)[0]) for key in value)
    elif fixed_types(kind) and len(fixed_types(kind)) != len(value):
        return False
    return all(fits(item, hint) for _, item, hint in _typed_parts(value, kind))


def _typed_parts(value: Any, declared: Any) -> Iterable[tuple[Any, Any, Any]]:
    """Return the key, value and declared type of each field or element of a value."""
    if has_fields(declared):
        # A field that the constructor does not take may have no value yet.
        hints = cached_field_types(declared)
        names = hints if is_model(declared) else compared_fields(origin_of(declared))
        return [(name, field_value(value, name), hints[name]) for name in names if name in hints]
    if is_typed_dict(declared):
        return [(name, item, cached_field_types(declared).get(name, Any)) for name, item in value.items()]
    if is_mapping(declared):
        return zip(value.keys(), value.values(), cycle([value_type(declared)]))
    if (is_array(declared) or is_named_tuple(declared)) and isinstance(value, Collection):
        return zip(count(), value, cycle(element_types(declared, 1)))
    return ()


def wrong_class(value: object, declared: Any) -> str:
    """Return the reason for refusing a value that is not of its declared type."""
    members = alternatives(declared)
    namesake = next((one for one in members if type_name(one) == type_name(type(value))), None)
    reason = "must be of type {}, not {}".format(*type_names(namesake or declared, type(value)))
    return f"{reason}; {advice}" if (advice := way_out(type(value))) else reason


def wrong_type(value: Any, declared: Any, target: str | None = None, path: str = "$") -> Problem | None:
    """Return the first part of a value that is not of its declared type; with a `target`, on the way to that path."""
    members = cached_alternatives(declared)
    holders = [member for member in members if is_instance(value, without_arguments(member))]
    if not holders:
        return None if fits(value, declared) else (wrong_class(value, declared), path)
    if len(holders) > 1 or path == target:
        return None
    for key, item, hint in _typed_parts(value, holders[0]):
        inner = path + json_text.step(key)
        is_on_way = target is None or f"{target}.".startswith((f"{inner}.", f"{inner}["))
        if is_on_way and (problem := wrong_type(item, hint, target, inner)):
            return problem
    return None


@cached
def may_fit(made: Any, read: Any, depth: int = 0) -> bool:
    """Whether a function that returns `made` can return a value of the type `read`. In doubt, it can."""
    # That both admit None does not relate two types.
    kinds = [kind for kind in alternatives(made) if kind is not NoneType] or [NoneType]
    return depth > _MOST_LEVELS or any(
        _may_fit(kind, reader, depth) for kind in kinds for reader in alternatives(read)
    )


def _may_fit(made: Any, read: Any, depth: int) -> bool:
    one, other = (without_arguments(class_of(each)) for each in (made, read))
    if not (_is_ordinary(one) and _is_ordinary(other)) or any(map(is_numpy_scalar, (one, other))):
        return True
    if other is float and is_subclass(one, int):
        return True
    if not (is_subclass(one, other) or is_subclass(other, one)):
        return False
    if is_mapping(made) and is_mapping(read) and not may_fit(key_type(made), key_type(read), depth + 1):
        return False
    # Each key of a dict may have a type of its own, and a subclass may narrow its fields.
    pairs = () if is_record(made) or is_record(read) else member_pairs(made, read)
    return all(may_fit(*pair, depth + 1) for pair in pairs)


def _is_ordinary(kind: Any) -> bool:
    """Whether a type is a class whose values are its instances, which those of pydantic's constraints are not."""
    is_constraint = hasattr(kind, "__get_pydantic_core_schema__") and not is_model(kind)
    is_vague = kind is Any or is_constraint or getattr(kind, "_is_protocol", False)
    return isinstance(kind, type) and not is_vague


def member_pairs(kind: Any, reader: Any) -> list[tuple[Any, Any]]:
    """Return, for the elements, values or fields of a stored type, their types and the types that read them."""
    takes_values = is_mapping(reader) or is_anything(reader)
    if is_record(kind) and is_record(reader):
        fields = field_types(reader)
        return [(hint, fields[name]) for name, hint in field_types(kind).items() if name in fields]
    if is_typed_dict(kind) and takes_values:
        return [(hint, value_type(reader)) for hint in field_types(kind).values()]
    if is_mapping(kind) and is_record(reader):
        return [(value_type(kind), hint) for hint in field_types(reader).values()]
    if is_mapping(kind) and takes_values:
        return [(value_type(kind), value_type(reader))]
    if _is_stored_as_array(kind) and (_is_stored_as_array(reader) or is_anything(reader)):
        length = len(fixed_types(kind) or fixed_types(reader)) or 1
        return list(zip(element_types(kind, length), element_types(reader, length), strict=False))
    return []


def _is_stored_as_array(kind: Any) -> bool:
    return is_array(kind) or is_named_tuple(kind)


@cached
def reads_alike(made: Any, read: Any) -> bool:
    """Whether the annotation `read` gives back what `made` has written, or refuses it, but converts nothing.

    Aliases are not opened, because the application may have hooks for them.
    """
    made, read = without_none(made), without_none(read)
    if made == read:
        return True
    if (written := _plain_types(made)) and (taken := _plain_types(read)):
        # The hooks of numbers refuse a bool, although it is one.
        return bool not in written or taken.isdisjoint({int, float})
    is_list = origin_of(made) in _LISTS and origin_of(read) in _LISTS
    is_dict = _is_dict(made) and _is_dict(read) and key_type(made) == key_type(read)
    return (is_list or is_dict) and all(reads_alike(*pair) for pair in member_pairs(made, read))


def _is_dict(kind: Any) -> bool:
    return MAPPINGS.get(origin_of(kind)) is dict


def _plain_types(kind: Any) -> set[Any] | None:
    """Return the scalars and the `Any` in a type whose hooks leave all JSON as it is; None for any other type."""
    if _is_dict(kind) and (key_type(kind) is str or is_anything(key_type(kind))):
        return _plain_types(value_type(kind))
    if origin_of(kind) in _LISTS or is_union(kind):
        members = list(map(_plain_types, get_args(kind) or [Any]))
        return None if None in members else {each for member in members for each in member or ()}
    return {kind} if is_anything(kind) or (type(kind) is type and kind in SCALARS) else None
