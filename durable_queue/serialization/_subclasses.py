"""Lets an output of a subclass reach a parameter of its base class whole.

JSON does not say which class a value had. The function that has made the output does, by its return annotation. So the
reader's annotation is narrowed: each base class in it is replaced by the subclass that the function returns there.
"""

from __future__ import annotations

from typing import Any, get_args

from durable_queue.serialization._annotations import (
    alternatives,
    class_of,
    field_types,
    fixed_types,
    is_anything,
    is_subclass,
    is_typed_dict,
    key_type,
    origin_of,
    union_of,
)
from durable_queue.serialization._collection_hooks import is_array, is_mapping
from durable_queue.serialization._misreading import DEPTH, is_record, member_pairs
from durable_queue.serialization._pydantic import without_arguments


def narrowed(made: Any, read: Any, depth: int = DEPTH) -> Any:
    """Return the annotation `read` with the subclasses that `made` has in it; `read` itself if there are none."""
    if made == read or not depth:
        return read
    kinds, readers = alternatives(made), alternatives(read)
    members = []
    for reader in readers:
        fitting = [kind for kind in kinds if _fits(kind, reader)]
        if all(kind in readers for kind in fitting):
            members.append(reader)
        else:
            members += [_narrowed_member(kind, reader, depth - 1) for kind in fitting]
    return read if members == readers else union_of(members)


def _fits(kind: Any, reader: Any) -> bool:
    """Whether the values of a type are instances of the reader's class, and the reader asks for more than JSON."""
    if is_anything(reader) or reader in (dict, list):
        return False
    if is_typed_dict(reader):
        return is_typed_dict(kind) and field_types(kind).keys() >= field_types(reader).keys()
    return is_subclass(kind, without_arguments(reader))


def _narrowed_member(kind: Any, reader: Any, depth: int) -> Any:
    pairs = member_pairs(kind, reader)
    inner = tuple(narrowed(made, read, depth) for made, read in pairs)
    has_subclass = any(new is not old for new, (_, old) in zip(inner, pairs, strict=True))
    if is_typed_dict(reader):
        return kind if has_subclass or len(field_types(kind)) > len(pairs) else reader
    if is_record(reader) and without_arguments(class_of(kind)) is without_arguments(class_of(reader)):
        # One generic class, with other arguments.
        return kind if has_subclass or reader is without_arguments(class_of(reader)) else reader
    if is_typed_dict(kind):
        return reader
    if is_mapping(kind):
        if not (is_mapping(reader) and len(get_args(reader)) == 2):
            return reader
        keys = narrowed(key_type(kind), key_type(reader), depth)
        return origin_of(reader)[keys, *inner] if has_subclass or keys is not key_type(reader) else reader
    if not is_array(kind):
        return kind
    if not has_subclass:
        return reader
    if fixed_types(kind) or fixed_types(reader):
        return tuple[inner]  # type: ignore[valid-type]  # built at run time
    return origin_of(reader)[*inner, *get_args(reader)[1:]]
