"""Lets an output of a subclass reach a parameter of its base class whole.

JSON does not say which class a value had. The function that has made the output does, by its return annotation. So the
reader's annotation is narrowed: each base class in it is replaced by the subclass that the function returns there.
"""

from collections.abc import Mapping
from typing import Any, TypedDict, cast, get_args

from durable_queue._core.util.json_text import SCALARS
from durable_queue._core.values.annotations import (
    alternatives,
    class_of,
    field_types,
    fixed_types,
    has_fields,
    is_anything,
    is_instance,
    is_named_tuple,
    is_subclass,
    is_typed_dict,
    key_type,
    origin_of,
    type_name,
    union_of,
    with_arguments_of,
)
from durable_queue._core.values.collection_hooks import is_array, is_mapping
from durable_queue._core.values.delivered import Delivered
from durable_queue._core.values.pairs import is_record, member_pairs
from durable_queue._core.values.pydantic import without_arguments
from durable_queue._core.values.round_trip import cached_alternatives, cached_field_types, typed_parts

type _Pairs = tuple[tuple[Any, Any], ...]


def narrowed(made: Any, read: Any, outer: _Pairs = ()) -> Any:
    """Return the annotation `read` with the subclasses that `made` has in it; `read` itself if there are none.

    `outer` has the pairs of annotations around this one, because a type may name itself.
    """
    if made == read or (made, read) in outer:
        return read
    kinds, readers = alternatives(made), alternatives(read)
    members = []
    for reader in readers:
        fitting = [kind for kind in kinds if _fits(kind, reader)]
        if all(kind in readers for kind in fitting):
            members.append(reader)
        else:
            members += [_narrowed_member(kind, reader, (*outer, (made, read))) for kind in fitting]
    return read if members == readers else union_of(members)


def _fits(kind: Any, reader: Any) -> bool:
    """Whether the reader takes the values of a type, and might lose something of them."""
    if is_anything(reader) or reader in (dict, list):
        return False
    if is_typed_dict(reader):
        return is_mapping(kind) or (
            is_typed_dict(kind) and field_types(kind).keys() >= field_types(reader).keys()
        )
    if is_mapping(reader):
        return len(get_args(reader)) == 2 and (is_mapping(kind) or is_typed_dict(kind))
    if is_array(reader):
        return is_array(kind) or is_named_tuple(kind)
    return is_subclass(kind, without_arguments(reader))


def _narrowed_member(kind: Any, reader: Any, outer: _Pairs) -> Any:
    pairs = member_pairs(kind, reader)
    inner = tuple(narrowed(made, read, outer) for made, read in pairs)
    has_subclass = any(new is not old for new, (_, old) in zip(inner, pairs, strict=True))
    if is_typed_dict(kind):
        return (
            _typed_dict(kind, reader, inner)
            if has_subclass or len(field_types(kind)) > len(pairs)
            else reader
        )
    if is_typed_dict(reader):
        return _typed_dict(reader, reader, inner) if has_subclass else reader
    if is_mapping(reader):
        keys = narrowed(key_type(kind), key_type(reader), outer)
        return origin_of(reader)[keys, *inner] if has_subclass or keys is not key_type(reader) else reader
    if is_array(reader):
        return _array(kind, reader, inner) if has_subclass else reader
    generic = without_arguments(class_of(reader))
    is_only_other_arguments = without_arguments(class_of(kind)) is generic and reader is not generic
    return reader if is_only_other_arguments and not has_subclass else kind


def _typed_dict(kind: Any, reader: Any, inner: tuple[Any, ...]) -> Any:
    """Return a typed dict with all keys of `kind`. Those that the reader knows have their narrowed types."""
    fields = field_types(kind)
    shared = [name for name in fields if not is_typed_dict(reader) or name in field_types(reader)]
    make: Any = TypedDict
    return make(type_name(kind), fields | dict(zip(shared, inner, strict=True)), total=False)


def _array(kind: Any, reader: Any, inner: tuple[Any, ...]) -> Any:
    """Return the reader's kind of array with the narrowed types of its elements."""
    if fixed_types(reader) or (fixed_types(kind) and is_subclass(tuple, reader)):
        return tuple[inner]  # type: ignore[valid-type]  # built at run time
    return origin_of(reader)[union_of(inner), *get_args(reader)[1:]]


def note_undeclared(delivered: Delivered, root: object, declared: Any) -> None:
    """Add the subclasses that stand for a base class in a value, and the undeclared keys of its typed dicts."""
    left, seen = [(root, declared)], set()
    while left:
        value, hint = left.pop()
        if type(value) in SCALARS or id(value) in seen:
            continue
        seen.add(id(value))
        members = [each for each in cached_alternatives(hint) if is_instance(value, without_arguments(each))]
        is_declared = any(
            without_arguments(class_of(each)) is without_arguments(type(value)) for each in members
        )
        if members and not is_declared and (has_fields(type(value)) or isinstance(value, str | int | float)):
            delivered.classes.add(type(value))
            members.append(with_arguments_of(members[0], type(value)))
        for member in filter(_has_typed_parts, members):
            if is_typed_dict(member):
                declared_keys = cached_field_types(member)
                delivered.keys.update(key for key in cast(Any, value) if key not in declared_keys)
            elif isinstance(value, Mapping):
                left += [(key, key_type(member)) for key in value]
            left += [
                (item, inner) for _, item, inner in typed_parts(value, member) if type(item) not in SCALARS
            ]


def _has_typed_parts(kind: Any) -> bool:
    return is_array(kind) or is_mapping(kind) or is_record(kind) or is_named_tuple(kind)
