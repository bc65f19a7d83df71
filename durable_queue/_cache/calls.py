"""What the cache compares of a call, apart from its files: the name of its entry, and the state of its function."""

import json
import os
from collections.abc import Callable, Sequence
from datetime import datetime
from functools import partial
from typing import NamedTuple

from durable_queue._cache.entries import Result, entry_name
from durable_queue._cache.states import State
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.errors import PayloadError
from durable_queue._core.model.facts import facts_text
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import Results, filled
from durable_queue._core.util.held_paths import parts_of, paths_among
from durable_queue._core.util.json_text import SCALARS, unlimited_text
from durable_queue._core.values.functions import FunctionCodec
from durable_queue._core.values.untyped import comparable_json
lazy from durable_queue._cache.code.code import Code
lazy from durable_queue._cache.code.variables import Place

BY_VALUE = "cache_by"
"""Stands where the other entries have their arguments and the digest of their code."""


class IdentifiedCall(NamedTuple):
    """A task for which `cache_by` has returned a value.

    Attributes:
        task: its record.
        name: the name of its entry in the cache.
        value: what `cache_by` has returned, as JSON.
    """

    task: StoredTask
    name: str
    value: str

    def earlier_names(self, task_type: TaskType) -> list[str]:
        """Return the names of the entries of earlier versions that count for it, the latest one last."""
        versions = range(1, task_type.version) if task_type.migrate is not None else ()
        return [entry_name(task_type.name, version, BY_VALUE, self.value) for version in versions]


def identify(task: StoredTask, task_type: TaskType, results: Results | None) -> IdentifiedCall | None:
    """Return the call of a task; None if `cache_by` says that this call is not cached.

    Raises:
        PayloadError: the arguments do not decode, or `cache_by` gives no value that can be stored.
    """
    assert task_type.cache_by is not None
    arguments = task_type.decode(task, results, with_defaults=True)
    try:
        value = task_type.cache_by(arguments)
    except Exception as error:
        raise PayloadError(
            f"cache_by of {task.type!r} raised {type(error).__name__}, so the function was not called"
        ) from error
    if value is None:
        return None
    try:
        text = json.dumps(comparable_json(task_type.codecs.converter, value), sort_keys=True)
    except (ArithmeticError, PayloadError, RecursionError) as error:
        raise PayloadError(
            f"cache_by of {task.type!r} returned a value that cannot be stored, so the function was not called; "
            "return something like a text, a number, or a tuple of these"
        ) from error
    return IdentifiedCall(task, entry_name(task.type, task_type.version, BY_VALUE, text), text)


class CachedCall:
    """A task of a cached function.

    Attributes:
        arguments: the decoded ones.
        identity: the function and the arguments, in their stored form.
        folder: the working directory; None if no argument is a relative path.
        name: that of its entry.
        paths: those among its arguments.
        results: those of its entry, once that has been read.
        stored_at: when that entry was last written; None without one.
        has_missed: whether it is known that none of them fits.
    """

    def __init__(
        self,
        task: StoredTask,
        task_type: TaskType,
        *,
        arguments: object,
        identity: tuple[object, ...],
        folder: str | None,
        state: State,
        paths: Sequence[str],
    ) -> None:
        self.task, self.task_type, self.state, self.paths = task, task_type, state, paths
        self.arguments, self.identity, self.folder = arguments, identity, folder
        self.name = self.name_in(folder)
        self.results: Sequence[Result] = ()
        self.stored_at: datetime | None = None
        self.has_missed = False

    def name_in(self, folder: str | None) -> str:
        """Return the name that its entry has in a working directory."""
        return entry_name(*self.identity, folder)


class CachedFunctions:
    """Takes the code and the globals of each function once, when the turn of its first call comes.

    That is after a parent has set a global for its children, and before the function can change one itself.
    """

    def __init__(self) -> None:
        self._codes: dict[TaskType | type, Code] = {}
        self._defaults: dict[TaskType, dict[str, object]] = {}
        self._states: dict[tuple[object, ...], State] = {}
        self._blanks: dict[Place, object] = {}

    def has_taken(self, task_type: TaskType) -> bool:
        """Whether the code and the globals of this function have been taken."""
        return task_type in self._codes

    def call_of(
        self,
        task: StoredTask,
        task_type: TaskType,
        arguments: object,
        results: Results | None,
        working_directory: Callable[[], str] = os.getcwd,
    ) -> CachedCall:
        """Return the call of a task, given its decoded arguments and the results that are filled into those."""
        given, function = vars(arguments), self._code_of(task_type)
        left_out = {name: value for name, value in self._defaults[task_type].items() if name not in given}
        values = [*given.values(), *left_out.values()]
        paths: Sequence[str] = ()
        classes: tuple[type, ...] = ()
        # Most rows have only texts and numbers, and their hits should be quick.
        if not SCALARS.issuperset(map(type, values)):
            parts = parts_of(values)
            paths = paths_among(parts)
            # An argument may be of a subclass that the function's code never names.
            classes = tuple(
                dict.fromkeys(one for one in map(type, parts) if one.__module__ in function.scope)
            )
        key = task_type, tuple(left_out), classes
        if key not in self._states:
            codes = [function, *map(self._code_of, classes)]
            self._states[key] = State(
                codes, task_type.version, left_out, does_code_decide=task_type.cache is True
            )
        return CachedCall(
            task,
            task_type,
            arguments=arguments,
            identity=_identity_of(task, task_type, results),
            folder=_folder_for(paths, working_directory),
            state=self._states[key],
            paths=paths,
        )

    def _code_of(self, source: TaskType | type) -> Code:
        if source not in self._codes:
            if isinstance(source, TaskType):
                self._defaults[source] = _defaults_of(source)
                self._codes[source] = Code(source.handler, self._defaults[source], self._blanks)
            else:
                self._codes[source] = Code(source, {}, self._blanks)
        return self._codes[source]


def entry_names(task: StoredTask, task_type: TaskType, results: Results | None = None) -> list[str]:
    """Return the names of all entries from which a task of a cached function could take its result.

    Raises:
        PayloadError: see `identify`.
    """
    values = (_defaults_of(task_type) | vars(task_type.decode(task, results))).values()
    folder = _folder_for(paths_among(parts_of(list(values))), os.getcwd)
    by_arguments = entry_name(*_identity_of(task, task_type, results), folder)
    if task_type.cache_by is None:
        return [by_arguments]
    call = identify(task, task_type, results)
    return [] if call is None else [call.name, *call.earlier_names(task_type), by_arguments]


def _identity_of(task: StoredTask, task_type: TaskType, results: Results | None) -> tuple[object, ...]:
    # Without this, each `version` would keep an entry of its own.
    older_version = None if task.payload_version == task_type.version else task.payload_version
    return task.type, older_version, _payload_of(task, task_type, results)


def _folder_for(paths: Sequence[str], working_directory: Callable[[], str]) -> str | None:
    return None if all(map(os.path.isabs, paths)) else working_directory()


def _defaults_of(task_type: TaskType) -> dict[str, object]:
    parameters = task_type.signature.parameters.values() if task_type.signature else ()
    return {one.name: one.default for one in parameters if one.default is not one.empty}


def _payload_of(
    task: StoredTask, task_type: TaskType, results: Results | None
) -> tuple[str | None, str | None]:
    """Return the stored form of the arguments, which is the same for a value and for an output that gives it."""
    if results is None:
        return task.payload_text, task.payload_facts
    fill = partial(filled, task.payload_text, task.payload_facts, results)
    # These parameters show the order of an output's fields, so the result may depend on it.
    ordered = task_type.codec.dict_parameters if isinstance(task_type.codec, FunctionCodec) else ()
    data, facts = fill(arrange=task_type.in_field_order if ordered else None)
    if ordered and (
        others := [name for name in data if name not in ordered and type(data[name]) not in SCALARS]
    ):
        as_stored, _ = fill()
        data |= {name: as_stored[name] for name in others}
    return unlimited_text(data), facts_text(facts)
