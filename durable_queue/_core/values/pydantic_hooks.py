"""Strict cattrs hooks for pydantic's annotations other than models: secrets, constraints, URLs and the like."""

from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from typing import Any, get_args

import cattrs

from durable_queue._core.util import json_text
from durable_queue._core.values.annotations import aliased, origin_of
from durable_queue._core.values.hooks import Read, Refusal, Write, is_built
from durable_queue._core.values.pydantic import is_of, loaded, marks

PARSERS = ("BeforeValidator", "PlainValidator", "WrapValidator")
"""Metadata that may expect other input than a value of the annotated type."""

CODECS = ("Json", "EncodedBytes", "EncodedStr")
"""Metadata that always does."""

SERIALIZERS = ("PlainSerializer", "WrapSerializer")

_DATETIMES = ("AwareDatetime", "PastDatetime")
"""These are stored like a datetime, because pydantic's form has no time zone."""


def is_known(kind: Any, converter: cattrs.Converter) -> bool:
    """Whether the converter has a hook to read a type."""
    try:
        converter.get_structure_hook(kind)
    except cattrs.StructureHandlerNotFoundError, TypeError:
        return False
    return True


def first_problem(error: Any) -> tuple[tuple[Any, ...], Refusal]:
    """Return where a `ValidationError` begins and its kind; its message may quote the value."""
    first = error.errors()[0]
    reason = "is missing" if first["type"] == "missing" else f"is refused by pydantic ({first['type']})"
    return first["loc"], Refusal(reason)


def _validated(validate: Callable[..., Any], value: Any, **options: Any) -> Any:
    try:
        return validate(value, **options)
    except loaded().ValidationError as error:
        raise first_problem(error)[1] from None


def _adapter(kind: Any) -> Any:
    pydantic = loaded()
    with suppress(pydantic.PydanticUserError):  # a class with a configuration of its own takes no other
        return pydantic.TypeAdapter(kind, config={"arbitrary_types_allowed": True})
    return pydantic.TypeAdapter(kind)


def _has_schema(kind: Any) -> bool:
    return hasattr(origin_of(kind), "__get_pydantic_core_schema__") and loaded() is not None


def _by_schema(kind: Any, converter: cattrs.Converter) -> Read:
    adapter = _adapter(kind)
    if is_of(kind, *_DATETIMES):
        hook = converter.get_structure_hook(datetime)
        return lambda value, _: _validated(adapter.validate_python, hook(value, datetime))

    def read(value: Any, _: Any) -> Any:
        if is_built(value, kind):
            return value
        return _validated(adapter.validate_json, str(json_text.encode(value)), strict=True)

    return read


def _by_schema_writer(kind: Any, converter: cattrs.Converter) -> Write:
    if is_of(kind, *_DATETIMES):
        return converter.get_unstructure_hook(datetime)
    adapter = _adapter(kind)

    def write(value: Any) -> Any:
        with suppress(ValueError):  # of another type, and so reported later with its path
            return adapter.dump_python(value, mode="json", by_alias=True, round_trip=True, warnings="error")
        return value

    return write


def _is_marked(kind: Any) -> bool:
    return bool(marks(kind)) and loaded() is not None


def _has_own_form(kind: Any, converter: cattrs.Converter) -> bool:
    return any(is_of(type(each), *PARSERS) for each in marks(kind)) and not is_known(aliased(kind), converter)


def _marked(kind: Any, converter: cattrs.Converter) -> Read:
    """Return a hook that reads the annotated type. Constraints are left to models: other classes never had them."""
    if _has_own_form(kind, converter):
        return _by_schema(kind, converter)
    target = aliased(kind)
    hook = converter.get_structure_hook(target)
    return lambda value, _: hook(value, target)


def _marked_writer(kind: Any, converter: cattrs.Converter) -> Write:
    if _has_own_form(kind, converter):
        return _by_schema_writer(kind, converter)
    return converter.get_unstructure_hook(aliased(kind))


def _is_secret(kind: Any) -> bool:
    return is_of(origin_of(kind), "Secret", "SecretStr", "SecretBytes")


def _secret_type(kind: Any) -> Any:
    origin = origin_of(kind)
    if not is_of(origin, "Secret"):
        return str if is_of(origin, "SecretStr") else bytes
    # The last one is `Secret` itself, whose argument is a type variable.
    return next(get_args(each)[0] for each in (kind, *origin.__orig_bases__) if get_args(each))


def _secret(kind: Any, converter: cattrs.Converter) -> Read:
    inner = _secret_type(kind)
    hook = converter.get_structure_hook(inner)
    return lambda value, _: value if is_built(value, kind) else origin_of(kind)(hook(value, inner))


def _secret_writer(kind: Any, converter: cattrs.Converter) -> Write:
    # pydantic would write asterisks.
    hook = converter.get_unstructure_hook(_secret_type(kind))
    return lambda value: hook(value.get_secret_value()) if type(value) is origin_of(kind) else value


FALLBACKS = ((_has_schema, _by_schema, _by_schema_writer),)
"""A type predicate and the factories of its read and write hooks, for types that no other hook takes."""

HOOKS = (
    (_is_marked, _marked, _marked_writer),
    (_is_secret, _secret, _secret_writer),
)
"""The same, for types that other hooks would take too."""
