"""Strict cattrs hooks for pydantic models and pydantic dataclasses.

They are stored like dataclasses, by field name and with the converter's hooks, and pydantic validates what is read.
Its own JSON is made for other readers: it masks secrets, drops excluded fields, adds computed ones, writes NaN as null
and sets in any order. So it is used only where nothing else can be read back.
"""

import dataclasses
from collections.abc import Collection
from typing import Annotated, Any

import cattrs

from durable_queue._core.model.facts import CLASS, UNSET
from durable_queue._core.util import json_text
from durable_queue._core.values.annotations import alternatives, origin_of, type_name, validated_types
from durable_queue._core.values.hooks import (
    Inside,
    Read,
    Refusal,
    Write,
    Writer,
    as_built,
    check_dropped,
    size_with,
)
from durable_queue._core.values.passage import fact_about, note_fact, reads_exactly
from durable_queue._core.values.pydantic import (
    all_marks,
    field_infos,
    field_value,
    is_model,
    is_of,
    is_root_model,
    loaded,
    without_arguments,
)
from durable_queue._core.values.pydantic_hooks import CODECS, PARSERS, SERIALIZERS, first_problem, is_known
from durable_queue._core.values.round_trip import are_equal
lazy from durable_queue._core.values.earlier_releases import stored_subclass


class _Layout:
    """How the instances of one class are stored.

    Attributes:
        hints: the types of the fields that the converter reads and writes.
        left_to_pydantic: the names of the other fields.
        has_fields_set: whether its instances remember which fields were set.
        computed: the names of its computed fields.
        is_opaque: whether the class has a form of its own as a whole, so that all is left to pydantic.
        places: for each field, the keys that lead to it in pydantic's input.
        defaults: the default of each field; a marker of pydantic for a field that has none, or has a factory.
    """

    def __init__(self, kind: Any, converter: cattrs.Converter) -> None:
        self.origin = origin = origin_of(kind)
        self.is_root = is_root_model(origin)
        self.has_fields_set = is_model(origin) and not self.is_root
        config = origin.model_config if is_model(origin) else getattr(origin, "__pydantic_config__", {})
        self.keeps_extras = is_model(origin) and config.get("extra") == "allow"
        decorators = origin.__pydantic_decorators__
        self.computed = decorators.computed_fields.keys()
        self.is_opaque = bool(
            is_model(origin)
            and decorators.model_serializers
            and any(each.info.mode != "after" for each in decorators.model_validators.values())
        )
        infos, hints = field_infos(origin), validated_types(kind)
        if not is_model(origin):
            names = [each.name for each in dataclasses.fields(origin) if each.init]
            hints = {name: hints[name] for name in names if infos[name].init is not False}
        self.places = {name: _place(name, infos[name], config) for name in hints}
        self.defaults = {name: infos[name].default for name in hints}
        self.hints = {
            name: hint
            for name, hint in hints.items()
            if not (self.is_opaque or _has_own_form(origin, name, infos[name])) and is_known(hint, converter)
        }
        self.left_to_pydantic = hints.keys() - self.hints.keys()

    def dump(self, value: Any, **options: Any) -> Any:
        """Return pydantic's JSON of an instance; without warnings, which quote values."""
        try:
            return self.origin.__pydantic_serializer__.to_python(
                value, mode="json", by_alias=self.is_opaque, round_trip=True, warnings=False, **options
            )
        except ValueError:
            names = " or ".join(f"{type_name(self.origin)}.{name}" for name in sorted(self.left_to_pydantic))
            raise Refusal(
                f"pydantic cannot write {names}; register hooks for its type on the converter"
            ) from None

    def validate(self, data: Any) -> Any:
        """Return the instance that pydantic makes of its input."""
        try:
            if self.left_to_pydantic:
                # They are still JSON, which a strict class would refuse.
                return self.origin.__pydantic_validator__.validate_python(data, strict=False)
            return self.origin.model_validate(data) if is_model(self.origin) else self.origin(**data)
        except loaded().ValidationError as error:
            where, refusal = first_problem(error)
        for name, place in self.places.items():
            if not self.is_root and (where[: len(place)] == place or where[:1] == (name,)):
                raise Inside(name, Any, refusal)
        raise refusal


def _place(name: str, info: Any, config: Any) -> tuple[Any, ...]:
    alias = info.validation_alias or info.alias
    if alias is None or config.get("validate_by_alias") is False:
        return (name,)
    alias = getattr(alias, "choices", [alias])[0]
    return tuple(getattr(alias, "path", [alias]))


def _has_own_form(origin: Any, name: str, info: Any) -> bool:
    """Whether a field may take only what its serializer has written."""
    found = [type(each) for each in all_marks(Annotated[info.annotation, None, *info.metadata])]
    if any(is_of(each, *CODECS) for each in found):
        return True
    if not is_model(origin):
        return False  # earlier releases have stored such a field in the converter's form

    def modes(decorators: Any) -> set[str]:
        return {each.info.mode for each in decorators.values() if {name, "*"} & set(each.info.fields)}

    decorators = origin.__pydantic_decorators__
    writes = modes(decorators.field_serializers) or any(is_of(each, *SERIALIZERS) for each in found)
    reads = modes(decorators.field_validators) - {"after"} or any(is_of(each, *PARSERS) for each in found)
    return bool(writes and reads)


def model_reader(kind: Any, converter: cattrs.Converter) -> Read:
    """Return the hook that reads a model or a pydantic dataclass."""
    layout = _Layout(kind, converter)
    hooks = {name: converter.get_structure_hook(hint) for name, hint in layout.hints.items()}
    own_class = without_arguments(layout.origin)
    floats = [name for name, hint in layout.hints.items() if float in alternatives(hint)]

    def read(value: Any, _: Any) -> Any:
        if isinstance(value, own_class):
            return value
        subclass = stored_subclass(classes, own_class) if (classes := fact_about(value, CLASS)) else None
        if subclass not in (None, layout.origin):
            return converter.structure(value, subclass)
        unset = fact_about(value, UNSET) if layout.has_fields_set else ()
        instance = validate(value, unset)
        if unset:
            instance.__pydantic_fields_set__.difference_update(unset)
        return instance

    def validate(value: Any, unset: Collection[str]) -> Any:
        if layout.is_root or layout.is_opaque:
            return layout.validate(hooks["root"](value, layout.hints["root"]) if hooks else value)
        if type(value) is not dict:
            return as_built(value, kind, "an object")
        data = {key: value[key] for key in value if key not in layout.places} if layout.keeps_extras else {}
        for name, (*outer, last) in layout.places.items():
            if name not in value:
                continue
            try:
                field = hooks[name](value[name], layout.hints[name]) if name in hooks else value[name]
            except Exception as error:  # noqa: BLE001  # application hooks may raise anything
                raise Inside(name, layout.hints[name], error) from None
            if name in unset and are_equal(field, layout.defaults[name]):
                # Left out, so that validators see the input that they saw when the model was made.
                continue
            holder = data
            for key in outer:
                holder = holder.setdefault(key, {})
            holder[last] = field
        instance = layout.validate(data)
        for name in floats:
            # pydantic makes a float of an int, but not in an assignment or in `model_copy`.
            is_int = type(value.get(name)) is int and field_value(instance, name) == value[name]
            if is_int and reads_exactly() and hasattr(instance, "__dict__"):
                vars(instance)[name] = value[name]
        if value.keys() != layout.places.keys() and not layout.keeps_extras:
            check_dropped(converter, kind, value, layout.places, layout.computed)
        return instance

    return read


def model_writer(kind: Any, converter: cattrs.Converter) -> Write:
    """Return the hook that writes a model or a pydantic dataclass."""
    layout = _Layout(kind, converter)
    hooks = {name: converter.get_unstructure_hook(hint) for name, hint in layout.hints.items()}
    own_class = without_arguments(layout.origin)

    def is_own(value: Any) -> bool:
        return without_arguments(type(value)) is own_class

    def to_json(value: Any) -> Any:
        if layout.is_root or layout.is_opaque:
            return hooks["root"](value.root) if hooks else layout.dump(value)
        extras = (layout.keeps_extras and value.model_extra) or {}
        written = {name: hook(field_value(value, name)) for name, hook in hooks.items()}
        if layout.left_to_pydantic:
            written = layout.dump(value, include=layout.left_to_pydantic) | written
        fields = {name: written[name] for name in sorted(written)}
        return fields | {key: item for key, item in extras.items() if key not in fields}

    def write(value: Any) -> Any:
        if not is_own(value):
            return value
        written = to_json(value)
        if (
            layout.has_fields_set
            and type(written) is dict
            and (unset := layout.places.keys() - value.model_fields_set)
        ):
            note_fact(written, UNSET, sorted(unset))
        return written

    def measure(value: Any) -> int:
        sizes = (size_with(hook, field_value(value, name)) for name, hook in hooks.items())
        keys = 0 if layout.is_root else len('"x":,') * len(hooks)
        return json_text.check_size(keys + sum(sizes)) if is_own(value) else 0

    return Writer.of(write, measure)
