"""Strict cattrs hooks for lists, tuples, sets and named tuples.

They replace the hooks of cattrs, which accept any iterable, quote values in errors and do not resolve string
annotations.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from itertools import pairwise
from typing import Any, get_args

import cattrs
from cattrs.fns import identity

from durable_queue._core.util import json_text
from durable_queue._core.util.json_text import SCALARS
from durable_queue._core.values.annotations import (
    ARRAYS,
    alternatives,
    fixed_types,
    is_anything,
    is_array,
    is_named_tuple,
    member_types,
    origin_of,
)
from durable_queue._core.values.hooks import (
    Inside,
    Read,
    Refusal,
    Write,
    Writer,
    as_built,
    size_of_all,
    size_with,
    write_exactly,
)
from durable_queue._core.values.passage import reads_exactly
lazy from durable_queue._core.model.earlier_values import in_utc

_WITH_DECLARED_MEMBERS = (tuple, deque)
"""The classes whose members are written by the annotation even if they themselves get a tag.

Those of a set are not, because their JSON need not be hashable.
"""


def _array(kind: Any, converter: cattrs.Converter) -> Read:
    if hints := fixed_types(kind):
        return partial(_read_tuple, [(converter.get_structure_hook(hint), hint) for hint in hints], kind)
    origin, inner = origin_of(kind), (get_args(kind) or (Any,))[0]
    hook = converter.get_structure_hook(inner)
    build = _list_or_tuple if origin in (Sequence, Collection, Iterable) else ARRAYS[origin]
    takes_anything, is_scalar = is_anything(inner), _is_built_in_scalar(converter, inner, hook)

    def read(value: Any, _: Any) -> Any:
        if type(value) is list:
            # The hook of a scalar returns a value of its type as it is. Comparing all types at once is much faster.
            is_read = takes_anything or (is_scalar and {*map(type, value)} == {inner})
            return build(value if is_read else _read_elements(hook, inner, value))
        if type(value) in _WITH_DECLARED_MEMBERS and isinstance(value, origin):
            return _like(value, _read_elements(hook, inner, value))
        return as_built(value, kind, "a list")

    return read


def _list_or_tuple(elements: list[Any]) -> Sequence[Any]:
    return list(elements) if reads_exactly() else tuple(elements)


def _like(model: Any, elements: Iterable[Any]) -> Any:
    return deque(elements, model.maxlen) if type(model) is deque else tuple(elements)


def _is_built_in_scalar(converter: Any, kind: Any, hook: Read) -> bool:
    return type(kind) is type and getattr(converter, "scalar_readers", {}).get(kind) is hook


def _read_elements(hook: Read, inner: Any, value: Iterable[Any]) -> list[Any]:
    elements: list[Any] = []
    try:
        for item in value:
            elements.append(hook(item, inner))  # noqa: PERF401  # its length says where it failed
    except Exception as error:  # noqa: BLE001  # application hooks may raise anything
        raise Inside(len(elements), inner, error) from None
    return elements


def _read_tuple(members: list[tuple[Read, Any]], kind: Any, value: Any, _: Any) -> Any:
    origin = origin_of(kind)
    if type(value) is not list:
        return as_built(value, kind, "a list")
    if not len(members) - len(getattr(origin, "_field_defaults", ())) <= len(value) <= len(members):
        raise Refusal(f"must be a list of {len(members)} values, not of {len(value)}")
    elements: list[Any] = []
    for item, (hook, inner) in zip(value, members, strict=False):
        try:
            elements.append(hook(item, inner))
        except Exception as error:  # noqa: BLE001  # application hooks may raise anything
            raise Inside(len(elements), inner, error) from None
    return tuple(elements) if origin is tuple else origin(*elements)


def _named_tuple(kind: Any, converter: cattrs.Converter) -> Read:
    members = [(converter.get_structure_hook(hint), hint) for hint, _ in member_types(kind).values()]
    # A named tuple without annotations has fields all the same.
    members = members or [(converter.get_structure_hook(Any), Any)] * len(origin_of(kind)._fields)
    return partial(_read_tuple, members, kind)


def _array_writer(kind: Any, converter: cattrs.Converter) -> Write:
    if hints := fixed_types(kind):
        return _tuple_writer(tuple, list(map(converter.get_unstructure_hook, hints)))
    origin, inner = origin_of(kind), (get_args(kind) or (Any,))[0]
    hook, usual = converter.get_unstructure_hook(inner), ARRAYS[origin]
    rank = _instant if datetime in alternatives(inner) else identity

    def is_written(value: Any) -> bool:
        return type(value) is usual or (type(value) in _WITH_DECLARED_MEMBERS and isinstance(value, origin))

    def write(value: Any) -> Any:
        if type(value) is usual is list:
            return value.copy() if hook is identity else list(map(hook, value))
        if not is_written(value):
            return value
        if type(value) is not usual or getattr(value, "maxlen", None) is not None:
            return _like(value, map(hook, value))
        elements = list(map(hook, value))
        return in_order(elements, rank) if isinstance(value, set | frozenset) else elements

    return Writer.of(write, lambda value: size_of_all(hook, value) if is_written(value) else 0)


def _instant(written: Any) -> Any:
    """Rank a datetime by its instant, as the names of the cache entries of release 0.9.0 need it."""
    return in_utc(written) if type(written) is str else written


def in_order(elements: list[Any], rank: Callable[[Any], Any]) -> list[Any]:
    """Return the JSON of the members of a set in an order that is the same in every process."""
    kinds = set(map(type, elements))
    if rank is identity and kinds in ({int}, {str}):
        return sorted(elements)
    # Members of different classes may have one rank.
    elements = elements if kinds <= SCALARS else sorted(elements, key=repr)
    ranked = [(rank(each), each) for each in elements]
    with suppress(TypeError, ValueError):
        ordered = sorted(ranked, key=lambda pair: pair[0])
        # NaN is neither before nor after a number, so `sorted` leaves it wherever it was.
        if all(one < other or one == other for (one, _), (other, _) in pairwise(ordered)):
            return [each for _, each in ordered]
    return [each for _, each in sorted(ranked, key=lambda pair: repr(pair[0]))]


def _tuple_writer(kind: Any, hooks: list[Write]) -> Write:
    if all(hook is identity for hook in hooks):
        return Writer.of(partial(write_exactly, kind, list), lambda value: len(hooks) * (type(value) is kind))

    def write(value: Any) -> Any:
        if type(value) is not kind:
            return value
        # A tuple of the wrong length is written whole, so that reading it back refuses it with its path.
        return [hook(item) for hook, item in zip(hooks, value, strict=False)] + list(value[len(hooks) :])

    def measure(value: Any) -> int:
        if type(value) is not kind:
            return 0
        return json_text.check_size(len(value) + sum(map(size_with, hooks, value)))

    return Writer.of(write, measure)


def _named_tuple_writer(kind: Any, converter: cattrs.Converter) -> Write:
    hooks = [converter.get_unstructure_hook(hint) for hint, _ in member_types(kind).values()]
    return _tuple_writer(origin_of(kind), hooks)


HOOKS = ((is_array, _array, _array_writer), (is_named_tuple, _named_tuple, _named_tuple_writer))
"""A type predicate, and the factories of its read and write hooks."""
