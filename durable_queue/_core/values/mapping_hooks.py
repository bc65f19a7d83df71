"""Strict cattrs hooks for dicts, their standard kinds, and typed dicts."""

from collections import defaultdict
from contextlib import suppress
from functools import partial
from typing import Any

import cattrs
from cattrs.fns import identity

from durable_queue._core.errors import PayloadError
from durable_queue._core.model.facts import EXTRA_KEYS
from durable_queue._core.util import json_text
from durable_queue._core.util.json_text import SCALARS
from durable_queue._core.values.annotations import (
    MAPPINGS,
    alternatives,
    class_of,
    is_anything,
    is_mapping,
    is_typed_dict,
    key_type,
    member_types,
    origin_of,
    value_type,
)
from durable_queue._core.values.hooks import (
    Inside,
    Read,
    Refusal,
    Write,
    Writer,
    as_built,
    check_dropped,
    size_of_all,
    size_with,
)
from durable_queue._core.values.passage import fact_about, note_fact, passage, tags_unions


def mapping_like(model: Any, members: dict[Any, Any]) -> Any:
    """Return a mapping of the same class as a standard one, with other members."""
    return defaultdict(model.default_factory, members) if type(model) is defaultdict else type(model)(members)


def _factory_for(kind: Any) -> Any:
    """Return the factory of a defaultdict with values of this type: their class, if they have exactly one."""
    only, *others = map(class_of, alternatives(kind))
    return only if isinstance(only, type) and not others and not is_anything(only) else None


def _mapping(kind: Any, converter: cattrs.Converter) -> Read:
    origin, key_kind, inner = origin_of(kind), key_type(kind), value_type(kind)
    key_hook = converter.get_structure_hook(key_kind)
    has_plain_keys = key_kind is str or is_anything(key_kind)
    if not has_plain_keys:
        key_hook = partial(_read_key, key_hook)
    read_members = partial(_read_members, key_hook, key_kind, converter.get_structure_hook(inner), inner)
    is_plain, usual = has_plain_keys and is_anything(inner), MAPPINGS[origin]
    build: Any = partial(defaultdict, _factory_for(inner)) if usual is defaultdict else usual

    def read(value: Any, _: Any) -> Any:
        if type(value) is dict:
            is_read = is_plain and {str}.issuperset(map(type, value))
            return build(value if is_read else read_members(value))
        if type(value) in MAPPINGS and isinstance(value, origin):
            return mapping_like(value, read_members(value))
        return as_built(value, kind, "an object")

    return read


def _read_key(hook: Read, key: Any, kind: Any) -> Any:
    """Return a dict key, read from its text or else from the JSON value that the text encodes."""
    with suppress(Exception):  # application hooks may raise anything
        return hook(key, kind)
    with suppress(Exception):
        return hook(json_text.decode(key), kind)
    raise ValueError


def _read_members(key_hook: Read, key_kind: Any, hook: Read, inner: Any, value: Any) -> dict[Any, Any]:
    members = {}
    for key, item in value.items():
        expected = key_kind
        try:
            name = key_hook(key, key_kind)
            expected = inner
            members[name] = hook(item, inner)
        except Exception as error:  # noqa: BLE001  # application hooks may raise anything
            raise Inside(key if type(key) is str else None, expected, error) from None
    return members


def _mapping_writer(kind: Any, converter: cattrs.Converter) -> Write:
    origin, key_kind, inner = origin_of(kind), key_type(kind), value_type(kind)
    key_hook, hook = converter.get_unstructure_hook(key_kind), converter.get_unstructure_hook(inner)
    usual, factory = MAPPINGS[origin], _factory_for(inner)
    is_union = len(alternatives(key_kind)) > 1
    write_key = key_hook if key_kind is str or is_anything(key_kind) else partial(_write_key, key_hook)

    def is_written(value: Any) -> bool:
        return type(value) in MAPPINGS and isinstance(value, origin)

    def write(value: Any) -> Any:
        if not is_written(value):
            return value
        key_of = identity if is_union and tags_unions() else write_key
        members = {key_of(key): hook(item) for key, item in value.items()}
        if len(members) < len(value):
            # Two keys are written alike, so they need tags.
            members = {key: hook(item) for key, item in value.items()}
        is_usual = type(value) is usual and getattr(value, "default_factory", factory) is factory
        return members if is_usual else mapping_like(value, members)

    def measure(value: Any) -> int:
        if not is_written(value):
            return 0
        if not isinstance(key_hook, Writer) and not isinstance(hook, Writer):
            return json_text.ITEM_SIZE * len(value)
        return size_of_all(key_hook, value) + size_of_all(hook, value.values())

    # Where nothing is converted, a mapping needs no copy. Any other class than dict then gets its tag.
    is_plain = usual is dict and write_key is hook is identity
    return identity if is_plain else Writer.of(write, measure)


def _write_key(hook: Write, key: Any) -> Any:
    """Return the text of a key. Pass the key on if it needs a tag or facts, for which that text has no place."""
    written = hook(key)
    if type(written) is str:
        return written
    if (current := passage.get()) is None or not current.collect(written):
        with suppress(PayloadError):
            text = json_text.encode(written, sort_keys=True)
            # A frozendict would lose its order.
            if type(written) in SCALARS or text == json_text.encode(written, checked=True):
                return str(text)
    return key


def _typed_dict(kind: Any, converter: cattrs.Converter) -> Read:
    members = {
        name: (converter.get_structure_hook(hint), hint, is_required)
        for name, (hint, is_required) in member_types(kind).items()
    }

    def read(value: Any, _: Any) -> Any:
        if type(value) is not dict:
            return as_built(value, kind, "an object")
        found = {}
        for name, (hook, inner, is_required) in members.items():
            try:
                if name in value:
                    found[name] = hook(value[name], inner)
                elif is_required:
                    raise Refusal("is missing")
            except Exception as error:  # noqa: BLE001  # application hooks may raise anything
                raise Inside(name, inner, error) from None
        extra = set(fact_about(value, EXTRA_KEYS))
        kept = {name: found.get(name, item) for name, item in value.items() if name in found or name in extra}
        if len(kept) < len(value):
            check_dropped(converter, kind, value, members, extra)
        return kept

    return read


def _typed_dict_writer(kind: Any, converter: cattrs.Converter) -> Write:
    hooks = {name: converter.get_unstructure_hook(hint) for name, (hint, _) in member_types(kind).items()}
    converting = [(name, hook) for name, hook in hooks.items() if hook is not identity]

    def write(value: Any) -> Any:
        if type(value) is not dict:
            return value
        written = value.copy()
        for name, hook in converting:
            if name in written:
                written[name] = hook(written[name])
        if not written.keys() <= hooks.keys():
            # Without this fact, they would look like fields that the class has lost since.
            note_fact(written, EXTRA_KEYS, [key for key in written if key not in hooks and type(key) is str])
        return written

    def measure(value: Any) -> int:
        if type(value) is not dict:
            return 0
        size = len('"":,') * len(value)
        for name, hook in converting:
            size += size_with(hook, value[name]) if name in value else 0
        return json_text.check_size(size)

    return Writer.of(write, measure)


HOOKS = ((is_typed_dict, _typed_dict, _typed_dict_writer), (is_mapping, _mapping, _mapping_writer))
"""A type predicate, and the factories of its read and write hooks."""
