"""From single values to JSON text and back, by their annotations."""

import dataclasses
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from types import NoneType
from typing import Any

import cattrs
from cattrs.fns import identity

from durable_queue._core.errors import PayloadError
from durable_queue._core.model.facts import (
    CONVERTED,
    EXACT,
    EXTRA_KEYS,
    MADE_BY,
    MAKERS,
    Facts,
    facts_at,
    has_fact,
    without_facts,
)
from durable_queue._core.util import json_text
from durable_queue._core.util.json_text import JsonText
from durable_queue._core.util.tags import Tag, content_of
from durable_queue._core.values import mapping_hooks
from durable_queue._core.values.annotations import (
    alternatives,
    cached,
    element_types,
    field_types,
    is_anything,
    is_array,
    is_mapping,
    is_named_tuple,
    is_typed_dict,
    key_type,
    origin_of,
    type_name,
    value_type,
)
from durable_queue._core.values.codec import ClassCodec
from durable_queue._core.values.converter import reads_as_it_is
from durable_queue._core.values.fitting import fits, wrong_class, wrong_type
from durable_queue._core.values.hooks import Inside, check_dropped
from durable_queue._core.values.passage import Dropping, dropping
from durable_queue._core.values.round_trip import Comparison
from durable_queue._core.values.texts import explain, write_undeclared
lazy from durable_queue._core.values.earlier_releases import cached_narrowed

type ReturnsOf = Callable[[str], Any]
"""Takes the type name of a function, and returns its return annotation; PayloadError if that is not known."""

OF_OUTPUTS = (MADE_BY, CONVERTED, MAKERS)
"""The facts about an output that has to be read by itself."""

_BEFORE, _AFTER = '{"value":', "}"


def codec_of(converter: cattrs.Converter, fields: Mapping[str, Any]) -> ClassCodec[Any]:
    """Return the codec of a class with these fields, so that values have the rules and the errors of a task's."""
    return ClassCodec(converter, dataclasses.make_dataclass("Arguments", fields.items(), repr=False))


class ValueCodec:
    """Turns values of one type into JSON text and back.

    Raises:
        TypeError: the converter does not know the type.
    """

    def __init__(self, converter: cattrs.Converter, annotation: Any) -> None:
        self._converter = converter
        self._takes_anything = is_anything(annotation)
        try:
            self._codec = codec_of(converter, {"value": annotation})
        except TypeError as error:
            raise TypeError(
                f"{type_name(annotation)} cannot be stored ({error.__cause__ or error})"
            ) from error
        self._flat_kinds = _kinds_in_flat_dict(converter, annotation)

    def write(self, value: object) -> tuple[JsonText | None, Facts]:
        """Return the text of a value and the facts about it; no text for None.

        Raises:
            PayloadError: the value is of another type, or would come back changed.
        """
        if self._takes_anything:
            return write_undeclared(self._converter, value)
        if self._flat_kinds and json_text.is_flat_dict(value, self._flat_kinds):
            # Reading it back and comparing it would take longer than all else that a quick task costs.
            return json_text.encode(value), {}
        try:
            text, facts = self._codec.write(self._codec.task_class(value))
        except PayloadError as error:
            raise _unwrapped(error) from None
        inner = text[len(_BEFORE) : -len(_AFTER)]
        return None if inner == "null" else JsonText(inner), facts and facts.pop(".value", {}) | facts

    def read(self, data: object, facts: Facts) -> Any:
        """Return the value that some JSON stands for; PayloadError if it is of another type."""
        try:
            return self._codec.read({"value": data}, facts and {".value": facts}).value
        except PayloadError as error:
            raise _unwrapped(error) from None


def _kinds_in_flat_dict(converter: cattrs.Converter, annotation: Any) -> frozenset[type]:
    """Return the scalar types that a dict with this annotation stores as they are; none for any other annotation."""
    if origin_of(annotation) is not dict or converter.get_unstructure_hook(annotation) is not identity:
        return frozenset()
    key, member = key_type(annotation), value_type(annotation)
    kinds = (
        json_text.SCALARS
        if is_anything(member)
        else frozenset(one for one in json_text.SCALARS if one is member)
    )
    # A hook of the application might read something else than what was written.
    has_our_hooks = converter.get_structure_hook(annotation).__module__ == mapping_hooks.__name__ and all(
        reads_as_it_is(converter, kind) for kind in {str, *kinds} - {NoneType}
    )
    return kinds if has_our_hooks and (key is str or is_anything(key)) else frozenset()


def _unwrapped(error: PayloadError) -> PayloadError:
    return PayloadError(error.reason, "$" + error.path.removeprefix("$").removeprefix(".value"))


class ValueCodecs:
    """The codecs of one converter, each made once."""

    def __init__(self, converter: cattrs.Converter) -> None:
        self.converter = converter
        self._codec_of = cached(partial(ValueCodec, converter))

    def of(self, annotation: Any) -> ValueCodec:
        """Return the codec of a type; TypeError if it cannot be stored."""
        codec: ValueCodec = self._codec_of(annotation)
        return codec

    def read(self, data: object, annotation: Any, facts: Facts, returns_of: ReturnsOf) -> Any:
        """Return the value that some JSON stands for. Each output in it is read as its function has written it.

        Raises:
            PayloadError: it is of another type.
        """
        if MADE_BY in facts:
            return self._read_output(data, annotation, facts, returns_of)
        if CONVERTED in facts:
            with dropping.set(Dropping.ALWAYS):
                return self.read(data, annotation, without_facts(facts, CONVERTED), returns_of)
        for maker in facts.get(MAKERS, ()):
            annotation = cached_narrowed(returns_of(maker), annotation)
        errors = []
        if any(key.startswith(".") and has_fact(node, *OF_OUTPUTS) for key, node in facts.items()):
            holders = [kind for kind in alternatives(annotation) if holds(kind, content_of(data))]
            for kind in sorted(holders, key=partial(_has_other_keys, content_of(data))):
                try:
                    return self._read_members(data, kind, facts, returns_of)
                except PayloadError as error:
                    errors.append(error)
            raise errors[0] if errors else PayloadError(f"must be of type {type_name(annotation)}")
        return self.of(annotation).read(data, facts)

    def _read_output(self, data: object, annotation: Any, facts: Facts, returns_of: ReturnsOf) -> Any:
        facts = dict(facts)
        makers = facts.pop(MADE_BY)
        made = returns_of(makers[0]) if makers else Any
        with dropping.set(Dropping.ALWAYS if dropping.get() is Dropping.ALWAYS else Dropping.UNLESS_RENAMED):
            value = self.read(data, made, facts, returns_of)
        if fits(value, annotation):
            return value
        if has_fact(facts, CONVERTED):
            with dropping.set(Dropping.ALWAYS):
                return self.of(annotation).read(value, without_facts(facts, CONVERTED))
        # Not every annotation is the class of its values. One of pydantic may be a constraint.
        with suppress(PayloadError):
            if Comparison().difference(value, self.of(annotation).read(value, {EXACT: []})) is None:
                return value
        reason, path = wrong_type(value, annotation) or (wrong_class(value, annotation), "$")
        raise PayloadError(f"{reason}. An output is not converted, so declare the type that it has", path)

    def read_member(
        self, holder: Any, step: str | int, annotation: Any, facts: Facts, returns_of: ReturnsOf
    ) -> Any:
        """Do what `read` does for one member of a JSON object or list; the facts are those of the holder."""
        node = facts_at(facts, step)
        if EXACT in facts and MADE_BY not in node:
            node = node | {EXACT: []}
        try:
            return self.read(holder[step], annotation, node, returns_of)
        except PayloadError as error:
            raise PayloadError(error.reason, "$" + json_text.step(step) + error.path[1:]) from None

    def _read_members(self, data: Any, kind: Any, facts: Facts, returns_of: ReturnsOf) -> Any:
        """Read a container member by member, because each member may be the output of another function."""
        content = content_of(data)
        read = partial(self.read_member, content, facts=facts, returns_of=returns_of)
        members: Any
        if is_typed_dict(kind):
            declared, extra = field_types(kind), set(facts.get(EXTRA_KEYS, ()))
            try:
                check_dropped(self.converter, kind, content, declared, extra)
            except Inside as error:
                raise PayloadError(*explain(error, kind)) from None
            members = {
                key: read(key, value_type(kind, key)) for key in content if key in declared or key in extra
            }
            shell: Any = Any
        elif type(content) is dict:
            members = {key: read(key, value_type(kind)) for key in content}
            shell = Any if is_anything(kind) else origin_of(kind)[key_type(kind), Any]
        else:
            members = [read(index, hint) for index, hint in enumerate(element_types(kind, len(content)))]
            if is_named_tuple(kind):
                return origin_of(kind)(*members)
            shell = origin_of(kind)
        # The hook for `Any` passes a member on as it is, so this codec only builds the container.
        if type(data) is Tag:
            return self.of(shell).read(Tag(data.name, members), {EXACT: []})
        return self.of(shell).read(members, {EXACT: []} if EXACT in facts else {})


def _has_other_keys(data: Any, kind: Any) -> bool:
    return is_typed_dict(kind) and not data.keys() <= field_types(kind).keys()


def holds(kind: Any, data: Any) -> bool:
    """Whether a type is a container that a JSON object or list may stand for."""
    if is_anything(kind):
        return type(data) in (dict, list)
    if type(data) is dict:
        return is_mapping(kind) or (is_typed_dict(kind) and origin_of(kind).__required_keys__ <= data.keys())
    is_list = type(data) is list and (is_array(kind) or is_named_tuple(kind))
    return is_list and len(element_types(kind, len(data))) == len(data)
