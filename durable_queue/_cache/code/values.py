"""Describes a value for a digest: plain data by its content, and other objects, such as a lock, by their class.

If a release described a value differently, the cached calls that depend on it would run again after the upgrade.
"""

import re
from collections import OrderedDict, deque
from collections.abc import Callable
from contextlib import suppress
from datetime import date, time, timedelta, timezone
from enum import Enum
from functools import cached_property, partial
from itertools import groupby
from operator import itemgetter
from pathlib import PurePath
from types import (
    BuiltinFunctionType,
    CodeType,
    FunctionType,
    GenericAlias,
    GetSetDescriptorType,
    MappingProxyType,
    MethodDescriptorType,
    MethodType,
    MethodWrapperType,
    ModuleType,
    NoneType,
    UnionType,
    WrapperDescriptorType,
)
from typing import Any

from durable_queue._cache.code.definitions import (
    Description,
    describe_class,
    describe_code,
    describe_function,
    named_in,
)
from durable_queue._cache.code.labels import PIECE, LongLabel, length_of, repr_in_pieces, text_in_pieces
from durable_queue._cache.code.library_names import later_fields, without_later_members
from durable_queue._cache.code.scope import Scope, Unloaded
from durable_queue._core.functions.calls import Declaration
from durable_queue._core.util.objects import (
    attributes_of,
    has_hidden_state,
    inherited,
    is_a,
    is_compiled,
    lineage_of,
    loaded,
    module_name,
    module_of,
    name_of,
)

_SCALARS = frozenset({NoneType, bool, int, float, complex, str, bytes})
_LONG_TEXT = 500
"""The average length above which the texts of a set are first sorted by their beginnings."""
_SHOWN = (
    "builtins.float builtins.complex builtins.range decimal.Decimal fractions.Fraction uuid.UUID "
    "ipaddress.IPv4Address ipaddress.IPv6Address ipaddress.IPv4Network ipaddress.IPv6Network "
    "zoneinfo.ZoneInfo typing._SpecialForm pydantic.networks._BaseUrl pydantic_core.Url"
)
"""Classes whose `repr` says all."""
_REDUCED = "builtins.slice operator.itemgetter operator.attrgetter operator.methodcaller datetime.datetime"
"""Classes whose ``__reduce__`` says all."""
_RECORDS = (
    "argparse.Namespace types.SimpleNamespace types.MethodType functools.partial functools.partialmethod "
    "builtins.property builtins.staticmethod builtins.classmethod builtins.BaseException string.Template "
    "collections.UserDict collections.UserList collections.UserString collections.ChainMap "
    "configparser.RawConfigParser typing.NewType dataclasses.Field dataclasses._DataclassParams dataclasses.InitVar "
    "attr.Attribute attr.Factory attr.Converter pydantic.main.BaseModel pydantic.fields.FieldInfo "
    "pydantic.fields.ModelPrivateAttr pydantic.types._SecretBase pydantic._internal._fields.PydanticMetadata"
)
"""Classes whose attributes say all, as those of dataclasses and attrs classes do."""
_PARTS = {
    "typing.TypeVar": ("__name__", "__bound__", "__constraints__"),
    "typing.TypeAliasType": ("__name__", "__value__"),
    "typing.ForwardRef": ("__forward_arg__",),
    "annotationlib.ForwardRef": ("__forward_arg__",),
    "typing._BaseGenericAlias": ("__origin__", "__args__", "__metadata__"),
    "types.GenericAlias": ("__origin__", "__args__"),
    "types.UnionType": ("__args__",),
    "pydantic._internal._decorators.Decorator": ("func", "info"),
}
"""The attributes that count in the objects of annotations and validators. The others are caches or addresses."""


class Describer:
    """Describes values one level deep.

    Args:
        scope: says which functions and classes are taken apart.
        order: a key for the members of a set that is the same in every process.
    """

    _mappings: tuple[type, ...] = (OrderedDict, dict, MappingProxyType, frozendict)
    _builtin_methods: tuple[type, ...] = (MethodDescriptorType, WrapperDescriptorType)

    def __init__(self, scope: Scope, order: Callable[[object], bytes]) -> None:
        self._scope = scope
        self._order = order
        self._shown = (timedelta, *loaded(*_SHOWN.split()))
        self._reduced = (date, time, timezone, *loaded(*_REDUCED.split()))
        self._records = loaded(*_RECORDS.split())
        self._parts = [(kind, names) for name, names in _PARTS.items() for kind in loaded(name)]
        self._arrays = loaded("numpy.ndarray", "numpy.generic")
        self._dtypes = loaded("numpy.dtype")
        self._tables = loaded("pandas.DataFrame", "pandas.Series")
        self._buffers = (bytes, bytearray, memoryview, *loaded("array.array"))
        aliases = (GenericAlias, UnionType, *loaded("typing._BaseGenericAlias"))
        # Arrays and tables are listed, so that `is_opaque` does not copy their contents.
        self._known = (type, ModuleType, Declaration, Enum, sentinel, list, *self._arrays, *self._tables)
        self.without_identity = (tuple, frozenset, bytes, complex, CodeType, *aliases)

    def describe(self, value: Any) -> Description:
        """Return a label for the value, and the values that it consists of."""
        kind = type(value)
        if kind is tuple:
            return _sequence(value)
        if kind is str:
            if len(value) > PIECE:
                return LongLabel(text_in_pieces, value), ()
            return b"str " + value.encode("utf-8", "surrogatepass"), ()
        if kind is int:
            return hex(value), ()
        if value is None or kind is bool or kind is float:
            return repr(value), ()
        if kind is CodeType:
            return describe_code(value)
        if kind is FunctionType:
            return describe_function(value, self._scope)
        if is_a(value, type):
            return describe_class(value, self._scope)
        if is_a(value, ModuleType):
            return f"module {module_name(attributes_of(value).get('__name__'))}", ()
        if kind is Unloaded:
            return f"module {value.target}", ()
        if is_a(value, Declaration):
            return "task", (self._version_of(value),)
        if kind is frozenset or kind is UnionType:
            value = without_later_members(value)
        label, content = self.content(value)
        return label, (kind, *content, *self.attributes(value))

    def is_opaque(self, value: Any) -> bool:
        """Whether an object holds something that its description leaves out."""
        if is_compiled(value):
            return module_name(value.__module__) in self._scope
        kind = type(value)
        if (
            is_a(value, (*self._known, *self._records, *self._mappings))
            or self.content(value) is not _NO_CONTENT
        ):
            return False
        attributes = attributes_of(value)
        if _is_wrapper(value, attributes):
            return False
        return has_hidden_state(kind) or not (self._is_record(kind) or self._are_settings(attributes))

    def _version_of(self, declaration: Declaration) -> object:
        # The version of the cached function itself is compared apart from its code.
        is_own = any(declaration.function is layer for layer in self._scope.layers)
        return None if is_own else declaration.options.get("version", 1)

    def content(self, value: Any) -> Description:
        """Describe what an instance holds outside its attributes, without the methods that a subclass overrides."""
        base: Any
        for base in (list, tuple, deque):
            if is_a(value, base):
                return "sequence", (tuple(base.__iter__(value)), value.maxlen if base is deque else None)
        for base in self._mappings:
            if is_a(value, base):
                return "mapping", (tuple(base.keys(value)), tuple(base.values(value)))
        for base in (set, frozenset):
            if is_a(value, base):
                return "set", (self._sorted(tuple(base.__iter__(value))),)
        if is_a(value, str):
            return "text", (str.__str__(value),)
        if is_a(value, int):
            return "number", (int.__int__(value),)
        if is_a(value, self._arrays):
            return ("objects", (value.tolist(),)) if value.dtype.hasobject else _array(value)
        if is_a(value, self._dtypes):
            return repr(value), ()
        if is_a(value, self._tables):
            columns = value.items() if value.ndim == 2 else [(value.name, value)]
            return "table", (value.index.to_numpy(), *((n, str(c.dtype), c.to_numpy()) for n, c in columns))
        if is_a(value, self._buffers):
            view = memoryview(value)
            return value if type(value) is bytes else view.tobytes(), (view.format, view.shape)
        if is_a(value, PurePath):
            return "path", (PurePath.__str__(value),)
        if is_a(value, re.Pattern):
            return "pattern", (value.pattern, value.flags)
        if is_a(value, (BuiltinFunctionType, MethodWrapperType)):
            return value.__qualname__, (getattr(value, "__module__", None), value.__self__)
        if is_a(value, self._builtin_methods):
            return value.__qualname__, ()
        for base in lineage_of(type(value)):
            if base in self._shown:
                return base.__repr__(value), ()
            if base in self._reduced:
                return "reduced", (base.__reduce__(value)[1],)
        for kind, names in self._parts:
            if is_a(value, kind):
                parts = tuple(getattr(value, name, None) for name in names)
                texts = (text for part in parts for text in (part if type(part) is tuple else (part,)))
                named = (named_in(text, self._scope.homes.values(), self._scope) for text in texts)
                return "annotation", (parts, *named)
        if callable(value) and type(name := inherited(type(value), "__name__")) is GetSetDescriptorType:
            # A function that is written in C, such as those of numpy.
            return "callable", (name.__get__(value),)
        return _NO_CONTENT

    def attributes(self, value: object) -> tuple[Any, ...]:
        """Return the names and values of the attributes that count."""
        kind = type(value)
        if any(is_a(value, known) for known, _ in self._parts):
            return ()
        attributes = attributes_of(value)
        if is_a(value, Enum):
            names = [name for name in attributes if name in ("_name_", "_value_") or not name.endswith("_")]
        elif is_a(value, PurePath):
            names = [name for name in attributes if not name.startswith("_")]
        elif self._is_record(kind):
            left_out = _NO_DATA.union(later_fields(module_of(kind), name_of(kind)))
            names = [
                name
                for name in attributes
                if name not in left_out and not self._is_lazy_client(kind, name, attributes[name])
            ]
        elif _is_wrapper(value, attributes) or self._counts_as_function(value, attributes):
            names = [
                name
                for name, held in attributes.items()
                if name == "__wrapped__" or is_a(held, (FunctionType, MethodType, partial))
            ]
        elif is_a(value, dict):
            names = ["default_factory"] if "default_factory" in attributes else []
        else:
            names = list(attributes) if self._are_settings(attributes) else []
        return tuple((name, attributes[name]) for name in names)

    def _counts_as_function(self, value: object, attributes: dict[str, Any], /) -> bool:
        """Whether an object is callable, and holds more than plain data. Only the functions in it count then."""
        return callable(value) and (has_hidden_state(type(value)) or not self._are_settings(attributes))

    def _is_lazy_client(self, kind: type, name: str, value: object, /) -> bool:
        """Whether a `cached_property` has made a client or the like, which is there only after its first use."""
        return is_a(inherited(kind, name), cached_property) and self.is_opaque(value)

    def _are_settings(self, attributes: dict[str, Any]) -> bool:
        """Whether an object of a library holds nothing but plain data, as a filter of Pillow or a linear model does."""
        return all(is_setting(value) or is_a(value, self._arrays) for value in attributes.values())

    def _is_record(self, kind: type) -> bool:
        return (
            issubclass(kind, self._records)
            or any(module_of(base) in self._scope for base in lineage_of(kind))
            or any(inherited(kind, mark) is not None for mark in ("__dataclass_fields__", "__attrs_attrs__"))
        )

    def _sorted(self, members: tuple[object, ...]) -> tuple[object, ...]:
        if _are_scalars(members):
            with suppress(ValueError):  # An integer has too many digits to be shown.
                return _sorted_by_repr(members)
        return tuple(sorted(members, key=self._order))


_NO_CONTENT: Description = ("object", ())

_NO_DATA = {
    "__module__",
    "__vectorcalloffset__",
    "__dictoffset__",
    "__weaklistoffset__",
    "_attrs_cached_hash",
}


def _are_scalars(values: tuple[object, ...]) -> bool:
    return _SCALARS.issuperset(map(type, values))


def _is_wrapper(value: object, attributes: dict[str, Any]) -> bool:
    """Whether this may be what a decorator, such as `lru_cache`, has made of a function."""
    return (callable(value) and "__wrapped__" in attributes) or inherited(type(value), "__get__") is not None


def is_setting(value: Any) -> bool:
    """Whether a value is a path, a scalar, or a list or tuple of scalars."""
    return is_a(value, PurePath) or _are_scalars(tuple(value) if type(value) in (tuple, list) else (value,))


def _sequence(values: tuple[object, ...]) -> Description:
    """Describe a tuple. One label for all its scalars is ten times as fast as one for each."""
    if _are_scalars(values):
        try:
            return LongLabel(repr_in_pieces, values) if length_of(values) > PIECE else repr(values), ()
        except ValueError:  # An integer has too many digits to be shown.
            pass
    return "tuple", values


def _sorted_by_repr(scalars: tuple[object, ...]) -> tuple[object, ...]:
    length = length_of(scalars)
    if length <= max(PIECE, _LONG_TEXT * len(scalars)):
        return tuple(sorted(scalars, key=repr))
    # Whole keys would be a copy of all the texts, so only texts that begin alike are compared in full.
    width = length // len(scalars) // 8
    pairs = sorted(((repr(one)[:width], one) for one in scalars), key=itemgetter(0))
    groups = ([one for _, one in group] for _, group in groupby(pairs, itemgetter(0)))
    return tuple(one for group in groups for one in (sorted(group, key=repr) if len(group) > 1 else group))


def _array(array: Any) -> Description:
    return array.tobytes(), (array.dtype, array.shape)
