"""Reads the subclasses that releases up to 0.9.0 have named in the facts of a value.

They have read an output by the annotation of its reader, *narrowed* by that of its function: each base class in it is
replaced by the subclass that the function returns there.
"""

from collections.abc import Iterator
from typing import Any, TypedDict, get_args

from durable_queue._core.values.annotations import (
    alternatives,
    cached,
    class_of,
    field_types,
    fixed_types,
    is_anything,
    is_array,
    is_mapping,
    is_named_tuple,
    is_subclass,
    is_typed_dict,
    key_type,
    origin_of,
    type_name,
    union_of,
)
from durable_queue._core.values.fitting import member_pairs
from durable_queue._core.values.hooks import Refusal
from durable_queue._core.values.pydantic import without_arguments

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


cached_narrowed = cached(narrowed)


def stored_subclass(names: list[str], base: type) -> type | None:
    """Return the subclass of a base that the fact ``class`` names; None if the value was not of one.

    Nothing is imported: the class is looked for among the subclasses that the program has defined.
    """
    own, *bases = (name.rpartition(":")[2] for name in names)
    if names[0] == name_in_facts(base) or (bases and base.__qualname__ not in bases):
        return None
    # A later definition wins, because a class with slots or from a notebook leaves its earlier ones behind.
    namesakes = {name_in_facts(each): each for each in _subclasses_of(base) if each.__qualname__ == own}
    if names[0] in namesakes:
        return namesakes[names[0]]
    if len(namesakes) == 1:
        # The class has moved to another module.
        return next(iter(namesakes.values()))
    if bases and (namesakes or own != base.__qualname__):
        raise Refusal(f"was stored as {names[0]!r}, which is not defined here; import its module")
    return None


def name_in_facts(kind: type) -> str:
    """Return how the fact ``class`` names a class."""
    return f"{kind.__module__}:{kind.__qualname__}"


def _subclasses_of(base: type) -> Iterator[type]:
    subclass: type
    for subclass in type.__subclasses__(base):
        yield subclass
        yield from _subclasses_of(subclass)
