"""Strict cattrs hooks for types with a choice: enums, literals and unions.

A union is stored as the form of its member, with nothing added, so reading has to recognize the member. Where the
round trip shows that it cannot, the value is written once more, and each member of a union then gets a tag.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from enum import Enum, Flag
from functools import cache, partial
from typing import Any, get_args

import cattrs
from cattrs.disambiguators import create_default_dis_func
from cattrs.fns import identity

from durable_queue._core.util import json_text
from durable_queue._core.util.json_text import SCALARS
from durable_queue._core.values.annotations import (
    alternatives,
    field_types,
    has_fields,
    is_instance,
    is_literal,
    is_typed_dict,
    is_union,
    type_names,
    union_of,
    without_none,
)
from durable_queue._core.values.hooks import (
    JSON_NAMES,
    Read,
    Refusal,
    Write,
    Writer,
    as_built,
    chosen_writer,
    is_built,
    mismatch,
    size_with,
)
from durable_queue._core.values.passage import reads_exactly, tags_unions
from durable_queue._core.values.pydantic import is_model, is_root_model, is_validated
from durable_queue._core.values.round_trip import Comparison, are_equal

type _Literals = dict[tuple[type, Any], Any]


class ByTrial(partial[Any]):
    """A read hook that has to try the members of its union, and fails if several fit."""


@cache
def _is_by_value(kind: type[Enum]) -> bool:
    return issubclass(kind, Flag) or all(type(member.value) in (str, int) for member in kind)


def write_enum(member: Any) -> Any:
    if not isinstance(member, Enum):
        return member
    return member.value if _is_by_value(type(member)) else member.name


def read_enum(value: Any, kind: type[Enum]) -> Enum:
    if type(value) not in (str, int):
        member: Enum = as_built(value, kind, "a string or an integer")
        return member
    return kind(value) if _is_by_value(kind) else kind[value]


def _key(value: Any) -> tuple[type, Any]:
    """Return the JSON type and value of a literal, because 1 == True == 1.0."""
    plain = write_enum(value)
    return type(plain), plain if type(plain) in SCALARS else None


def _literals(kinds: Sequence[Any]) -> _Literals:
    return {_key(value): value for kind in filter(is_literal, kinds) for value in get_args(kind)}


def literal_reader(kind: Any, _: Any) -> Read:
    allowed = _literals([kind])

    def read(value: Any, _: Any) -> Any:
        if type(value) in SCALARS and (type(value), value) in allowed:
            return allowed[type(value), value]
        if not is_built(value, kind):
            raise Refusal("is not one of the literal values")
        return value

    return read


def union_reader(kind: Any, converter: cattrs.Converter, own_hooks: Mapping[Any, Read]) -> Read:
    """Return the hook that reads a union, given the application's hooks for unions.

    Raises:
        TypeError: it has classes that neither a tag nor a required field tells apart.
    """
    read = _json_reader(kind, converter, own_hooks)
    if not is_union(without_none(kind)):
        return read

    def read_any(value: Any, _: Any) -> Any:
        return value if is_built(value, kind) else read(value, kind)

    return ByTrial(read_any) if isinstance(read, ByTrial) else read_any


def _json_reader(kind: Any, converter: cattrs.Converter, own_hooks: Mapping[Any, Read]) -> Read:
    members = get_args(kind)
    if any(member in SCALARS or is_literal(member) for member in members):
        return _scalars_first(members, converter)
    if kind in own_hooks:
        return own_hooks[kind]
    records = [member for member in members if _is_record(member)]
    if len(records) < len(members):
        others = [member for member in members if member not in records]
        return _by_trial([union_of(records), *others] if records else others, converter)
    return _by_tag(members, converter) or _by_fields(members, converter)


def _scalars_first(members: Sequence[Any], converter: cattrs.Converter) -> Read:
    scalars = SCALARS.intersection(members)
    allowed = _literals(members)
    others = [member for member in members if member not in scalars and not is_literal(member)]
    rest = union_of(others) if others else None
    hook = converter.get_structure_hook(rest) if others else None
    float_only = float in scalars and int not in scalars

    def read(value: Any, _: Any) -> Any:
        plain = type(value)
        if plain in scalars:
            return value
        if plain in SCALARS and (plain, value) in allowed:
            return allowed[plain, value]
        if plain is int and float_only:
            return value if reads_exactly() else float(value)
        if hook is None:
            if is_built(value, union_of(members)):
                return value
            names = [name for kind, name in JSON_NAMES.items() if kind in scalars]
            raise mismatch(" or ".join([*names, *(["a literal value"] if allowed else [])]), value)
        return hook(value, rest)

    return ByTrial(read) if isinstance(hook, ByTrial) else read


def _is_record(kind: Any) -> bool:
    return all(
        (has_fields(each) and not is_root_model(each)) or is_typed_dict(each) for each in alternatives(kind)
    )


def _tags(kind: Any) -> dict[str, _Literals]:
    """Return the values of the fields that are literals in every class or typed dict that a type admits."""
    classes = [field_types(each) for each in alternatives(kind)]
    hints = {name: alternatives(union_of(each.get(name, Any) for each in classes)) for name in classes[0]}
    return {name: _literals(kinds) for name, kinds in hints.items() if all(map(is_literal, kinds))}


def _by_tag(members: Sequence[Any], converter: cattrs.Converter) -> Read | None:
    """Return a hook that narrows the members down by a literal field, or None if no field does."""
    tags = {member: _tags(member) for member in members}
    choices = {
        name: {key: [member for member in members if key in tags[member][name]] for key in values}
        for name, values in _tags(union_of(members)).items()
    }
    left, name = min(
        ((max(map(len, groups.values())), name) for name, groups in choices.items()),
        default=(len(members), ""),
    )
    if left == len(members):
        return None
    kinds = {key: union_of(group) for key, group in choices[name].items()}
    hooks = {member: converter.get_structure_hook(member) for member in members}

    def read(value: Any, _: Any) -> Any:
        # The application's hook for a model may store it as text.
        if type(value) is not dict and not any(map(is_model, members)):
            raise mismatch("an object", value)
        if type(value) is dict and name in value and (key := _key(value[name])) in kinds:
            return hooks.get(kinds[key], converter.structure)(value, kinds[key])
        try:
            # The task may be older than the tag, or a hook may store the tag in another way.
            untagged = _by_fields(members, converter)
        except TypeError:
            raise Refusal(f"has no valid {name}, which tells the members of its union apart") from None
        return untagged(value, None)

    return read


def _by_fields(members: Sequence[Any], converter: cattrs.Converter) -> Read:
    if not all(map(has_fields, members)) or any(map(is_model, members)):
        return _by_trial(members, converter)

    def make_chooser() -> Any:
        return create_default_dis_func(converter, *members, use_literals=False)

    hooks = {member: converter.get_structure_hook(member) for member in members}
    try:
        make_chooser()
    except TypeError:
        if any(map(is_validated, members)):  # cattrs takes each `Field()` for a default
            return _by_trial(members, converter)
        names = " and ".join(type_names(*members))
        raise TypeError(f"{names} need a Literal field, or required fields, that tell them apart") from None
    # Made again at the first use: the hook of a recursive class does not know its renamed fields yet.
    chooser = cache(make_chooser)

    def read(value: Any, _: Any) -> Any:
        member = chooser()(value)
        return hooks[member](value, member)

    return read


def _by_trial(members: Sequence[Any], converter: cattrs.Converter) -> Read:
    """Return a hook that takes the member which reads a value; of several, the one that would have written it."""
    hooks = {member: converter.get_structure_hook(member) for member in members}

    def read(value: Any, _: Any) -> Any:
        found = {}
        for member, hook in hooks.items():
            with suppress(Exception):  # application hooks may raise anything
                found[member] = hook(value, member)
        if not found:
            raise Refusal(f"is not a valid {' or '.join(type_names(*members))}")
        if len(found) > 1:
            for made in found.values():
                # The other members can have a tag, and a plain list or dict cannot.
                if Comparison().difference(value, made) is None:
                    return made
            found = {member: made for member, made in found.items() if writes(member, made, value)} or found
        first, *others = found.values()
        # Equal is not enough: named tuples and enums of different classes can be equal.
        if all(are_equal(other, first) is not False and repr(other) == repr(first) for other in others):
            return first
        raise Refusal(f"could be {' or '.join(type_names(*found))} once it is stored; declare only one")

    def writes(member: Any, made: Any, value: Any) -> bool:
        return bool(are_equal(converter.get_unstructure_hook(member)(made), value))

    return ByTrial(read)


def union_writer(kind: Any, converter: cattrs.Converter) -> Write:
    """Return the hook that writes a union: by the class of a value, and by its member for what it contains."""
    if not is_union(only := without_none(kind)):
        hook = converter.get_unstructure_hook(only)

        def write(value: Any) -> Any:
            return None if value is None else hook(value)

        if not isinstance(hook, Writer):
            return identity if hook is identity else write
        return Writer.of(write, lambda value: 0 if value is None else hook.measure(value))
    members = sorted(alternatives(kind), key=repr)
    tags = {member: _tags(member) for member in members if is_typed_dict(member)}
    keys = {member: field_types(member).keys() for member in tags}
    known = {scalar: converter.get_unstructure_hook(scalar) for scalar in SCALARS}

    def may_be(value: Any, member: Any) -> bool:
        return is_instance(value, member) and all(
            _key(value[name]) in allowed for name, allowed in tags.get(member, {}).items() if name in value
        )

    def choose(value: Any) -> Write:
        if type(value) in known:
            return known[type(value)]
        if tags_unions():
            return identity
        own = converter.get_unstructure_hook(type(value))
        if type(value) in members or isinstance(value, Enum | bytes):
            return own
        likely = [member for member in members if may_be(value, member)]
        likely = [each for each in likely if each not in keys or value.keys() <= keys[each]] or likely
        hooks = list(map(converter.get_unstructure_hook, likely))
        if not hooks or not isinstance(own, Writer):
            hooks.insert(0, own)  # it may be the application's
        if len(hooks) == 1:
            return hooks[0]
        return Writer.of(
            partial(_write_first, hooks), lambda _: max(size_with(each, value) for each in hooks)
        )

    if SCALARS.issuperset(members):
        return lambda value: choose(value)(value)
    return chosen_writer(choose)


def _write_first(hooks: Sequence[Write], value: Any) -> Any:
    """Write a value with the first hook that makes JSON of it; a hook passes on what is not of its type."""
    for hook in hooks[:-1]:
        with suppress(Exception):  # application hooks may raise anything
            written = hook(value)
            json_text.check(written)
            return written
    return hooks[-1](value)
