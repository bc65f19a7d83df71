"""From a task or a result to its JSON text, and back."""

from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, ClassVar, Protocol

import cattrs
from cattrs.errors import (
    AttributeValidationNote,
    ClassValidationError,
    IterableValidationError,
    IterableValidationNote,
)

from durable_queue._core.errors import PayloadError
from durable_queue._core.model.facts import Facts
from durable_queue._core.util import json_text
from durable_queue._core.util.checks import DEFINE_TYPES, check_name
from durable_queue._core.util.json_text import SCALARS, JsonText, Unordered
from durable_queue._core.util.placeholders import placeholders_in
from durable_queue._core.util.tables import is_numpy_scalar, way_out
from durable_queue._core.values.annotations import has_fields, origin_of, type_name, type_names
from durable_queue._core.values.collection_hooks import Inside, Refusal, mismatch, size_with
from durable_queue._core.values.converter import Converter, configure, read_path, scalar_fields, write_path
from durable_queue._core.values.delivered import Delivered
from durable_queue._core.values.losses import check_state, hidden_state_test
from durable_queue._core.values.object_facts import read_with_facts, write_with_facts
from durable_queue._core.values.passing_on import write_passed_on
from durable_queue._core.values.pydantic import is_old_model
from durable_queue._core.values.pydantic_hooks import old_model_advice
from durable_queue._core.values.round_trip import Comparison, Problem, are_equal, wrong_type
from durable_queue._core.values.warnings import hold_back_warnings
from durable_queue._core.values.zones import OnLostZone

_MAX_SHORT_STRING = 2**20
_MAX_SMALL_NUMBER = 2**64
_CONTAINERS = frozenset({list, tuple, dict})
_NATIVE_PATH = type(Path())


class _NotJsonError(PayloadError):
    """The hooks have passed on a value that JSON has no type for, usually because its annotation names another."""


class _AttrsTask(Protocol):
    # Not `attrs.AttrsInstance`, which is empty for pyright and so accepts everything.
    __attrs_attrs__: ClassVar[Any]


class _DataclassTask(Protocol):
    __dataclass_fields__: ClassVar[dict[str, Any]]


class _ModelTask(Protocol):
    __pydantic_core_schema__: ClassVar[Any]


Task = _AttrsTask | _DataclassTask | _ModelTask
"""For annotations: an instance of an attrs class, a dataclass or a pydantic model."""


def make_converter() -> cattrs.Converter:
    """Return a new converter with the strict rules of the queue.

    The page "Field types" of the manual lists the types that it supports. Subclasses of the types for times, paths,
    UUIDs, decimals and bytes work too. One that cannot be constructed from the value alone is decoded as its base
    class.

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


class PayloadCodec[T]:
    """Turns tasks of one class into canonical JSON text and back.

    Args:
        converter: see `make_converter`.
        task_class: an attrs class, a dataclass or a pydantic model.

    Attributes:
        task_class: the class.

    Raises:
        TypeError: `task_class` is not such a class, or the converter does not know the type of one of its fields.
    """

    def __init__(self, converter: cattrs.Converter, task_class: type[T]) -> None:
        self._codec = ClassCodec(converter, task_class, Delivered())
        self.task_class = task_class

    def encode(self, task: T) -> JsonText:
        """Return the canonical JSON text of a task, after checking that it decodes to an equal task.

        Tasks are compared with ``==``, or field by field if the class does not define equality.

        Raises:
            TypeError: the task is not an instance of the class itself.
            PayloadError: a value cannot be stored or would come back changed; the message names its path.
        """
        return self._codec.write(task)[0]

    def decode(self, text: str) -> T:
        """Return a new task decoded from a payload.

        Raises:
            PayloadError: the text is not a JSON object, or a value in it is of the wrong type; the message has
                the path and the expected type, and never the value.
        """
        return self._codec.read(json_text.decode(text), {})


class ClassCodec[T]:
    """Does what `PayloadCodec` does, together with the facts that a record keeps beside the text.

    Args:
        converter: see `make_converter`.
        task_class: the class.
        delivered: the subclasses and keys that it accepts although they are not declared.
    """

    def __init__(self, converter: cattrs.Converter, task_class: type[T], delivered: Delivered) -> None:
        self._converter, self._delivered = converter, delivered
        if not isinstance(task_class, type):
            raise TypeError(f"a task class must be a class, not {type(task_class).__name__}")
        if is_old_model(task_class):
            raise TypeError(old_model_advice(task_class))
        if not has_fields(task_class):
            raise TypeError(
                f"{task_class.__qualname__} must be an attrs class, a dataclass or a pydantic model "
                "to be stored as a task"
            )
        self.task_class = task_class
        try:
            self._unstructure = converter.get_unstructure_hook(task_class)
            self._structure = converter.get_structure_hook(task_class)
        except Exception as error:
            if advice := array_advice(error):
                raise TypeError(
                    f"{task_class.__qualname__} has a field that cannot be stored: {advice}"
                ) from error
            raise TypeError(
                f"{task_class.__qualname__} has a field that cannot be stored: {error}; {annotation_advice(error)}"
            ) from error
        # A class of JSON scalars and paths skips the hooks as long as each value has exactly its declared type. With
        # the hooks, `enqueue_all` takes up to a quarter more instructions.
        self._scalars = scalar_fields(converter, task_class)
        self._paths = [name for name, kind in (self._scalars or {}).items() if kind is Path]
        self._may_hide_state = None if self._scalars is None else hidden_state_test(task_class)

    def write(self, task: T, on_lost_zone: OnLostZone = None) -> tuple[JsonText, Facts]:
        """Return the text of a task and the facts about it; see `PayloadCodec.encode`."""
        if type(task) is not self.task_class:
            raise TypeError(
                "expected a task of class {}, not {}".format(*type_names(self.task_class, type(task)))
            )
        problem: tuple[str, str]
        facts: Facts = {}
        try:
            value, length = self._small_scalars(task)
            if value is not None:
                text = json_text.encode(value, checked=True, length=length)
                again = self._from_scalars(value) if self._paths else self.task_class(**value)
                may_lose_state = self._may_hide_state is not None and self._may_hide_state(task)
                # Scalars and paths have a single truth value, and this is the usual task.
                if not may_lose_state and again == task:
                    return text, facts
            else:
                size_with(self._unstructure, task)
                if self._delivered:
                    value, facts, may_lose_state = write_passed_on(self._unstructure, task, self._delivered)
                else:
                    value, facts, may_lose_state = write_with_facts(self._unstructure, task)
                json_text.check(value, type_error=_NotJsonError)
                text = json_text.encode(value, checked=True)
                if type(value) is not dict:
                    raise mismatch("an object", value)
                # A value that loses something is refused below, and needs no warning as well.
                again, _ = hold_back_warnings(
                    read_with_facts,
                    self._structure,
                    json_text.round_trip(text, value),
                    self.task_class,
                    facts,
                )
            found = None if are_equal(again, task) else self._difference(task, again, text)
            if found is None:
                if may_lose_state:
                    check_state(self._converter, task, again, self._delivered, on_lost_zone)
                return text, facts
            problem = found
        except Exception as error:  # noqa: BLE001  # application hooks and classes may raise anything
            problem = _explain(error, self.task_class)
            if isinstance(error, _NotJsonError):
                with suppress(Exception):  # the first message is still true
                    problem = wrong_type(task, self.task_class, "$", problem[1]) or problem
        # Raised outside the handler, so that no chained exception carries the value.
        raise _refusal(task, *problem)

    def _difference(self, task: T, again: T, text: JsonText) -> Problem | None:
        """Return what has changed in a task that is not equal to what has come back; None if nothing matters."""
        comparison = Comparison(self._delivered)
        found = comparison.difference(task, again, self.task_class)
        if found or comparison.is_complete:
            return found
        is_same = Unordered(json_text.encode(self._unstructure(again))) == Unordered(text)
        return None if is_same else ("does not come back equal", "$")

    def read(self, data: Any, facts: Facts) -> T:
        """Return a new task from the JSON value of a payload; see `PayloadCodec.decode`."""
        try:
            if type(data) is not dict:
                raise mismatch("an object", data)
            if self._needs_no_hooks(data):
                try:
                    return self._from_scalars(data)
                except UnicodeDecodeError:
                    # Windows cannot read every file name that POSIX has stored. The hooks' error names the field.
                    pass
            task: T = read_with_facts(self._structure, data, self.task_class, facts)
        except Exception as error:  # noqa: BLE001  # application hooks and classes may raise anything
            problem = _explain(error, self.task_class)
        else:
            return task
        raise PayloadError(*problem)

    def _small_scalars(self, task: T) -> tuple[dict[str, Any] | None, int]:
        """Return the JSON of a task and the total length of its strings; None if it needs hooks or a check."""
        if self._scalars is None:
            return None, 0
        fields, length = {}, 0
        for name, kind in self._scalars.items():
            value = getattr(task, name)
            if kind is Path and type(value) is _NATIVE_PATH:
                value = write_path(value)
            elif type(value) is not kind:
                return None, 0
            if type(value) is str:
                length += len(value)
            elif not abs(value) < _MAX_SMALL_NUMBER:
                return None, 0
            fields[name] = value
        return fields if length < _MAX_SHORT_STRING else None, length

    def _from_scalars(self, value: dict[str, Any]) -> T:
        if self._paths:
            value = value.copy()
            for name in self._paths:
                value[name] = read_path(Path, value[name])
        return self.task_class(**value)

    def _needs_no_hooks(self, value: dict[str, Any]) -> bool:
        scalars = self._scalars
        if scalars is None or len(value) != len(scalars):
            return False
        for name, kind in scalars.items():  # noqa: SIM110  # `all` takes three times as long
            if type(value.get(name)) is not (str if kind is Path else kind):
                return False
        return True


def annotation_advice(error: BaseException | None) -> str:
    """Return what to do about the error of an annotation that cannot be stored."""
    while error is not None and not isinstance(error, NameError | ImportError):
        error = error.__cause__
    return "change the annotation or register a hook on the converter" if error is None else DEFINE_TYPES


def array_advice(error: BaseException | None) -> str | None:
    """Return what to do if an error, or one of its causes, is the missing hook of a type of numpy or of a table."""
    while error is not None and not isinstance(error, cattrs.StructureHandlerNotFoundError):
        error = error.__cause__
    kind = None if error is None else origin_of(error.type_)
    if is_numpy_scalar(kind):
        return f"{type_name(kind)} is no annotation for a task; write int, float or bool, which accept its values"
    if advice := way_out(kind):
        return (
            f"{type_name(kind)} is not JSON; {advice}. To store it as it is, register hooks on the converter"
        )
    return None


def encode_result(converter: cattrs.Converter, value: object) -> JsonText | None:
    """Return the canonical JSON text of a handler's result, or None for None.

    JSON values are unchanged, tuples become lists, and other types go through the converter: an attrs class,
    dataclass or model becomes an object, a datetime a string, and so on. A bare set has no order and is refused.

    Args:
        converter: see `make_converter`.
        value: the result.

    Raises:
        PayloadError: the value holds something that is not JSON; the message names its type and path.
    """
    return write_result(converter, value)[0]


def write_result(converter: cattrs.Converter, value: object) -> tuple[JsonText | None, Facts]:
    """Return what `encode_result` does, and the facts about that text."""
    if value is None:
        return None, {}
    try:
        if type(value) in SCALARS:
            return json_text.encode(value), {}
        data, facts, _ = write_with_facts(_Plain(converter), value)
        return json_text.encode(data), facts
    except Exception as error:  # noqa: BLE001  # application hooks may raise anything
        problem = _explain(error, type(value))
    raise _refusal(value, *problem)


def _refusal(value: object, reason: str, path: str) -> PayloadError:
    """Return the error for a value that cannot be stored; a call or an output in it is the likely cause."""
    placeholder = next(placeholders_in(value, in_objects=True), None)
    return PayloadError(reason if placeholder is None else placeholder.misplaced, path)


class _Plain:
    """Converts a result to JSON values by runtime type, since a result has no declared type (S5.1)."""

    def __init__(self, converter: cattrs.Converter) -> None:
        self._converter = converter
        # Stop once the size limit is certain to be exceeded: a list may contain itself many times.
        self._size = 0

    def __call__(self, value: object, path: str = "$", depth: int = 0) -> object:
        kind = type(value)
        if kind in SCALARS:
            return value
        if depth > json_text.DEPTH_LIMIT:
            raise PayloadError(f"nested deeper than {json_text.DEPTH_LIMIT} levels", path)
        if isinstance(value, list | tuple | dict) and kind in _CONTAINERS:
            self._size = json_text.check_size(self._size + json_text.ITEM_SIZE * len(value))
            if SCALARS.issuperset(map(type, value.values() if isinstance(value, dict) else value)):
                return list(value) if kind is tuple else value
            if isinstance(value, dict):
                return {key: self(item, path + json_text.step(key), depth + 1) for key, item in value.items()}
            return [self(item, path + json_text.step(index), depth + 1) for index, item in enumerate(value)]
        if isinstance(value, set | frozenset):
            raise PayloadError(f"a value of type {kind.__qualname__} is not JSON; return a sorted list", path)
        try:
            hook = self._converter.get_unstructure_hook(value.__class__)
            # Its first byte has been counted with the list or dict that holds it.
            self._size = json_text.check_size(self._size + max(0, size_with(hook, value) - 1))
            return hook(value)
        except Exception as error:  # noqa: BLE001  # application hooks may raise anything
            reason, inner = _explain(error, kind)
        raise PayloadError(reason, path + inner[1:])


def _explain(error: Exception, expected: Any) -> tuple[str, str]:
    """Return the reason and path of a conversion error, without any value."""
    path = "$"
    while True:
        if isinstance(error, Inside):
            path += json_text.step(error.step)
            expected = error.expected
            error = error.error
        elif isinstance(error, ClassValidationError | IterableValidationError):
            error = error.exceptions[0]
            note = _note(error)
            if note is not None:
                path += json_text.step(note.name if isinstance(note, AttributeValidationNote) else note.index)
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
        return f"nested deeper than {json_text.DEPTH_LIMIT} levels, or contains itself", path
    return f"is not a valid {type_name(expected)} ({type(error).__name__})", path


def _note(error: Exception) -> AttributeValidationNote | IterableValidationNote | None:
    for note in reversed(getattr(error, "__notes__", ())):
        if isinstance(note, AttributeValidationNote | IterableValidationNote):
            return note
    return None


@cache
def usual_converter() -> cattrs.Converter:
    """Return the default converter for results, cached because it is slow to build."""
    return make_converter()
