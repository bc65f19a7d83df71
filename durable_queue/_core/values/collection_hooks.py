"""Strict cattrs hooks for lists, tuples, sets, dicts, named tuples and typed dicts.

They replace the hooks of cattrs, which accept any iterable, quote values in errors and do not resolve string
annotations.
"""

import collections.abc
import math
from collections import ChainMap, Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial
from itertools import pairwise
from typing import Any, get_args, get_origin

import cattrs
from cattrs.fns import identity

from durable_queue._core.errors import PayloadError
from durable_queue._core.model.facts import EXTRA_KEYS
from durable_queue._core.util import json_text
from durable_queue._core.util.json_text import SCALARS
from durable_queue._core.util.tables import FOR_MISSING
from durable_queue._core.values.annotations import (
    alternatives,
    class_of,
    is_anything,
    is_named_tuple,
    is_typed_dict,
    member_types,
    type_name,
)
from durable_queue._core.values.object_facts import fact_about, note_hidden_state
from durable_queue._core.values.passing_on import keep_extra_keys
from durable_queue._core.values.warnings import warn_once

JSON_NAMES: dict[type, str] = {
    str: "a string",
    int: "an integer",
    float: "a number",
    bool: "a boolean",
    type(None): "null",
    list: "a list",
    dict: "an object",
}


class Refusal(ValueError):  # noqa: N818  # never leaves the package; PayloadError does
    """A JSON value that a hook refuses; the text is safe to show, because it contains no value."""


def mismatch(expected: str, value: object) -> Refusal:
    """Return the error for a JSON value of the wrong type."""
    kind = type(value)
    if isinstance(value, float) and math.isnan(value):
        # This is how a table gives an empty cell, also in a column of texts.
        return Refusal(f"must be {expected}, not NaN; {FOR_MISSING}")
    if isinstance(value, float) and value.is_integer() and JSON_NAMES[int] in expected:
        # One empty cell makes floats of a whole column of integers.
        return Refusal(
            f"must be {expected}, not a number with a point; declare float, or convert it with int()"
        )
    return Refusal(f"must be {expected}, not {JSON_NAMES.get(kind, kind.__qualname__)}")


class Inside(Exception):  # noqa: N818  # a wrapper that locates another error
    """Wraps the error of a collection element with its key and declared type."""

    def __init__(self, step: object, expected: Any, error: Exception) -> None:
        super().__init__()
        self.step = step
        self.expected = expected
        self.error = error


type Read = Callable[[Any, Any], Any]
type Write = Callable[[Any], Any]


class Writer(partial[Any]):
    """A write hook that can measure a value first, so that a huge one is refused before it is copied.

    Attributes:
        measure: returns a lower bound of the bytes of JSON that the hook makes of a value, or raises PayloadError as
            soon as they pass the limit. Strings are not copied, and are left to `json_text.check`.
    """

    measure: Callable[[Any], int]

    @classmethod
    def of(cls, write: Write, measure: Callable[[Any], int]) -> Writer:
        writer = cls(write)
        writer.measure = measure
        return writer


def size_with(hook: Write, value: Any) -> int:
    """Measure a value for a hook; 0 for a hook of the application, which may store a huge value as a short name."""
    return hook.measure(value) if type(hook) is Writer else 0


def chosen_writer(choose: Callable[[Any], Write]) -> Writer:
    """Return a hook that writes each value with the hook that `choose` returns for it."""
    return Writer.of(lambda value: choose(value)(value), lambda value: size_with(choose(value), value))


def writer_by_class(converter: cattrs.Converter) -> Writer:
    """Return a hook for values without a declared type."""
    return chosen_writer(lambda value: converter.get_unstructure_hook(value.__class__))


def check_dropped(
    converter: cattrs.Converter,
    kind: Any,
    stored: Collection[str],
    fields: Collection[str],
    derived: Collection[str] = (),
    *,
    ignores_extras: bool = False,
) -> None:
    """Warn if a JSON object with the keys `stored` has been read as a type that does not declare them all.

    `fields` are the names that the type reads, and `derived` those that it computes itself. A type that is meant to
    ignore other keys gets the warning only if it also lacks a field, as after a rename.
    """
    if all(name in fields or name in derived for name in stored):
        return
    missing = next((name for name in fields if name not in stored), None)
    if missing is None and (ignores_extras or _may_get_extra_keys(converter, kind)):
        return
    # The dropped name is not logged, because it may be the key of a dict of the application.
    text = f"a stored value loses a field that {type_name(kind)} does not declare; if the field matters, declare it"
    if missing is not None:
        text += f". If it was renamed to {missing!r}, raise version= and give migrate="
    warn_once(converter, text)


def _may_get_extra_keys(converter: Any, kind: Any) -> bool:
    """Whether the application has a hook that may add keys to a type on purpose, such as the tag of a union."""
    is_tagged = any(kind in get_args(union) for union in converter.union_readers)
    return is_tagged or type(converter.get_unstructure_hook(kind)) is not Writer


def _size_of_all(hook: Write, values: Collection[Any]) -> int:
    size = json_text.check_size(json_text.ITEM_SIZE * len(values))
    if type(hook) is Writer:
        # A measure includes the first byte of its value, which has just been counted.
        size -= len(values)
        for value in values:
            size = json_text.check_size(size + (hook.measure(value) or 1))
    return size


_ARRAYS: dict[Any, Callable[[list[Any]], Any]] = {
    list: list,
    collections.abc.MutableSequence: list,
    tuple: tuple,
    collections.abc.Sequence: tuple,
    Collection: tuple,
    Iterable: tuple,
    set: set,
    collections.abc.MutableSet: set,
    frozenset: frozenset,
    collections.abc.Set: frozenset,
    deque: deque,
}
_OBJECTS = frozenset({dict, collections.abc.Mapping, collections.abc.MutableMapping})
_OTHER_OBJECTS = frozenset({OrderedDict, Counter, defaultdict, ChainMap})


def is_array(kind: Any) -> bool:
    """Whether a type is a list, a tuple, a set or one of their abstract types; a named tuple is not."""
    return (get_origin(kind) or kind) in _ARRAYS


def _array(kind: Any, converter: cattrs.Converter) -> Read:
    origin = get_origin(kind) or kind
    arguments = get_args(kind) or (Any,)
    build = _ARRAYS[origin]
    if origin is tuple and get_args(kind) and arguments[-1] is not Ellipsis:
        hooks = [converter.get_structure_hook(argument) for argument in arguments]
        return partial(_read_tuple, list(zip(hooks, arguments, strict=True)), len(arguments))
    inner = arguments[0]
    if is_anything(inner):
        return partial(_read_plain, list, build)
    hook = converter.get_structure_hook(inner)
    read = partial(_read_array, hook, inner, build)
    if _is_built_in_scalar(converter, inner, hook):
        # That hook returns a value of the exact type as it is. Comparing all types at once is much faster.
        return lambda value, _: (
            build(value) if type(value) is list and {*map(type, value)} == {inner} else read(value, None)
        )
    return read


def _is_built_in_scalar(converter: Any, kind: Any, hook: Read) -> bool:
    return type(kind) is type and getattr(converter, "scalar_readers", {}).get(kind) is hook


def _read_plain(expected: type, build: Callable[[Any], Any], value: Any, _: Any) -> Any:
    if type(value) is not expected:
        raise mismatch(JSON_NAMES[expected], value)
    return build(value)


def _read_array(hook: Read, inner: Any, build: Callable[[Any], Any], value: Any, _: Any) -> Any:
    if type(value) is not list:
        raise mismatch("a list", value)
    elements: list[Any] = []
    try:
        for item in value:
            elements.append(hook(item, inner))  # noqa: PERF401  # its length says where it failed
    except Exception as error:  # noqa: BLE001  # application hooks may raise anything
        raise Inside(len(elements), inner, error) from None
    return build(elements)


def _read_tuple(members: list[tuple[Read, Any]], min_length: int, value: Any, _: Any) -> Any:
    if type(value) is not list:
        raise mismatch("a list", value)
    if not min_length <= len(value) <= len(members):
        raise Refusal(f"must be a list of {len(members)} values, not of {len(value)}")
    elements: list[Any] = []
    for item, (hook, inner) in zip(value, members, strict=False):
        try:
            elements.append(hook(item, inner))
        except Exception as error:  # noqa: BLE001  # application hooks may raise anything
            raise Inside(len(elements), inner, error) from None
    return tuple(elements)


def _named_tuple(kind: Any, converter: cattrs.Converter) -> Read:
    origin = get_origin(kind) or kind
    members = [(converter.get_structure_hook(hint), hint) for hint, _ in member_types(kind).values()]
    read = partial(_read_tuple, members, len(members) - len(origin._field_defaults))
    return lambda value, _: origin(*read(value, None))


def _typed_dict(kind: Any, converter: cattrs.Converter) -> Read:
    members = {
        name: (converter.get_structure_hook(hint), hint, is_required)
        for name, (hint, is_required) in member_types(kind).items()
    }

    def read(value: Any, _: Any) -> Any:
        if type(value) is not dict:
            raise mismatch("an object", value)
        found = {}
        for name, (hook, inner, is_required) in members.items():
            try:
                if name in value:
                    found[name] = hook(value[name], inner)
                elif is_required:
                    raise Refusal("is missing")
            except Exception as error:  # noqa: BLE001  # application hooks may raise anything
                raise Inside(name, inner, error) from None
        extra = fact_about(value, EXTRA_KEYS)
        kept = {name: found.get(name, item) for name, item in value.items() if name in found or name in extra}
        if len(kept) < len(value):
            check_dropped(converter, kind, value, members, extra)
        return kept

    return read


def _is_object(kind: Any) -> bool:
    return (get_origin(kind) or kind) in _OBJECTS


def _is_other_object(kind: Any) -> bool:
    return get_origin(kind) in _OTHER_OBJECTS and bool(get_args(kind))


def is_mapping(kind: Any) -> bool:
    """Whether a type is a dict, one of its kinds in `collections`, or an abstract mapping; a typed dict is not."""
    return _is_object(kind) or (get_origin(kind) or kind) in _OTHER_OBJECTS


def _object(kind: Any, converter: cattrs.Converter) -> Read:
    key_kind, inner = get_args(kind) or (str, Any)
    if is_anything(key_kind):
        key_kind = str
    if key_kind is str and is_anything(inner):
        return partial(_read_plain, dict, dict)
    key_hook = converter.get_structure_hook(key_kind)
    if key_kind is not str:
        key_hook = partial(_read_key, key_hook)
    return partial(_read_object, key_hook, key_kind, converter.get_structure_hook(inner), inner)


def _other_object(kind: Any, converter: cattrs.Converter) -> Read:
    origin = get_origin(kind)
    key_kind, inner = (*get_args(kind), int)[:2]  # a Counter declares only its key type
    read = _object(dict[key_kind, inner], converter)  # type: ignore[valid-type]  # built at run time
    build = partial(defaultdict, _factory_for(inner)) if origin is defaultdict else origin
    return lambda value, _: build(read(value, None))


def _factory_for(kind: Any) -> Any:
    """Return the factory of a defaultdict with values of this type: their class, if they have exactly one."""
    only, *others = map(class_of, alternatives(kind))
    return only if isinstance(only, type) and not others and not is_anything(only) else None


def _read_key(hook: Read, text: str, kind: Any) -> Any:
    """Return a dict key, read from its text or else from the JSON value that the text encodes."""
    for value in (lambda: text, lambda: json_text.decode(text)):
        with suppress(Exception):  # application hooks may raise anything
            return hook(value(), kind)
    raise ValueError


def _read_object(key_hook: Read, key_kind: Any, hook: Read, inner: Any, value: Any, _: Any) -> Any:
    if type(value) is not dict:
        raise mismatch("an object", value)
    members = {}
    for key, item in value.items():
        expected = key_kind
        try:
            name = key_hook(key, key_kind)
            expected = inner
            members[name] = hook(item, inner)
        except Exception as error:  # noqa: BLE001  # application hooks may raise anything
            raise Inside(key, expected, error) from None
    return members


def _array_writer(kind: Any, converter: cattrs.Converter) -> Write:
    origin = get_origin(kind) or kind
    arguments = get_args(kind) or (Any,)
    if origin is tuple and get_args(kind) and arguments[-1] is not Ellipsis:
        hooks = [converter.get_unstructure_hook(argument) for argument in arguments]
        return _tuple_writer(tuple, hooks)
    hook = converter.get_unstructure_hook(arguments[0])
    keeps_scalars = any(hook is one for one in getattr(converter, "scalar_writers", ()))

    def write(value: Any) -> Any:
        if type(value) is origin is list:
            return value.copy() if keeps_scalars and json_text.is_flat(value) else list(map(hook, value))
        if not _is_array_of(origin, value):
            return value
        if isinstance(value, deque):
            note_hidden_state()
        return (_in_order if isinstance(value, collections.abc.Set) else list)(map(hook, value))

    return Writer.of(write, lambda value: _size_of_all(hook, value) if _is_array_of(origin, value) else 0)


def _is_array_of(origin: type, value: Any) -> bool:
    # An iterator would be used up, a string split into characters, and a mapping would lose its values.
    return type(value) is origin or (
        isinstance(value, origin)
        and isinstance(value, Collection)
        and not isinstance(value, (str, bytes, Mapping))
    )


def _tuple_writer(kind: Any, hooks: list[Write]) -> Write:
    def measure(value: Any) -> int:
        return (
            json_text.check_size(len(value) + sum(map(size_with, hooks, value)))
            if isinstance(value, kind)
            else 0
        )

    return Writer.of(partial(_write_tuple, kind, hooks), measure)


def _write_tuple(kind: Any, hooks: list[Write], value: Any) -> Any:
    if not isinstance(value, kind):
        return value
    # A tuple of the wrong length is written whole, so that reading it back refuses it with its path.
    return [hook(item) for hook, item in zip(hooks, value, strict=False)] + list(value[len(hooks) :])


def _in_order(items: Iterable[Any]) -> list[Any]:
    # Canonical text needs a fixed order, and the order of a set of strings differs between processes.
    elements = list(items)
    with suppress(TypeError):
        ordered = sorted(elements)
        # NaN is neither before nor after a number, so `sorted` leaves it wherever it was.
        cannot_have_nan = {int, str}.issuperset(map(type, ordered))
        if cannot_have_nan or all(one < other or one == other for one, other in pairwise(ordered)):
            return ordered
    return sorted(elements, key=repr)


def _object_writer(kind: Any, converter: cattrs.Converter) -> Write:
    origin = (get_origin(kind) or kind) if _is_object(kind) else Mapping
    key_kind, inner = (*get_args(kind), Any, Any)[:2]
    key_hook, hook = converter.get_unstructure_hook(key_kind), converter.get_unstructure_hook(inner)
    if kind in _OTHER_OBJECTS:
        key_hook = hook = writer_by_class(converter)
    is_flat = not isinstance(key_hook, Writer) and not isinstance(hook, Writer)

    def measure(value: Any) -> int:
        if not isinstance(value, origin):
            return 0
        if is_flat:
            return json_text.ITEM_SIZE * len(value)
        return _size_of_all(key_hook, value) + _size_of_all(hook, value.values())

    write_key = key_hook if key_kind is str or is_anything(key_kind) else partial(_write_key, key_hook)
    return Writer.of(partial(_write_object, origin, write_key, hook), measure)


def _write_key(hook: Write, key: Any) -> Any:
    written = hook(key)
    if type(written) is str:
        return written
    if type(written) not in SCALARS:
        # There is no place for the facts about a key.
        note_hidden_state()
    try:
        return str(json_text.encode(written, sort_keys=True))
    except PayloadError:
        return key  # to be refused with its path


def _write_object(origin: Any, key_hook: Write, hook: Write, value: Any) -> Any:
    if not isinstance(value, origin):
        return value
    if type(value) is defaultdict:
        note_hidden_state()
    members = {key_hook(key): hook(item) for key, item in value.items()}
    # Two keys that are written alike: the value is left as it is, and refused because of its keys.
    return members if len(members) == len(value) else value


def _typed_dict_writer(kind: Any, converter: cattrs.Converter) -> Write:
    hooks = {name: converter.get_unstructure_hook(hint) for name, (hint, _) in member_types(kind).items()}

    def write(value: Any) -> Any:
        if not isinstance(value, dict):
            return value
        # Undeclared keys are written too, so that the round trip reports their loss.
        written = {key: hooks.get(key, identity)(item) for key, item in value.items()}
        keep_extra_keys(written, hooks)
        return written

    def measure(value: Any) -> int:
        names = hooks.keys() & value if isinstance(value, dict) else ()
        return json_text.check_size(sum(len(name) + size_with(hooks[name], value[name]) for name in names))

    return Writer.of(write, measure)


def _named_tuple_writer(kind: Any, converter: cattrs.Converter) -> Write:
    hooks = [converter.get_unstructure_hook(hint) for hint, _ in member_types(kind).values()]
    return _tuple_writer(get_origin(kind) or kind, hooks)


READERS: tuple[tuple[Callable[[Any], bool], Callable[[Any, cattrs.Converter], Read]], ...] = (
    (is_typed_dict, _typed_dict),
    (is_array, _array),
    (_is_object, _object),
    (_is_other_object, _other_object),
    (is_named_tuple, _named_tuple),
)
"""Pairs of a type predicate and a factory of read hooks."""

WRITERS: tuple[tuple[Callable[[Any], bool], Callable[[Any, cattrs.Converter], Write]], ...] = (
    (is_typed_dict, _typed_dict_writer),
    (is_array, _array_writer),
    (_is_object, _object_writer),
    (lambda kind: _is_other_object(kind) or kind in _OTHER_OBJECTS, _object_writer),
    (is_named_tuple, _named_tuple_writer),
)
"""Pairs of a type predicate and a factory of write hooks."""
