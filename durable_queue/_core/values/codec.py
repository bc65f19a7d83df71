"""From a task or a result to its JSON text, and back."""

from functools import cache
from pathlib import Path
from typing import Any, ClassVar, Protocol

import cattrs

from durable_queue._core.errors import PayloadError
from durable_queue._core.model.facts import EXACT, EXTRA_KEYS, Facts, decoded, has_fact, with_facts_inside
from durable_queue._core.util import json_text
from durable_queue._core.util.checks import DEFINE_TYPES, check_name
from durable_queue._core.util.json_text import JsonText
from durable_queue._core.util.tables import way_out
from durable_queue._core.values.annotations import has_fields, origin_of, type_name, type_names
from durable_queue._core.values.converter import Converter, configure, read_path, scalar_fields, write_path
from durable_queue._core.values.hooks import mismatch
from durable_queue._core.values.passage import Dropping, dropping
from durable_queue._core.values.round_trip import has_only_fields
from durable_queue._core.values.texts import Texts, undeclared, write_undeclared

_MAX_SHORT_STRING = 2**20
_MAX_SMALL_NUMBER = 2**64
_NATIVE_PATH = type(Path())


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

    The page "Field types" of the manual lists the types that it supports.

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
        self._codec = ClassCodec(converter, task_class)
        self.task_class = task_class

    def encode(self, task: T) -> JsonText:
        """Return the canonical JSON text of a task, after checking that each value in it comes back the same.

        The text does not say which fields of a pydantic model were unset.

        Raises:
            TypeError: the task is not an instance of the class itself.
            PayloadError: a value cannot be stored or would come back changed; the message names its path.
        """
        text, facts = self._codec.write(task)
        # Without this fact, the keys would be refused like fields that the class has lost.
        return (with_facts_inside(text, facts) or text) if has_fact(facts, EXTRA_KEYS) else text

    def decode(self, text: str) -> T:
        """Return a new task decoded from a payload.

        Raises:
            PayloadError: the text is not a JSON object, has a field that the class lacks, or has a value of the wrong
                type; the message has the path and the expected type, and never the value.
        """
        data, facts = decoded(text)
        return self._codec.read(data, facts | {EXACT: []})


class ClassCodec[T]:
    """Does what `PayloadCodec` does, together with the facts that a record keeps beside the text.

    Args:
        converter: see `make_converter`.
        task_class: the class.
    """

    def __init__(self, converter: cattrs.Converter, task_class: type[T]) -> None:
        if not isinstance(task_class, type):
            raise TypeError(f"a task class must be a class, not {type(task_class).__name__}")
        if not has_fields(task_class):
            raise TypeError(
                f"{task_class.__qualname__} must be an attrs class, a dataclass or a model of pydantic 2 "
                "to be stored as a task"
            )
        self.task_class = task_class
        try:
            hooks = converter.get_unstructure_hook(task_class), converter.get_structure_hook(task_class)
        except Exception as error:
            if advice := array_advice(error):
                raise TypeError(
                    f"{task_class.__qualname__} has a field that cannot be stored: {advice}"
                ) from error
            raise TypeError(
                f"{task_class.__qualname__} has a field that cannot be stored: {error}; {annotation_advice(error)}"
            ) from error
        self._texts = Texts(converter, task_class, *hooks)
        # A class of JSON scalars and paths skips the hooks as long as each value has exactly its declared type. With
        # the hooks, `enqueue_all` takes up to a quarter more instructions.
        self._scalars = scalar_fields(converter, task_class) if has_only_fields(task_class) else None
        self._paths = [name for name, kind in (self._scalars or {}).items() if kind is Path]
        self._has_dict = bool(task_class.__dictoffset__)

    def write(self, task: T) -> tuple[JsonText, Facts]:
        """Return the text of a task and the facts about it; see `PayloadCodec.encode`."""
        if type(task) is not self.task_class:
            raise TypeError(
                "expected a task of class {}, not {}".format(*type_names(self.task_class, type(task)))
            )
        try:
            value, length = self._small_scalars(task)
            if value is not None and not (self._has_dict and len(vars(task)) > len(value)):
                again = self._from_scalars(value) if self._paths else self.task_class(**value)
                if again == task:
                    return json_text.encode(value, checked=True, length=length), {}
        except Exception:  # noqa: BLE001, S110  # the hooks say what is wrong
            pass
        text, facts = self._texts.write(task)
        if not text.startswith("{"):
            raise PayloadError(str(mismatch("an object", json_text.plain(text))))
        return text, facts

    def read(self, data: Any, facts: Facts) -> T:
        """Return a new task from the JSON value of a payload; see `PayloadCodec.decode`."""
        if type(data) is not dict:
            raise PayloadError(str(mismatch("an object", data)))
        if self._needs_no_hooks(data):
            try:
                return self._from_scalars(data)
            except Exception:  # noqa: BLE001, S110  # as above
                pass
        task: T = self._texts.read(data, facts)
        return task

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
    """Return what to do if an error, or one of its causes, is the missing hook of a table or the like."""
    while error is not None and not isinstance(error, cattrs.StructureHandlerNotFoundError):
        error = error.__cause__
    kind = None if error is None else origin_of(error.type_)
    if advice := way_out(kind):
        return (
            f"{type_name(kind)} is not JSON; {advice}. To store it as it is, register hooks on the converter"
        )
    return None


def encode_result(converter: cattrs.Converter, value: object) -> JsonText | None:
    """Return the canonical JSON text of a value that has no annotation, or None for None.

    JSON values are unchanged. Any other value gets a tag with its class, such as ``{"$py.tuple": [1,2]}``.

    Args:
        converter: see `make_converter`.
        value: the value, such as the result of a step.

    Raises:
        PayloadError: the value holds something that would not come back the same; the message names its path.
    """
    return with_facts_inside(*write_undeclared(converter, value))


def decode_result(converter: cattrs.Converter, text: str | None) -> Any:
    """Undo `encode_result`; PayloadError if a class has changed or is not defined."""
    data, facts = decoded(text)
    if not facts:
        return data
    with dropping.set(Dropping.UNLESS_RENAMED):
        return undeclared(converter).read(data, facts)


@cache
def usual_converter() -> cattrs.Converter:
    """Return the default converter for results, cached because it is slow to build."""
    return make_converter()
