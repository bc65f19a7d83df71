"""What annotations mean: the types of fields with strings evaluated, type variables filled in and aliases opened."""

import collections.abc
import dataclasses
import re
import sys
from collections import ChainMap, Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from datetime import date, datetime
from functools import lru_cache
from operator import is_
from types import NoneType
from typing import (
    Annotated,
    Any,
    Final,
    ForwardRef,
    Literal,
    LiteralString,
    NewType,
    NotRequired,
    Required,
    Self,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

import attrs

from durable_queue._core.util.checks import is_hashable
from durable_queue._core.values.pydantic import all_marks, field_infos, is_model, is_of

_READ_ONLY = frozenset({"typing.ReadOnly", "typing_extensions.ReadOnly"})

ARRAYS: dict[Any, type[Any]] = {
    list: list,
    collections.abc.MutableSequence: list,
    collections.abc.Sequence: list,
    collections.abc.Collection: list,
    Iterable: list,
    tuple: tuple,
    set: set,
    collections.abc.MutableSet: set,
    frozenset: frozenset,
    collections.abc.Set: frozenset,
    deque: deque,
}
"""The types that are stored as a JSON list, each with the class that such a list stands for."""

MAPPINGS: dict[Any, type[Any]] = {
    Mapping: dict,
    collections.abc.MutableMapping: dict,
    **{kind: kind for kind in (dict, frozendict, OrderedDict, Counter, defaultdict, ChainMap)},
}
"""The same for a JSON object."""


def origin_of(kind: Any) -> Any:
    """Return a type without its arguments."""
    return get_origin(kind) or kind


def type_name(kind: Any) -> str:
    """Return the name of a type for error messages."""
    if get_origin(kind) is None and isinstance(kind, type):
        return "None" if kind is NoneType else kind.__qualname__
    # A script has no name for itself, and the reader may paste this annotation into it.
    return re.sub(r"\b(typing|__main__|__mp_main__)\.", "", str(kind))


def type_names(*kinds: Any) -> list[str]:
    """Return the names of some types for one error message; classes that share a name get their modules."""
    names = list(map(type_name, kinds))
    full = [
        f"{kind.__module__}.{name}" if names.count(name) > 1 and isinstance(kind, type) else name
        for kind, name in zip(kinds, names, strict=True)
    ]
    # As when the cell of a notebook has been run again.
    return [
        f"another definition of {name}" if name in full[:index] else name for index, name in enumerate(full)
    ]


def is_anything(kind: Any) -> bool:
    """Whether a type stands for every JSON value."""
    return kind is Any or kind is object


def is_literal(kind: Any) -> bool:
    return get_origin(kind) is Literal


def is_union(kind: Any) -> bool:
    return get_origin(kind) is Union


def has_fields(kind: Any) -> bool:
    """Whether a type is an attrs class, a dataclass or a pydantic model."""
    origin = origin_of(kind)
    return isinstance(origin, type) and (
        attrs.has(origin) or dataclasses.is_dataclass(origin) or is_model(origin)
    )


def is_named_tuple(kind: Any) -> bool:
    origin = origin_of(kind)
    return isinstance(origin, type) and issubclass(origin, tuple) and hasattr(origin, "_fields")


def is_typed_dict(kind: Any) -> bool:
    # Those of typing_extensions too, which `typing.is_typeddict` may not know.
    return hasattr(origin_of(kind), "__required_keys__")


def is_array(kind: Any) -> bool:
    """Whether a type is a list, a tuple, a set or one of their abstract types; a named tuple is not."""
    return origin_of(kind) in ARRAYS


def is_mapping(kind: Any) -> bool:
    """Whether a type is a dict, one of its standard kinds, or an abstract mapping; a typed dict is not."""
    return origin_of(kind) in MAPPINGS


def is_record(kind: Any) -> bool:
    """Whether a type is stored as an object with declared keys."""
    return has_fields(kind) or is_typed_dict(kind)


def is_alias(kind: Any) -> bool:
    """Whether a type only stands for another, which `aliased` returns."""
    if isinstance(kind, ForwardRef):
        return kind.__forward_module__ is not None
    # By name, because typing and typing_extensions each have such a class.
    is_named = type(origin_of(kind)).__name__ == "TypeAliasType"
    return (
        is_named
        or get_origin(kind) in (Annotated, Final)
        or kind is LiteralString
        or isinstance(kind, (NewType, TypeVar))
        or is_of(kind, "FutureDatetime", "FutureDate")
    )


def aliased(kind: Any) -> Any:
    """Return what an alias stands for; for a type variable that is still open, all that it admits."""
    if get_origin(kind) in (Annotated, Final):
        return get_args(kind)[0]
    if isinstance(kind, NewType):
        return _resolved(kind.__supertype__, kind.__module__, {})
    if kind is LiteralString:
        return str
    if is_of(kind, "FutureDatetime", "FutureDate"):
        # Their constraint is left to models, because a stored time is past when its task runs.
        return datetime if is_of(kind, "FutureDatetime") else date
    if isinstance(kind, ForwardRef):
        return _resolved(kind.__forward_arg__, str(kind.__forward_module__), {})
    if isinstance(kind, TypeVar):
        return _resolved(union_of(kind.__constraints__ or [kind.__bound__ or Any]), kind.__module__, {})
    return _resolved(kind.__value__, origin_of(kind).__module__, _variables(kind))


def union_of(members: Iterable[Any]) -> Any:
    """Return the union of some types, or the only one."""
    return Union[tuple(members)]  # noqa: UP007  # not every annotation supports `|`


def without_none(kind: Any) -> Any:
    """Return `X` for ``X | None``, and any other type as it is."""
    others = [each for each in get_args(kind) if each is not NoneType] if is_union(kind) else ()
    return others[0] if len(others) == 1 else kind


def cached[T](function: Callable[..., T]) -> Callable[..., T]:
    """Return a function of annotations that remembers its answers; not every annotation is hashable."""
    remembering = lru_cache(1024)(function)

    def call(*annotations: Any) -> T:
        try:
            hash(annotations)
        except TypeError:
            return function(*annotations)
        return remembering(*annotations)

    return call


def alternatives(kind: Any) -> list[Any]:
    """Return the types that an annotation admits, without unions, aliases and qualifiers around them."""
    if is_union(kind):
        return [each for member in get_args(kind) for each in alternatives(member)]
    return alternatives(aliased(kind)) if is_alias(kind) else [kind]


def class_of(kind: Any) -> Any:
    """Return the class that the values of one of the `alternatives` have."""
    return dict if is_typed_dict(kind) else origin_of(kind)


def is_instance(value: object, kind: Any) -> bool:
    """Whether a value has the class of one of the `alternatives`, whatever it contains."""
    try:
        return isinstance(value, class_of(kind))
    except TypeError:  # not every annotation supports `isinstance`
        return False


def is_subclass(kind: Any, bases: Any) -> bool:
    """Whether one of the `alternatives` has the class of another, or a subclass; `bases` may be a tuple of classes."""
    try:
        return issubclass(class_of(kind), class_of(bases))
    except TypeError:  # not every annotation is a class
        return False


def attributes(kind: Any) -> list[attrs.Attribute[Any]]:
    """Return the fields of an attrs class or dataclass, with their types resolved.

    Raises:
        NameError: a string annotation names something that its module does not have.
    """
    origin = origin_of(kind)
    is_dataclass = dataclasses.is_dataclass(origin)
    fields = list(map(_attribute, dataclasses.fields(origin))) if is_dataclass else attrs.fields(origin)
    # As in cattrs. Metadata may rename a field, so heeding more of it would change what is stored.
    extras = not (is_dataclass and any(isinstance(field.type, str) for field in fields))
    bases = _bases(kind)
    found = []
    for field in fields:
        owner = _owner(origin, field.name)
        variables = {**_variables(bases.get(owner, owner)), Self: kind}
        names = {**vars(owner), owner.__name__: owner}
        hint = written = field.type
        if isinstance(written, str) and not field.init:
            # Such a field is not stored, and a reference that cannot be resolved raises nothing.
            written = ForwardRef(written, is_class=True)
        if written is not None:
            hint = _resolved(written, owner.__module__, variables, names)
            if not extras and not all_marks(hint):
                hint = _resolved(written, owner.__module__, variables, names, extras=False)
        found.append(field.evolve(type=hint))
    return found


def compared_fields(kind: type) -> list[str]:
    """Return the fields that an attrs class or a dataclass is made from, and that its ``==`` compares."""
    if attrs.has(kind):
        return [field.name for field in attrs.fields(kind) if field.eq and field.init]
    return [field.name for field in dataclasses.fields(kind) if field.compare and field.init]


def required_fields(kind: Any) -> list[str]:
    """Return the fields of a class or a typed dict that every stored value has."""
    with suppress(Exception):  # as in `field_types`
        if is_model(kind):
            return [name for name, info in field_infos(kind).items() if info.is_required()]
        if has_fields(kind):
            return [field.name for field in attributes(kind) if field.init and field.default is attrs.NOTHING]
        return [name for name, (_, is_required) in member_types(kind).items() if is_required]
    return []


def validated_types(kind: Any) -> dict[str, Any]:
    """Return the type of each field of a pydantic model or dataclass, without the metadata that the class applies."""
    if is_model(kind):
        hints = {name: info.annotation for name, info in field_infos(kind).items()}
    else:
        hints = {field.name: field.type for field in attributes(kind)}
    module = origin_of(kind).__module__
    return {name: _resolved(hint, module, {Self: kind}, extras=False) for name, hint in hints.items()}


def field_types(kind: Any) -> dict[str, Any]:
    """Return the type of each field of a class or typed dict, or nothing if they cannot be resolved."""
    with suppress(Exception):  # a class with hooks of its own needs no valid annotations
        if is_model(kind):
            return validated_types(kind)
        if has_fields(kind):
            return {field.name: field.type or Any for field in attributes(kind)}
        return {name: hint for name, (hint, _) in member_types(kind).items()}
    return {}


def key_type(kind: Any) -> Any:
    """Return the declared type of the keys of a mapping."""
    return str if is_typed_dict(kind) else (*get_args(kind), Any)[0]


def value_type(kind: Any, key: object = None) -> Any:
    """Return the declared type of the values of a mapping; for a typed dict, of the value with this key."""
    if is_typed_dict(kind):
        return field_types(kind).get(str(key), Any)
    return int if get_origin(kind) is Counter else (*get_args(kind), Any, Any)[1]


def fixed_types(kind: Any) -> tuple[Any, ...]:
    """Return the type of each element of a tuple that has a fixed length; nothing for any other type."""
    if is_named_tuple(kind):
        return tuple(field_types(kind).values())
    return get_args(kind) if origin_of(kind) is tuple and Ellipsis not in get_args(kind) else ()


def element_types(kind: Any, length: int) -> tuple[Any, ...]:
    """Return the declared type of each element of a list, a tuple or a set; a tuple may declare another length."""
    return fixed_types(kind) or (get_args(kind) or (Any,))[:1] * length


def member_types(kind: Any) -> dict[str, tuple[Any, bool]]:
    """Return the type of each member of a named tuple or typed dict, and whether its key is required."""
    origin = origin_of(kind)
    members = {}
    # Without local names, typing reuses what a reference with the same text meant in another module.
    names = {name: each for name, each in vars(origin).items() if isinstance(each, type)}
    names |= {origin.__name__: origin} | {
        each.__name__: each for base in _bases(kind) for each in _variables(base)
    }
    # A typed dict copies the annotations of its bases, so a member belongs to the last base that has it.
    owners = {
        name: base for each, base in _bases(kind).items() for name in getattr(each, "__annotations__", ())
    }
    for name, annotation in get_type_hints(origin, localns=names, include_extras=True).items():
        hint = _filled(annotation, {**_variables(owners.get(name, kind)), Self: kind}, origin.__module__)
        # `__required_keys__` ignores Required and NotRequired in string annotations.
        is_required = name in getattr(origin, "__required_keys__", ())
        while (form := get_origin(hint)) in (Annotated, Required, NotRequired) or repr(form) in _READ_ONLY:
            is_required = form is Required or (is_required and form is not NotRequired)
            hint = get_args(hint)[0]
        members[name] = hint, is_required
    return members


@attrs.define(eq=False, repr=False)
class _Blank:
    """Has a field to copy, because attrs has no public way to make one."""

    field: Any


def _attribute(field: dataclasses.Field[Any]) -> Any:
    default = attrs.NOTHING if field.default is dataclasses.MISSING else field.default
    if field.default_factory is not dataclasses.MISSING:
        default = attrs.Factory(field.default_factory)
    return attrs.fields(_Blank).field.evolve(
        name=field.name,
        alias=field.name,
        type=field.type,
        default=default,
        init=field.init,
        kw_only=field.kw_only,
    )


def _owner(origin: Any, name: str) -> Any:
    """Return the class that declares a field."""
    ancestors = origin.__mro__
    if dataclasses.is_dataclass(origin):
        field = origin.__dataclass_fields__[name]
        bases: Iterable[Any] = filter(dataclasses.is_dataclass, reversed(ancestors))
        return next(base for base in bases if field in dataclasses.fields(base))
    for base in ancestors:
        if any(each.name == name and not each.inherited for each in vars(base).get("__attrs_attrs__", ())):
            return base
    return origin


def _bases(kind: Any) -> dict[Any, Any]:
    """Return a class and its ancestors, each with the arguments that it has for this type."""
    origin = origin_of(kind)
    found = {origin: kind}
    for base in vars(origin).get("__orig_bases__", origin.__bases__):
        if has_fields(base) or is_typed_dict(base) or is_named_tuple(base):
            found |= _bases(_resolved(base, origin.__module__, _variables(kind)))
    return found


def with_arguments_of(base: Any, subclass: type) -> Any:
    """Return a generic subclass with the arguments that make it a `base`: ``Tagged[Path]`` for ``Box[Path]``."""
    parameters = getattr(subclass, "__parameters__", ())
    if not (parameters and get_args(base)):
        return subclass
    known = dict(zip(get_args(_bases(subclass).get(origin_of(base))), get_args(base), strict=False))
    return subclass[tuple(known.get(each, Any) for each in parameters)]  # type: ignore[index]  # it is generic


def _variables(kind: Any) -> dict[Any, Any]:
    """Return what each type variable of a generic stands for: its argument, its default, or itself."""
    parameters = getattr(origin_of(kind), "__parameters__", ())
    unfilled = {
        each: each.__default__ if getattr(each, "has_default", bool)() else each for each in parameters
    }
    return unfilled | dict(zip(parameters, get_args(kind), strict=False))


def _resolved(
    hint: Any,
    module: str,
    variables: Mapping[Any, Any],
    class_names: dict[str, Any] | None = None,
    *,
    extras: bool = True,
) -> Any:
    """Return an annotation of a module with its strings evaluated and its type variables filled in."""
    if type(hint) is type:
        # The usual annotation has nothing to evaluate, and `get_type_hints` is slow to find that out.
        return hint
    names = ChainMap(
        {each.__name__: each for each in variables if isinstance(each, TypeVar)},
        getattr(sys.modules.get(module), "__dict__", {}),
        class_names or {},
    )
    holder = type("Holder", (), {"__annotations__": {"hint": hint}})
    try:
        return _filled(get_type_hints(holder, {}, names, extras)["hint"], variables, module)
    except Exception:
        if isinstance(hint, str):
            raise
        return _filled(hint, variables, None)  # the application may have a hook for the reference


def _filled(hint: Any, variables: Mapping[Any, Any], module: str | None) -> Any:
    if hint is Self or isinstance(hint, TypeVar):
        return variables.get(hint, hint)
    if isinstance(hint, ForwardRef) and module:
        # Where an alias names itself, evaluation leaves the name.
        return ForwardRef(hint.__forward_arg__, module=hint.__forward_module__ or module)
    origin, old = origin_of(hint), get_args(hint)
    new = [_filled(argument, variables, module) for argument in old]
    if origin is Annotated:
        # cattrs looks hooks up by type, and metadata may be a dict.
        new[1:] = [each if is_hashable(each) else None for each in old[1:]]
    if all(map(is_, old, new)):
        return hint
    return union_of(new) if is_union(hint) else origin[new[0] if len(new) == 1 else tuple(new)]
