"""Strict cattrs hooks for scalars, aliases and classes, and the converter that has all hooks; see `hooks`."""

import base64
import dataclasses
import inspect
import os
import threading
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from pathlib import Path, PurePath
from typing import Any, NamedTuple, TypeVar, get_args
from urllib.parse import quote, unquote_to_bytes
from uuid import UUID
from weakref import WeakValueDictionary

import attrs
import cattrs
from cattrs.fns import identity
from cattrs.gen import (
    make_dict_structure_fn_from_attrs,
    make_dict_unstructure_fn,
    make_dict_unstructure_fn_from_attrs,
    override,
)

from durable_queue._core.model.facts import CLASS
from durable_queue._core.util import json_text
from durable_queue._core.util.checks import has_lone_surrogate
from durable_queue._core.util.json_text import SCALARS
from durable_queue._core.values import array_hooks, mapping_hooks, numpy_hooks, pydantic_hooks
from durable_queue._core.values.annotations import (
    aliased,
    attributes,
    field_types,
    has_fields,
    is_alias,
    is_anything,
    is_literal,
    is_union,
    origin_of,
    type_name,
    with_arguments_of,
)
from durable_queue._core.values.hooks import (
    JSON_NAMES,
    Read,
    Refusal,
    Write,
    Writer,
    as_built,
    check_dropped,
    chosen_writer,
    write_exactly,
)
from durable_queue._core.values.model_hooks import model_reader, model_writer
from durable_queue._core.values.passage import fact_about, reads_exactly
from durable_queue._core.values.pydantic import is_model, is_validated
from durable_queue._core.values.union_hooks import (
    ByTrial,
    literal_reader,
    read_enum,
    union_reader,
    union_writer,
    write_enum,
)
from durable_queue._core.values.zones import read_time, write_time
lazy from durable_queue._core.values.earlier_releases import stored_subclass

_MICROSECOND = timedelta(microseconds=1)
# The prefix for a file name that is not Unicode. No normalized path starts with it, because of the double slash.
_FILE = "file://"
# The options of a cattrs converter that change the keys or hooks of fields.
_OPTIONS = ("omit_if_default", "type_overrides")


class _UnderWay(threading.local):
    """The hooks that this thread is making, outermost first."""

    def __init__(self) -> None:
        self.hooks: list[tuple[Any, Any]] = []


_under_way = _UnderWay()


class Converter(cattrs.Converter):
    """A converter for types that contain themselves, and whose hooks tell a class from its subclasses.

    Attributes:
        union_readers: the application's read hooks for unions, which cattrs would rank below `union_reader`.
        scalar_readers: the read hooks for JSON's scalars that this module has made.
        class_hooks: the hooks for attrs classes and dataclasses that this module has made; any other is the
            application's. By `id`, because a hook need not be hashable.
    """

    def __init__(self, *args: Any, **options: Any) -> None:
        self.union_readers: dict[Any, Read] = {}
        self.scalar_readers: dict[type, Read] = {}
        self.class_hooks: WeakValueDictionary[int, Read | Write] = WeakValueDictionary()
        super().__init__(*args, **options)

    def register_structure_hook(self, cl: Any, func: Any = None) -> Any:
        if is_union(cl):
            self.union_readers[cl] = func
        return super().register_structure_hook(cl, func)

    def copy(self, *args: Any, **options: Any) -> Any:
        copied: Any = super().copy(*args, **options)
        copied.union_readers.update(self.union_readers)
        copied.scalar_readers.update(self.scalar_readers)
        return copied

    def get_structure_hook(self, type: Any, cache_result: bool = True) -> Read:
        hook = self._unless_under_way(super().get_structure_hook, type, cache_result)
        return hook or (lambda value, _: self.structure(value, type))

    def get_unstructure_hook(self, type: Any, cache_result: bool = True) -> Write:
        hook: Write | None = self._unless_under_way(super().get_unstructure_hook, type, cache_result)
        if hook is None:
            return chosen_writer(lambda _: self.get_unstructure_hook(type))
        return _for_subclass(type, hook) if inspect.isclass(type) else hook

    def _unless_under_way(self, get: Callable[[Any, bool], Any], kind: Any, cache_result: bool) -> Any:
        """Return a hook, or None if the type contains itself and this thread is still making its hook."""
        under_way = _under_way.hooks
        if (get, kind) in under_way:
            return None
        under_way.append((get, kind))
        try:
            return get(kind, cache_result)
        except RecursionError:  # how cattrs says the same of the hooks that it makes for the application
            return None
        finally:
            under_way.pop()


def configure(converter: Converter) -> None:
    """Register every hook on a new converter."""
    converter.scalar_readers.update({kind: _scalar_reader(kind) for kind in SCALARS})
    for kind, read in converter.scalar_readers.items():
        converter.register_structure_hook(kind, read)
    converter.register_structure_hook(Enum, read_enum)
    # cattrs dispatches an enum derived from str to the hook for str.
    for kind in (Enum, str):
        converter.register_unstructure_hook(kind, write_enum)
    for kind, (read, write) in _FORM_HOOKS.items():
        converter.register_unstructure_hook(kind, write)
        converter.register_structure_hook(kind, read)
    # A later factory ranks above an earlier one.
    for takes, reader, writer in _FACTORIES:
        converter.register_structure_hook_factory(takes, reader)
        if writer is not None:
            converter.register_unstructure_hook_factory(takes, writer)


def scalar_fields(converter: cattrs.Converter, kind: type) -> dict[str, type] | None:
    """Return the field types of a class whose hooks would only copy JSON scalars and convert paths; else None.

    A hook or converter option of the application that could affect the class gives None.
    """
    if type(converter) is not Converter or any(getattr(converter, name, None) for name in _OPTIONS):
        return None
    if any(converter.class_hooks.get(id(hook)) is not hook for hook in _hooks_for(converter, kind)):
        return None
    fields = attrs.fields(kind) if attrs.has(kind) else dataclasses.fields(kind)
    if not all(field.init and getattr(field, "alias", field.name) == field.name for field in fields):
        return None
    declared = field_types(kind)
    for field in fields:
        hint = declared.get(field.name)
        # With `prefer_attrib_converters`, the converter of a field gets the text and not the path.
        if hint is Path and getattr(field, "converter", None) is None:
            is_built_in = _hooks_for(converter, hint) == _FORM_HOOKS[Path]
        else:
            is_built_in = hint in (str, int, float, bool) and reads_as_it_is(converter, hint)
        if not is_built_in:
            return None
    return dict(sorted(declared.items()))


def reads_as_it_is(converter: cattrs.Converter, scalar: Any) -> bool:
    """Whether a scalar type of JSON has the built-in hooks, which change no value."""
    if type(converter) is not Converter:
        return False
    return _hooks_for(converter, scalar) == (converter.scalar_readers.get(scalar), identity)


def _hooks_for(converter: Converter, kind: Any) -> tuple[Read, Write]:
    return converter.get_structure_hook(kind), converter.get_unstructure_hook(kind)


def _for_subclass(kind: type, hook: Write) -> Write:
    """Return the write hook of a class, given the one that cattrs has found, which may be that of a base class."""
    if hook in (identity, write_enum):
        if issubclass(kind, Enum):
            return partial(write_exactly, kind, write_enum)
        # A hook registered for int would also take the enums and subclasses that the application has a hook for.
        plain = None if kind in SCALARS else next((each for each in _PLAIN if issubclass(kind, each)), None)
        return identity if plain is None else partial(write_exactly, kind, _PLAIN[plain])
    for base, (_, of_base) in _FORM_HOOKS.items():
        if hook is of_base and kind is not base and issubclass(kind, base):
            return _form_writer(kind, _FORMS[base])
    return hook


# Not str(value) and the like, which a subclass may override.
_PLAIN: dict[type, Write] = {str: str.__str__, int: int.__int__, float: float.__float__}


def _scalar_reader(plain: type) -> Read:
    def read(value: Any, kind: Any) -> Any:
        if kind is plain and (type(value) is plain or (plain is float and isinstance(value, float))):
            return value
        # cattrs uses the hook of str or int for their subclasses too, enums among them.
        if isinstance(kind, type) and issubclass(kind, Enum):
            return read_enum(value, kind)
        if plain is float and type(value) is int:
            return value if kind is float and reads_exactly() else kind(value)
        return kind(value) if type(value) is plain else as_built(value, kind, JSON_NAMES[plain])

    return read


class _Form(NamedTuple):
    """How values of a type are written to a JSON scalar and read back."""

    write: Callable[[Any], Any]
    read: Callable[[Any, Any], Any]
    scalar: type = str
    min_size: Callable[[Any], int] = lambda _: len("00:00:00")


def _read_instant(real: type, kind: Any, text: str) -> Any:
    instant = read_time(real, text)
    if len(text) <= len("2030-01-31"):
        # Python would make it midnight.
        raise Refusal("must be a date with a time, not only a date")
    # `combine` gives a pendulum object its own tzinfo class; without it, arithmetic drops the time zone.
    return instant if kind is real else kind.combine(instant.date(), instant.timetz())


def write_path(path: PurePath) -> str:
    """Return the string that stands for a path."""
    text = str(path)
    if has_lone_surrogate(text):
        with suppress(UnicodeEncodeError):  # not a valid file name: refused later for its surrogate
            return _FILE + quote(os.fsencode(text))
    return text


def read_path(kind: Any, text: str) -> Any:
    """Return the path of some class that a string stands for."""
    if text.startswith(_FILE):
        name = os.fsdecode(unquote_to_bytes(text.removeprefix(_FILE)))
        if has_lone_surrogate(name):
            return kind(name)
    return kind(text)


_BY_CLASS = _Form(
    str, lambda kind, text: kind(text), min_size=lambda value: 36 if isinstance(value, UUID) else 3
)
_PATH = _Form(write_path, read_path, min_size=lambda path: len(str(path)))
_FORMS: dict[type, _Form] = {
    UUID: _BY_CLASS,
    Decimal: _BY_CLASS,
    PurePath: _PATH,
    Path: _PATH,
    date: _Form(lambda value: value.isoformat(), lambda kind, text: kind.fromisoformat(text)),
    time: _Form(write_time, read_time),
    # The class is bound now, because freezegun replaces the name by a subclass.
    datetime: _Form(write_time, partial(_read_instant, datetime)),
    timedelta: _Form(
        lambda value: timedelta.__floordiv__(value, _MICROSECOND),
        lambda kind, micros: kind(microseconds=micros),
        int,
        min_size=lambda _: 1,
    ),
    bytes: _Form(
        lambda value: base64.b64encode(value).decode("ascii"),
        lambda kind, text: kind(base64.b64decode(text, validate=True)),
        min_size=lambda value: len(value) * 4 // 3,
    ),
}


def _form_writer(kind: type, form: _Form) -> Writer:
    # No value is of the class `Path` itself.
    made = type(kind()) if kind in (Path, PurePath) else kind
    write = partial(write_exactly, made, form.write)
    return Writer.of(write, lambda value: form.min_size(value) if type(value) is made else 0)


def _read(base: type, form: _Form, value: Any, kind: Any) -> Any:
    if type(value) is not form.scalar:
        return as_built(value, kind, JSON_NAMES[form.scalar])
    if kind is base or form in (_BY_CLASS, _PATH):
        return form.read(kind, value)
    plain = form.read(base, value)
    # Releases up to 0.9.0 have also stored a subclass that needs more arguments. It comes back as its base class.
    with suppress(Exception):
        if issubclass(kind, Enum):
            return next(member for member in kind if member == plain)
        made = form.read(kind, value)
        return made if made == plain else plain
    return plain


_FORM_HOOKS: dict[type, tuple[Read, Write]] = {
    kind: (partial(_read, kind, form), _form_writer(kind, form)) for kind, form in _FORMS.items()
}


def _anything(_: Any, __: Any) -> Read:
    return lambda value, _: value


def _as_it_is(_: Any, __: Any) -> Write:
    return identity


def _by_tag(kind: Any, _: Any) -> Read:
    return lambda value, _: as_built(value, kind, type_name(kind))


def _alias(kind: Any, converter: cattrs.Converter) -> Read:
    target = aliased(kind)
    hook = converter.get_structure_hook(target)
    return lambda value, _: hook(value, target)


def _alias_writer(kind: Any, converter: cattrs.Converter) -> Write:
    return converter.get_unstructure_hook(aliased(kind))


def _overrides(kind: Any, converter: cattrs.Converter) -> dict[str, Any]:
    """Return the converter's `type_overrides` by field; as in cattrs, by the literal annotation of a dataclass."""
    if not (overrides := converter.type_overrides):
        return {}
    origin = origin_of(kind)
    fields: Any = attributes(kind) if attrs.has(origin) else dataclasses.fields(origin)
    return {field.name: overrides[field.type] for field in fields if field.type in overrides}


def _check_not_under_way(kind: Any, converter: cattrs.Converter) -> None:
    """Raise RecursionError if cattrs is making a hook for this class for the application.

    The class then contains itself, and its inner instances must get that hook too. cattrs tells only by refusing to
    make a second one.
    """
    nothing: dict[str, Any] = {name: override(omit=True) for name in field_types(kind)}
    with suppress(NameError):
        make_dict_unstructure_fn(origin_of(kind), converter, _cattrs_use_linecache=False, **nothing)


def _reads_itself(field: attrs.Attribute[Any], converter: cattrs.Converter) -> bool:
    """Whether a field's attrs converter gets the JSON value, as in cattrs: it chooses the member of a union."""
    with suppress(Exception):  # cattrs decides about a type without a hook
        return field.converter is not None and isinstance(converter.get_structure_hook(field.type), ByTrial)
    return False


def _has_override(hint: Any) -> bool:
    return any(isinstance(each, type(override())) for each in get_args(hint))


def _is_like_model(kind: Any, converter: Converter) -> bool:
    """Whether a class is a pydantic dataclass, and none whose stored form the application has shaped with cattrs."""
    return is_validated(kind) and not (
        _overrides(kind, converter) or any(map(_has_override, field_types(kind).values()))
    )


def _fields(kind: Any, converter: Converter) -> Read:
    _check_not_under_way(kind, converter)
    if _is_like_model(kind, converter):
        return model_reader(kind, converter)
    origin = origin_of(kind)
    # cattrs insists on a type for each variable, but `attributes` has filled them in.
    variables = {each.__name__: each for each in getattr(origin, "__parameters__", ())}
    fields = [each.evolve(type=None) if _reads_itself(each, converter) else each for each in attributes(kind)]
    hook: Any = make_dict_structure_fn_from_attrs(
        fields, origin, converter, variables, **_overrides(kind, converter)
    )
    # With these options of cattrs, the stored keys are not simply the names of the fields.
    has_overrides = getattr(hook, "overrides", None) or any(_has_override(field.type) for field in fields)
    is_reshaped = has_overrides or converter.omit_if_default
    names = dict.fromkeys(field.name for field in fields if field.init).keys()
    derived = {field.name for field in fields if not field.init}

    def read(value: Any, _: Any) -> Any:
        if type(value) is not dict:
            return as_built(value, kind, "an object")
        if (classes := fact_about(value, CLASS)) and (subclass := stored_subclass(classes, origin)):
            return converter.structure(value, with_arguments_of(kind, subclass))
        instance = hook(value, kind)
        if value.keys() != names and not is_reshaped:
            check_dropped(converter, kind, value, names, derived)
        return instance

    # cattrs reads this attribute to disambiguate unions.
    read.overrides = getattr(hook, "overrides", {})  # type: ignore[attr-defined]  # functions take attributes
    converter.class_hooks[id(read)] = read
    return read


def _declared(hint: Any) -> Any:
    return aliased(hint) if isinstance(hint, TypeVar) else hint or Any


def _fields_writer(kind: Any, converter: Converter) -> Write:
    _check_not_under_way(kind, converter)
    if _is_like_model(kind, converter):
        return model_writer(kind, converter)
    origin, overrides = origin_of(kind), _overrides(kind, converter)
    # Sorted, so that the stored text does not depend on the order in which a class declares its fields.
    fields = sorted(attributes(kind), key=lambda field: field.name)
    # cattrs would write a field without a type by the class of its value, which no reader knows.
    fields = [each.evolve(type=_declared(each.type)) for each in fields]
    hook = make_dict_unstructure_fn_from_attrs(
        fields, origin, converter, _cattrs_omit_if_default=converter.omit_if_default, **overrides
    )
    always_written = {
        field.name: converter.get_unstructure_hook(field.type)
        for field in fields
        if field.init
        and field.name not in overrides
        and not _has_override(field.type)
        and not (converter.omit_if_default and field.default is not attrs.NOTHING)
    }
    measures = [(name, each.measure) for name, each in always_written.items() if isinstance(each, Writer)]
    size_of_keys = len('"x":,') * len(always_written)

    def measure(value: Any) -> int:
        if type(value) is not origin:
            return 0
        size = size_of_keys
        for name, measure_field in measures:
            size += measure_field(getattr(value, name))
        return json_text.check_size(size)

    writer = Writer.of(partial(write_exactly, origin, hook), measure)
    converter.class_hooks[id(writer)] = writer
    return writer


_FACTORIES: tuple[tuple[Callable[[Any], bool], Callable[..., Read], Callable[..., Write] | None], ...] = (
    *pydantic_hooks.FALLBACKS,
    *numpy_hooks.HOOKS,
    (is_anything, _anything, _as_it_is),
    (lambda kind: kind is range or type(kind) is sentinel, _by_tag, _as_it_is),
    (is_alias, _alias, _alias_writer),
    (is_literal, literal_reader, None),
    (is_union, lambda kind, converter: union_reader(kind, converter, converter.union_readers), union_writer),
    (has_fields, _fields, _fields_writer),
    (is_model, model_reader, model_writer),
    *mapping_hooks.HOOKS,
    *array_hooks.HOOKS,
    *pydantic_hooks.HOOKS,
)
"""A type predicate, and the factories of its read and write hooks."""
