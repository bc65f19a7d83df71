"""Puts a tag on each value that the write hooks have passed on, and builds such values again for the read hooks.

A tag names a standard class, one of numpy, or a class in a module that the program has loaded. The standard containers
are built here. Everything else is built by the converter, so a tag can make nothing that an annotation could not.
"""

from collections import ChainMap, Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cache
from pathlib import Path, PurePosixPath, PureWindowsPath
from typing import Any
from uuid import UUID

import cattrs

from durable_queue._core.errors import PayloadError
from durable_queue._core.model.facts import decoded, members_of, with_facts_inside
from durable_queue._core.util import json_text
from durable_queue._core.util.json_text import SCALARS, PlainString
from durable_queue._core.util.tables import is_missing, way_out
from durable_queue._core.util.tags import WITH_KEYS, Tag
from durable_queue._core.values import class_names
from durable_queue._core.values.annotations import cached, has_fields
from durable_queue._core.values.array_hooks import in_order
from durable_queue._core.values.hooks import Inside, Refusal, Write, size_with
from durable_queue._core.values.passage import Passage
from durable_queue._core.values.pydantic import is_of, without_arguments

_ARRAYS = (tuple, set, frozenset, deque, range)
_MAPPINGS = (dict, frozendict, Counter, OrderedDict, defaultdict, ChainMap)
_WITH_HOOKS = (bytes, date, datetime, time, timedelta, Decimal, UUID, PurePosixPath, PureWindowsPath)
_CLASSES: dict[str, Any] = {kind.__name__: kind for kind in (*_ARRAYS, *_MAPPINGS, *_WITH_HOOKS)}
# Another system reads it as its own kind of path.
_CLASSES["Path"] = type(Path())
_NAMES = {kind: name for name, kind in _CLASSES.items()}

_FACTORIES: dict[str, Any] = {kind.__name__: kind for kind in (list, str, int, float, bool)} | _CLASSES
"""What a defaultdict may have. With any other factory, stored data could choose what the program calls."""

_SENTINEL = "sentinel"
_HOLDERS = frozenset({list, dict, Tag})


class Tagging:
    """Tags the values of one write.

    Args:
        converter: writes the content of the tags.
        passage: has the facts that its hooks note.
        is_read_back: whether the names have to lead back to their classes.
    """

    def __init__(self, converter: cattrs.Converter, passage: Passage, *, is_read_back: bool = True) -> None:
        self._hook_of: Callable[[Any], Write] = cache(converter.get_unstructure_hook)
        self._passage = passage
        self._is_read_back = is_read_back
        self._names = dict(_NAMES)
        # Stop once the size limit is certain to be exceeded: a list may contain another many times.
        self._size = 0

    def of(self, value: Any, depth: int = 0) -> Any:
        """Return the JSON of a value, which may be the application's or what a write hook has made."""
        kind = type(value)
        if kind in SCALARS or isinstance(value, PlainString):
            return value
        if depth > json_text.DEPTH_LIMIT:
            raise PayloadError(f"nested deeper than {json_text.DEPTH_LIMIT} levels")
        if kind is list:
            return self._members(value, depth)
        if kind in _MAPPINGS:
            return self._mapping(value, depth)
        if kind in _ARRAYS:
            content = self._members(value, depth)
            if kind in (set, frozenset):
                content = in_order(content, json_text.without_tags)
            return Tag(_NAMES[kind] + _arguments_of(value), content)
        if kind is Refusal:
            raise value
        if kind is sentinel:
            return Tag(_SENTINEL, self._name_of(value, value.__module__, value.__name__))
        return self._instance(value, depth)

    def _members(self, value: Any, depth: int) -> Any:
        self._size = json_text.check_size(self._size + json_text.ITEM_SIZE * len(value))
        is_mapping = isinstance(value, Mapping)
        members: Any = dict(value) if is_mapping else list(value)
        if not SCALARS.issuperset(map(type, members.values() if is_mapping else members)):
            for step, member in members_of(members):
                try:
                    members[step] = self.of(member, depth + 1)
                except Exception as error:  # noqa: BLE001  # application hooks may raise anything
                    raise Inside(
                        None if is_mapping and type(step) is int else step, type(member), error
                    ) from None
        return members

    def _mapping(self, value: Any, depth: int) -> Any:
        name, content = _NAMES[type(value)] + _arguments_of(value), self._members(value, depth)
        if not all(type(key) is str or isinstance(key, PlainString) for key in content):
            name += WITH_KEYS
            content = {self._key(key, depth): member for key, member in content.items()}
        self._passage.copy_facts(value, content)
        return content if name == "dict" else Tag(name, content)

    def _key(self, key: Any, depth: int) -> str:
        try:
            data = self.of(key, depth + 1)
            return str(with_facts_inside(json_text.encode(data), self._passage.collect(data)))
        except Exception as error:  # noqa: BLE001  # application hooks may raise anything
            raise Inside(None, type(key), error) from None

    def _instance(self, value: Any, depth: int) -> Tag:
        kind = type(value)
        hook = self._hook_of(kind)
        size = json_text.check_size(self._size + size_with(hook, value))
        if is_missing(value) or (data := hook(value)) is value or type(data) is kind:
            advice = (
                way_out(kind) or "convert it, as to a list, a dict or a dataclass, or register hooks for it"
            )
            raise PayloadError(f"a value of type {kind.__qualname__} cannot be stored; {advice}")
        if kind not in self._names:
            if self._is_read_back:
                _harmless(kind)
            # pydantic gives its module a name for `Page[int]` only if that class was made at the top level.
            is_found = class_names.find(class_names.name_of(kind.__module__, kind.__qualname__)) is kind
            named = kind if is_found else without_arguments(kind)
            self._names[kind] = self._name_of(named, named.__module__, named.__qualname__)
        content = self.of(data, depth + 1)
        if type(content) is Tag:
            raise Refusal(f"a value of type {kind.__qualname__} cannot be stored here; declare its type")
        self._size = max(self._size, size) + len(self._names[kind])
        return Tag(self._names[kind], content)

    def _name_of(self, found: object, module: str, path: str) -> str:
        name = class_names.name_of(module, path)
        if self._is_read_back and class_names.find(name) is not found:
            raise Refusal(
                f"a value of type {path} is not declared here, and a later run could not find it by its name; "
                "define it once, at the top level of a module"
            )
        return name


def _arguments_of(value: Any) -> str:
    """Return the state that a container has beside its members, for the name of its tag."""
    if type(value) is range:
        return f"({value.start},{value.stop},{value.step})"
    if type(value) is deque and value.maxlen is not None:
        return f"({value.maxlen})"
    if type(value) is not defaultdict or value.default_factory is None:
        return ""
    for name, factory in _FACTORIES.items():
        if factory is value.default_factory:
            return f"({name})"
    raise Refusal(
        "is a defaultdict whose factory cannot be stored; use a class such as int or list, or convert it with dict()"
    )


def built(data: Any, converter: cattrs.Converter, passage: Passage) -> Any:
    """Return some JSON with the value of each tag in the place of that tag."""
    if type(data) is Tag:
        return _value_of(data.name, built(data.content, converter, passage), converter, passage)
    if type(data) not in _HOLDERS or _HOLDERS.isdisjoint(
        map(type, data if type(data) is list else data.values())
    ):
        return data
    members = data.copy()
    for step, member in members_of(data):
        try:
            members[step] = built(member, converter, passage)
        except Exception as error:  # noqa: BLE001  # application hooks may raise anything
            raise Inside(step, Any, error) from None
    passage.copy_facts(data, members)
    return members


def _value_of(name: str, content: Any, converter: cattrs.Converter, passage: Passage) -> Any:
    if name == _SENTINEL:
        return _found(content, sentinel)
    if ":" in name or name == "Path" or _CLASSES.get(name) in _WITH_HOOKS:
        if (kind := passage.classes.get(name)) is None:
            kind = passage.classes[name] = _harmless(_CLASSES.get(name) or _found(name, type))
        try:
            return converter.structure(content, kind)
        except Exception as error:  # noqa: BLE001  # application hooks may raise anything
            raise Inside(..., kind, error) from None
    if name.endswith(WITH_KEYS):
        stored, content = content, {_key_of(key, converter, passage): item for key, item in content.items()}
        passage.copy_facts(stored, content)
    name, _, arguments = name.removesuffix(WITH_KEYS).removesuffix(")").partition("(")
    kind = _CLASSES.get(name)
    if not (kind in _ARRAYS and type(content) is list) and not (kind in _MAPPINGS and type(content) is dict):
        raise Refusal("has a tag that is damaged, or is of a later release")
    if kind is range:
        numbers = range(*map(int, arguments.split(",")))
        # `migrate` may have changed the list.
        return numbers if list(numbers[: len(content) + 1]) == content else content
    if kind is deque:
        return deque(content, int(arguments) if arguments else None)
    if kind is defaultdict:
        return defaultdict(_FACTORIES[arguments] if arguments else None, content)
    return content if kind is dict else kind(content)


@cached
def _harmless(kind: Any) -> Any:
    """Return a class, or refuse it if the converter would do more for it than make a value."""
    if is_of(kind, "ImportString") or "import_string" in repr(vars(kind).get("__pydantic_core_schema__")):
        raise Refusal(
            f"a value of type {kind.__qualname__} would import a module when it is read; declare that class"
        )
    # cattrs calls the constructor of any mapping, and that may open a file.
    is_like_dict = kind.__init__ is dict.__init__ and kind.__new__ is dict.__new__
    if issubclass(kind, Mapping) and not (is_like_dict or has_fields(kind)):
        raise Refusal(
            f"a value of type {kind.__qualname__} cannot be stored here; convert it with dict(), or declare that class"
        )
    return kind


def _key_of(text: str, converter: cattrs.Converter, passage: Passage) -> Any:
    data, facts = decoded(text)
    passage.spread(data, facts)
    return built(data, converter, passage)


def _found(name: str, kind: type) -> Any:
    module = name.partition(":")[0]
    if module == "numpy":
        # A function often imports it only when it runs, and a cached result or a step is read in its place.
        with suppress(ImportError):
            import numpy  # noqa: F401, ICN001, PLC0415 - it is optional
    found = class_names.find(name)
    if not issubclass(type(found), kind):
        raise Refusal(
            f"was stored as {name[:200]!r}, which is not defined here; import {module[:200]} when the program starts, "
            "or give the class its old name there too"
        )
    return found
