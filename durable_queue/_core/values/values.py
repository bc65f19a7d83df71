"""From single values to JSON text and back, by their annotations."""

import dataclasses
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

import cattrs

from durable_queue._core.errors import PayloadError
from durable_queue._core.model.facts import CLASS, EXTRA_KEYS, MAKERS, Facts, facts_at, has_fact, members_of
from durable_queue._core.util import json_text
from durable_queue._core.util.json_text import JsonText
from durable_queue._core.values.annotations import (
    alternatives,
    cached,
    element_types,
    field_types,
    is_named_tuple,
    is_typed_dict,
    key_type,
    origin_of,
    type_name,
    value_type,
)
from durable_queue._core.values.codec import ClassCodec
from durable_queue._core.values.collection_hooks import check_dropped, is_array, is_mapping
from durable_queue._core.values.delivered import Delivered
from durable_queue._core.values.misreading import (
    changed_by_json,
    guessed_from_json,
    misreading,
    unrelated_classes,
)
from durable_queue._core.values.subclasses import narrowed, note_undeclared
from durable_queue._core.values.zones import OnLostZone

type ReturnsOf = Callable[[str], Any]
"""Takes the type name of a function, and returns its return annotation; `Any` if the function is not known."""

_BEFORE, _AFTER = '{"value":', "}"


def codec_of(codecs: ValueCodecs, fields: Mapping[str, Any]) -> ClassCodec[Any]:
    """Return the codec of a class with these fields, so that values have the rules and the errors of a task's."""
    return ClassCodec(
        codecs.converter,
        dataclasses.make_dataclass("Arguments", fields.items(), repr=False),
        codecs.delivered,
    )


class ValueCodec:
    """Turns values of one type into JSON text and back.

    Raises:
        TypeError: the converter does not know the type.
    """

    def __init__(self, codecs: ValueCodecs, annotation: Any) -> None:
        try:
            self._codec = codec_of(codecs, {"value": annotation})
        except TypeError as error:
            raise TypeError(
                f"{type_name(annotation)} cannot be stored ({error.__cause__ or error})"
            ) from error

    def write(self, value: object, on_lost_zone: OnLostZone = None) -> tuple[JsonText, Facts]:
        """Return the text of a value and the facts about it.

        Raises:
            PayloadError: the value is of another type, or would come back changed.
        """
        try:
            text, facts = self._codec.write(self._codec.task_class(value), on_lost_zone)
        except PayloadError as error:
            raise _unwrapped(error) from None
        return JsonText(text[len(_BEFORE) : -len(_AFTER)]), facts and facts_at(facts, "value")

    def read(self, data: object, facts: Facts) -> Any:
        """Return the value that some JSON stands for; PayloadError if it is of another type."""
        try:
            return self._codec.read({"value": data}, facts and {".value": facts}).value
        except PayloadError as error:
            raise _unwrapped(error) from None


def _unwrapped(error: PayloadError) -> PayloadError:
    return PayloadError(error.reason, "$" + error.path.removeprefix("$").removeprefix(".value"))


class Reading(NamedTuple):
    """What happens to the output of a function where another annotation reads it.

    Attributes:
        has_subclass: whether the function returns a subclass of a class that the reader declares.
        refusal: why the output would be misread, or None.
        json_type: a type in the output that arrives as JSON, or None.
        conversion: a class in the output and the unrelated class that it becomes, or None.
        guessed_type: a type that the reader makes of JSON, although the function declares none; or None.
    """

    has_subclass: bool
    refusal: str | None
    json_type: Any
    conversion: tuple[Any, Any] | None
    guessed_type: Any


def _reading(made: Any, read: Any) -> Reading:
    narrow = narrowed(made, read)
    return Reading(
        narrow is not read,
        misreading(made, narrow),
        changed_by_json(made, narrow),
        unrelated_classes(made, narrow),
        guessed_from_json(made, narrow),
    )


class ValueCodecs:
    """The codecs of one converter, each made once.

    Attributes:
        delivered: the subclasses and undeclared keys that have been read, and that may therefore be passed on.
        reading: takes a return annotation and the annotation of a reader, and returns their `Reading`.
    """

    def __init__(self, converter: cattrs.Converter) -> None:
        self.converter = converter
        self.delivered = Delivered()
        self._codec_of = cached(partial(ValueCodec, self))
        self._narrowed = cached(narrowed)
        self.reading: Callable[[Any, Any], Reading] = cached(_reading)

    def of(self, annotation: Any) -> ValueCodec:
        """Return the codec of a type; TypeError if it cannot be stored."""
        codec: ValueCodec = self._codec_of(annotation)
        return codec

    def note_delivered(self, value: object, annotation: Any, facts: Facts) -> None:
        """Let the application pass on the subclasses in a value that has been read with these facts."""
        if facts and has_fact(facts, MAKERS, CLASS, EXTRA_KEYS):
            note_undeclared(self.delivered, value, annotation)

    def read(self, data: object, annotation: Any, facts: Facts, returns_of: ReturnsOf) -> Any:
        """Return the value that some JSON stands for. Each output in it has the subclass that its function returns.

        Raises:
            PayloadError: it is of another type.
        """
        for maker in facts.get(MAKERS, ()):
            annotation = self._narrowed(returns_of(maker), annotation)
        errors = []
        if facts and any(has_fact(facts_at(facts, step), MAKERS) for step, _ in members_of(data)):
            holders = [kind for kind in alternatives(annotation) if _holds(kind, data)]
            for kind in sorted(holders, key=partial(_drops_keys, data)):
                try:
                    return self._read_members(data, kind, facts, returns_of)
                except PayloadError as error:
                    errors.append(error)
        if errors:
            raise errors[0]
        return self.of(annotation).read(data, facts)

    def read_member(
        self, holder: Any, step: str | int, annotation: Any, facts: Facts, returns_of: ReturnsOf
    ) -> Any:
        """Do what `read` does for one member of a JSON object or list; the facts are those of the holder."""
        try:
            return self.read(holder[step], annotation, facts_at(facts, step), returns_of)
        except PayloadError as error:
            raise PayloadError(error.reason, "$" + json_text.step(step) + error.path[1:]) from None

    def _read_members(self, data: Any, kind: Any, facts: Facts, returns_of: ReturnsOf) -> Any:
        """Read a container member by member, because each member may have a class of its own."""
        read = partial(self.read_member, data, facts=facts, returns_of=returns_of)
        if is_typed_dict(kind):
            kept = {key: read(key, value_type(kind, key)) for key in data if key in field_types(kind)}
            check_dropped(self.converter, kind, data, field_types(kind))
            return kept
        # The hook for `Any` passes a member on as it is, so the codecs below only build the container.
        if is_mapping(kind):
            members = {key: read(key, value_type(kind)) for key in data}
            return self.of(origin_of(kind)[key_type(kind), Any]).read(members, {})
        elements = [read(index, hint) for index, hint in enumerate(element_types(kind, len(data)))]
        return (
            origin_of(kind)(*elements)
            if is_named_tuple(kind)
            else self.of(origin_of(kind)).read(elements, {})
        )


def _drops_keys(data: Any, kind: Any) -> bool:
    return is_typed_dict(kind) and not data.keys() <= field_types(kind).keys()


def _holds(kind: Any, data: Any) -> bool:
    """Whether a type is a container that a JSON object or list may stand for."""
    if type(data) is dict:
        return is_mapping(kind) or (is_typed_dict(kind) and origin_of(kind).__required_keys__ <= data.keys())
    return (is_array(kind) or is_named_tuple(kind)) and len(element_types(kind, len(data))) == len(data)
