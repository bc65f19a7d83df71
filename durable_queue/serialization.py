"""Conversion of tasks and results to and from JSON.

Both directions are strict: ``"7"`` is never coerced to ``7``, and a value that would not survive the round trip is
refused before it is stored. Unknown keys are ignored and missing keys take the defaults of the class, so a class can
change while its tasks are stored. Error messages never contain a value.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from itertools import count, cycle
from types import UnionType
from typing import (
    Annotated,
    Any,
    ClassVar,
    Final,
    Generic,
    Protocol,
    TypeAlias,
    TypeVar,
    Union,
    get_args,
    get_origin,
)

import attrs
import cattrs
from cattrs.errors import (
    AttributeValidationNote,
    ClassValidationError,
    IterableValidationError,
    IterableValidationNote,
)

from durable_queue import _json
from durable_queue._checks import check_name
from durable_queue._collection_hooks import (
    Inside,
    Refusal,
    is_anything,
    is_named_tuple,
    is_typed_dict,
    member_types,
    mismatch,
    type_name,
)
from durable_queue._converter import Converter, configure, field_types, scalar_fields
from durable_queue._json import JsonText as JsonText
from durable_queue.errors import PayloadError

_T = TypeVar("_T")

_SCALARS = frozenset({str, int, float, bool, type(None)})
_CONTAINERS = frozenset({list, tuple, dict})


class _AttrsTask(Protocol):
    # Not `attrs.AttrsInstance`, which is empty for pyright and so accepts everything.
    __attrs_attrs__: ClassVar[Any]


class _DataclassTask(Protocol):
    __dataclass_fields__: ClassVar[dict[str, Any]]


Task: TypeAlias = _AttrsTask | _DataclassTask
"""For annotations: an instance of an attrs class or a dataclass."""


def make_converter() -> cattrs.Converter:
    """Return a new converter with the strict rules of the queue.

    It supports attrs classes, dataclasses, typed dicts, named tuples, the JSON types, `typing.Any` and `object`
    (JSON values only), lists, tuples, sets and dicts of any of these, unions, `typing.Literal`, enums, and

    * `datetime.datetime`: aware only, ISO-8601 text; comes back in UTC,
    * `datetime.date` and `datetime.time`: ISO-8601 text,
    * `datetime.timedelta`: an integer of microseconds,
    * `uuid.UUID`, `decimal.Decimal` and `pathlib.Path`: text; a file name that is not Unicode is a ``file://`` URI,
    * `bytes`: base64 text,
    * subclasses of these; one that cannot be constructed from the value alone is decoded as its base class.

    Dict keys may have any of these types. Keys that are not written as text are stored as their JSON text.

    Register hooks for classes of your own on the result and pass it to ``DurableQueue(converter=...)``.
    """
    converter = Converter()
    configure(converter)
    return converter


def task_type_name(task_class: type, type_: str | None = None) -> str:
    """Return the name under which tasks of a class are stored.

    Args:
        task_class: the class; its ``task_type`` attribute is used when `type_` is None.
        type_: the name given at registration.

    Raises:
        TypeError: `task_class` is not a class, or the name is missing or not a string. The name of the class is
            never used, because renaming a class must not orphan stored tasks.
        ValueError: the name is blank, too long or holds characters that cannot be stored.
    """
    if not isinstance(task_class, type):
        raise TypeError(f"task_class must be a class, not an instance of {type(task_class).__qualname__}")
    if type_ is None:
        type_ = getattr(task_class, "task_type", None)
        if not isinstance(type_, str):
            raise TypeError(
                f"{task_class.__qualname__} has no stored name: give it a class attribute "
                'task_type: ClassVar[str] = "...", or register it with type="..."'
            )
    return check_name(type_, "type")


class PayloadCodec(Generic[_T]):
    """Turns tasks of one class into canonical JSON text and back.

    Args:
        converter: see `make_converter`.
        task_class: an attrs class or dataclass.

    Attributes:
        task_class: the class.

    Raises:
        TypeError: the class is neither, or one of its fields has a type that the converter does not know.
    """

    def __init__(self, converter: cattrs.Converter, task_class: type[_T]) -> None:
        if not isinstance(task_class, type):
            raise TypeError(f"a task class must be a class, not {type(task_class).__name__}")
        if not _has_fields(task_class):
            raise TypeError(
                f"{task_class.__qualname__} must be an attrs class or a dataclass to be stored as a task"
            )
        self.task_class = task_class
        try:
            self._unstructure = converter.get_unstructure_hook(task_class)
            self._structure = converter.get_structure_hook(task_class)
        except Exception as error:
            raise TypeError(
                f"{task_class.__qualname__} has a field that cannot be stored: {error}; "
                "change its annotation or register a hook on the converter"
            ) from error
        # A class of JSON scalars skips the hooks as long as each value has exactly its declared type.
        self._scalars = scalar_fields(converter, task_class)
        self._has_no_numbers = {int, float}.isdisjoint((self._scalars or {}).values())

    def encode(self, task: _T) -> JsonText:
        """Return the canonical JSON text of a task, after checking that it decodes to an equal task.

        Tasks are compared with ``==``, or field by field if the class does not define equality.

        Raises:
            TypeError: the task is not an instance of the class itself.
            PayloadError: a value cannot be stored or would come back changed; the message names its path.
        """
        if type(task) is not self.task_class:
            raise TypeError(
                f"expected a task of class {self.task_class.__qualname__}, not {type(task).__qualname__}"
            )
        problem: tuple[str, str]
        try:
            value = {}
            for name in self._scalars or ():
                value[name] = getattr(task, name)
            if self._needs_no_hooks(value):
                text = _json.encode(value, checked=self._has_no_numbers)
                again = self.task_class(**value)
            else:
                value = self._unstructure(task)
                text = _json.encode(value)
                if type(value) is not dict:
                    raise mismatch("an object", value)
                again = self._structure(_json.decode(text), self.task_class)
            if again == task:
                return text
            found = _difference(task, again, "$")
            if found is None and _json.encode(self._unstructure(again)) == text:
                return text
            problem = found or ("does not come back equal", "$")
        except Exception as error:  # noqa: BLE001  # application hooks and classes may raise anything
            problem = _explain(error, self.task_class)
            if problem[0].endswith(" is not JSON"):
                with suppress(Exception):  # not every annotation supports `isinstance`
                    problem = _wrong_type(task, self.task_class, "$", problem[1]) or problem
        # Raised outside the handler, so that no chained exception carries the value.
        raise PayloadError(*problem)

    def decode(self, text: str) -> _T:
        """Return a new task decoded from a payload.

        Raises:
            PayloadError: the text is not a JSON object, or a value in it is of the wrong type; the message has
                the path and the expected type, and never the value.
        """
        try:
            value = _json.decode(text)
            if type(value) is not dict:
                raise mismatch("an object", value)
            if self._needs_no_hooks(value):
                return self.task_class(**value)
            task: _T = self._structure(value, self.task_class)
        except Exception as error:  # noqa: BLE001  # application hooks and classes may raise anything
            problem = _explain(error, self.task_class)
        else:
            return task
        raise PayloadError(*problem)

    def _needs_no_hooks(self, value: dict[str, Any]) -> bool:
        scalars = self._scalars
        if scalars is None or len(value) != len(scalars):
            return False
        for name in scalars:  # noqa: SIM110  # `all` over a generator takes three times as long
            if type(value.get(name)) is not scalars[name]:
                return False
        return True


def encode_result(converter: cattrs.Converter, value: object) -> JsonText | None:
    """Return the canonical JSON text of a handler's result, or None for None.

    JSON values are unchanged, tuples become lists, and other types go through the converter: an attrs class or
    dataclass becomes an object, a datetime text, and so on. A bare set has no order and is refused.

    Raises:
        PayloadError: the value holds something that is not JSON; the message names its type and path.
    """
    if value is None:
        return None
    try:
        return _json.encode(_Plain(converter)(value))
    except Exception as error:  # noqa: BLE001  # application hooks may raise anything
        problem = _explain(error, type(value))
    raise PayloadError(*problem)


class _Plain:
    """Converts a result to JSON values by runtime type, since a result has no declared type (S5.1)."""

    def __init__(self, converter: cattrs.Converter) -> None:
        self._converter = converter
        # Stop once the size limit is certain to be exceeded: a list may contain itself many times.
        self._budget = _json.SIZE_LIMIT // 2

    def __call__(self, value: object, path: str = "$", depth: int = 0) -> object:
        kind = type(value)
        if kind in _SCALARS:
            return value
        if depth > _json.DEPTH_LIMIT:
            raise PayloadError(f"nested deeper than {_json.DEPTH_LIMIT} levels", path)
        if isinstance(value, list | tuple | dict) and kind in _CONTAINERS:
            self._budget -= len(value)
            if self._budget < 0:
                raise PayloadError(f"more values than fit the limit of {_json.SIZE_LIMIT} bytes")
            if isinstance(value, dict):
                return {key: self(item, path + _json.step(key), depth + 1) for key, item in value.items()}
            return [self(item, path + _json.step(index), depth + 1) for index, item in enumerate(value)]
        if isinstance(value, set | frozenset):
            raise PayloadError(f"a value of type {kind.__qualname__} is not JSON; return a sorted list", path)
        try:
            return self._converter.unstructure(value)
        except Exception as error:  # noqa: BLE001  # application hooks may raise anything
            reason, inner = _explain(error, kind)
        raise PayloadError(reason, path + inner[1:])


def _has_fields(kind: type) -> bool:
    return attrs.has(kind) or dataclasses.is_dataclass(kind)


def _compared_fields(kind: type) -> list[str]:
    if attrs.has(kind):
        return [field.name for field in attrs.fields(kind) if field.eq]
    return [field.name for field in dataclasses.fields(kind) if field.compare]


def _difference(ours: Any, theirs: Any, path: str) -> tuple[str, str] | None:
    """Return the reason and path of the first value that the round trip changed, or None."""
    kind, other = type(ours), type(theirs)
    if isinstance(ours, datetime) and isinstance(theirs, datetime):
        # In the hour that a zone repeats, no datetime of that zone equals one of another zone (PEP 495).
        same = ours.astimezone(UTC) == theirs.astimezone(UTC)
        return None if same else ("does not come back equal", path)
    if kind is not other and not {kind, other} <= {int, float}:
        return f"comes back as {other.__qualname__} instead of {kind.__qualname__}", path
    if ours == theirs:
        return None
    pairs: list[tuple[str, Any, Any]]
    if kind in (list, tuple) and len(ours) == len(theirs):
        pairs = [(_json.step(index), *pair) for index, pair in enumerate(zip(ours, theirs, strict=True))]
    elif kind is dict:
        if ours.keys() != theirs.keys():
            return "has a key that does not come back equal", path
        pairs = [(_json.step(key), value, theirs[key]) for key, value in ours.items()]
    elif _has_fields(kind):
        pairs = [(f".{name}", getattr(ours, name), getattr(theirs, name)) for name in _compared_fields(kind)]
    elif kind.__eq__ is object.__eq__:  # type: ignore[comparison-overlap]  # both are functions of the same slot
        # The class has no equality of its own; `PayloadCodec.encode` compares what it is encoded to.
        pairs = []
    else:
        return "does not come back equal", path
    for step, one, two in pairs:
        found = _difference(one, two, path + step)
        if found is not None:
            return found
    return None


def _wrong_type(value: Any, declared: Any, path: str, target: str) -> tuple[str, str] | None:
    """Return the reason and path of a value that is not of its declared type, at the path `target` or above it."""
    if get_origin(declared) in (Annotated, Final):
        return _wrong_type(value, get_args(declared)[0], path, target)
    kind = type(value)
    members = get_args(declared) if get_origin(declared) in (Union, UnionType) else (declared,)
    if kind in _SCALARS or any(is_anything(member) or isinstance(member, TypeVar) for member in members):
        return None
    classes = {dict if is_typed_dict(member) else get_origin(member) or member: member for member in members}
    base = next((base for base in classes if isinstance(base, type) and isinstance(value, base)), None)
    if base is None and path != target and not all(isinstance(member, type) for member in classes):
        return None  # a NewType or alias, which the value may well match
    if base is None or (path == target and kind not in classes):
        found = kind.__qualname__ if base is None else f"its subclass {kind.__qualname__}"
        return f"must be of type {type_name(declared)}, not {found}", path
    for key, item, hint in _parts(value, classes[base]):
        inner = path + _json.step(key)
        is_on_path = f"{target}.".startswith((f"{inner}.", f"{inner}["))
        if is_on_path and (problem := _wrong_type(item, hint, inner, target)):
            return problem
    return None


def _parts(value: Any, declared: Any) -> Iterable[tuple[Any, Any, Any]]:
    """Return the key, value and declared type of each field or element of a value."""
    if _has_fields(type(value)):
        return [(name, getattr(value, name), hint) for name, hint in field_types(type(value)).items()]
    if is_typed_dict(declared):
        return [(name, value.get(name), hint) for name, (hint, _) in member_types(declared).items()]
    if is_named_tuple(declared):
        return zip(count(), value, (hint for hint, _ in member_types(declared).values()))
    hints = [hint for hint in get_args(declared) if hint is not Ellipsis]
    if isinstance(value, Mapping):
        return zip(value, value.values(), cycle(hints[1:]))
    return zip(count(), value, cycle(hints)) if isinstance(value, Collection) else ()


def _explain(error: Exception, expected: Any) -> tuple[str, str]:
    """Return the reason and path of a conversion error, without any value."""
    path = "$"
    while True:
        if isinstance(error, Inside):
            path += _json.step(error.step)
            expected = error.expected
            error = error.error
        elif isinstance(error, ClassValidationError | IterableValidationError):
            error = error.exceptions[0]
            note = _note(error)
            if note is not None:
                path += _json.step(note.name if isinstance(note, AttributeValidationNote) else note.index)
                expected = note.type
                if isinstance(error, KeyError) and error.args == (getattr(note, "name", None),):
                    return "is missing", path
        else:
            break
    if isinstance(error, PayloadError):
        return error.reason, path + error.path[1:]
    if isinstance(error, Refusal):
        return str(error), path
    if isinstance(error, RecursionError):
        return f"nested deeper than {_json.DEPTH_LIMIT} levels, or contains itself", path
    return f"is no valid {type_name(expected)} ({type(error).__name__})", path


def _note(error: Exception) -> AttributeValidationNote | IterableValidationNote | None:
    for note in reversed(getattr(error, "__notes__", ())):
        if isinstance(note, AttributeValidationNote | IterableValidationNote):
            return note
    return None
