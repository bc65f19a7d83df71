"""What the cache compares of a call, apart from its files: the name of its entry, and the state of its function."""

import json
import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from datetime import datetime
from typing import NamedTuple

from durable_queue._cache.entries import Result, entry_name
from durable_queue._cache.spellings import other_spellings
from durable_queue._cache.states import State
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.errors import PayloadError
from durable_queue._core.model.facts import (
    AS_IS,
    CONVERTED,
    EXACT,
    MADE_BY,
    facts_from,
    facts_text,
    has_fact,
    without_facts,
)
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import Results, filled
from durable_queue._core.util.held_paths import parts_of, paths_among
from durable_queue._core.util.json_text import SCALARS, has_tags, unlimited_text
from durable_queue._core.values.functions import FunctionCodec
from durable_queue._core.values.keys import comparable_json
lazy from durable_queue._cache.code.code import Code
lazy from durable_queue._cache.code.variables import Place
lazy from durable_queue._cache.key_classes import classes_in, declared_classes
lazy from durable_queue._core.engine.registry.earlier_calls import (
    earlier_payload,
    earlier_record,
    earlier_results,
    was_refused,
)

BY_VALUE = "cache_by"
"""Stands where the other entries have their arguments and the digest of their code."""


class IdentifiedCall(NamedTuple):
    """A task for which `cache_by` has returned a value.

    Attributes:
        task: its record.
        name: the name of its entry in the cache.
        value: what `cache_by` has returned, as JSON.
        results: those of the outputs among its arguments.
        classes: those in the value that its JSON does not show.
        undeclared: those of them that count for the name.
    """

    task: StoredTask
    name: str
    value: str
    results: Results | None
    classes: set[type]
    undeclared: set[type]

    def other_names(self, task_type: TaskType) -> dict[str, int]:
        """Return the names of the other entries that count for it, the latest one first, each with its version."""
        names, earlier = {}, self._value_in_0_9_0(task_type)
        oldest = task_type.version if task_type.migrate is None else 1
        for version in range(task_type.version, oldest - 1, -1):
            # The second name is from before the parameters had their annotations.
            for classes in self.undeclared, self.classes:
                names[_name_by_value(task_type, version, self.value, classes)] = version
            if earlier is not None:
                names[entry_name(task_type.name, version, BY_VALUE, earlier)] = version
        names.pop(self.name, None)
        return names

    def _value_in_0_9_0(self, task_type: TaskType) -> str | None:
        if not _may_differ_in_0_9_0(self.task):
            return self.value
        try:
            record, results = _in_0_9_0(self.task, task_type, self.results)
            call = identify(record, task_type, results)
        except PayloadError:
            # `cache_by` has been written for today's arguments.
            return self.value
        return call and call.value


def _name_by_value(task_type: TaskType, version: int, value: str, classes: Iterable[type]) -> str:
    """Return the name for a value of `cache_by`.

    The name differs from the one in release 0.9.0, where the same value may have stood for another call. For example,
    `cache_by` took the date of a datetime after that datetime had been turned into UTC.
    """
    # An int for `float` stays an int, also in the field of an object.
    data = json.loads(value, parse_float=lambda text: int(one) if (one := float(text)).is_integer() else one)
    return entry_name(task_type.name, version, BY_VALUE, data, sorted(kind.__name__ for kind in classes))


def _may_differ_in_0_9_0(task: StoredTask) -> bool:
    facts = task.payload_facts
    return has_tags(task.payload_text) or (facts is not None and has_fact(facts_from(facts), AS_IS, EXACT))


def _in_0_9_0(
    task: StoredTask, task_type: TaskType, results: Results | None
) -> tuple[StoredTask, Results | None]:
    return earlier_record(task, task_type), results and earlier_results(results, task_type)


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
    classes = undeclared = set() if type(value) in SCALARS else classes_in(value)
    if classes and isinstance(codec := task_type.for_form(task.call_form).codec, FunctionCodec):
        undeclared = classes - declared_classes(codec, vars(arguments))
    name = _name_by_value(task_type, task_type.version, text, undeclared)
    return IdentifiedCall(task, name, text, results, classes, undeclared)


class CachedCall:
    """A task of a cached function.

    Attributes:
        arguments: the decoded ones.
        outputs: the results that are filled into those.
        identity: the function and the arguments, in their stored form.
        folder: the working directory; None if no argument is a relative path.
        name: that of its entry.
        paths: those among its arguments.
        results: those of its entry, once that has been read.
        stored_at: when that entry was last written; None without one.
        has_missed: whether it is known that none of them fits.
        error: why the one that fits cannot be read, once that has been tried.
        is_running: whether it is between `drift.begin_call` and `drift.end_call`.
        comparisons: what `drift.end_call` has found, also for the other items of its batch.
    """

    def __init__(
        self,
        task: StoredTask,
        task_type: TaskType,
        *,
        arguments: object,
        outputs: Results | None,
        folder: str | None,
        state: State,
        paths: Sequence[str],
    ) -> None:
        self.task, self.task_type, self.state, self.paths = task, task_type, state, paths
        self.arguments, self.outputs, self.folder = arguments, outputs, folder
        self.identity = _identity_of(task, task_type, arguments, outputs)
        self.name = self.name_in(folder)
        self.results: Sequence[Result] = ()
        self.stored_at: datetime | None = None
        self.has_missed = False
        self.error: str | None = None
        self.is_running = False
        self.comparisons: dict[tuple[State, bool], list[str]] = {}

    @property
    def is_refused(self) -> bool:
        """Whether its function reads what cannot be compared, and the user has not taken that over with `version`."""
        return bool(self.state.uncompared) and not self.task_type.has_explicit_version

    def name_in(self, folder: str | None) -> str:
        """Return the name that its entry has in a working directory."""
        return entry_name(*self.identity, folder)


class Twin(NamedTuple):
    """Another form of a call, under whose name its result may be stored.

    Attributes:
        is_of_0_9_0: whether it has the arguments that this release gave the call, such as a datetime in UTC.
    """

    name: str
    state: State
    is_of_0_9_0: bool = False


class CachedFunctions:
    """Takes the code and the globals of each function once, when the turn of its first call comes.

    That is after a parent has set a global for its children, and before the function can change one itself. They
    are taken again only after the program has changed a setting.
    """

    def __init__(self) -> None:
        self._codes: dict[TaskType | type, Code] = {}
        self._defaults: dict[TaskType, dict[str, object]] = {}
        self._states: dict[tuple[object, ...], State] = {}
        self._blanks: dict[Place, object] = {}

    def has_taken(self, task_type: TaskType) -> bool:
        """Whether the code and the globals of this function have been taken."""
        return task_type in self._codes

    def drop(self, state: State) -> None:
        """Have the code and the globals of a state taken again, and those of all states that share some of them."""
        self._codes = {source: code for source, code in self._codes.items() if code not in state.codes}
        for key, other in list(self._states.items()):
            if any(code in state.codes for code in other.codes):
                self._states.pop(key).is_dropped = True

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
        return CachedCall(
            task,
            task_type,
            arguments=arguments,
            outputs=results,
            folder=_folder_for(paths, working_directory),
            state=self._state_of(task_type, tuple(left_out), tuple(map(self._code_of, classes))),
            paths=paths,
        )

    def twins_of(self, call: CachedCall) -> list[Twin]:
        """Return the other forms of a call that has no entry."""
        task, task_type, twins = call.task, call.task_type, []
        with suppress(PayloadError):
            may_differ = _may_differ_in_0_9_0(task) and not was_refused(task, task_type)
            if may_differ and earlier_payload(task, task_type, call.outputs) != call.identity[-1]:
                record, results = _in_0_9_0(task, task_type, call.outputs)
                earlier = self.call_of(record, task_type, task_type.decode(record, results), results)
                twins.append(Twin(earlier.name, earlier.state, is_of_0_9_0=True))
        for left_out, identity in other_spellings(
            task, task_type, vars(call.arguments), self._defaults[task_type]
        ):
            state = self._state_of(task_type, left_out, tuple(call.state.codes[1:]))
            twins.append(Twin(entry_name(*identity, call.folder), state))
        return twins

    def _state_of(self, task_type: TaskType, left_out: tuple[str, ...], classes: tuple[Code, ...]) -> State:
        key = task_type, left_out, classes
        if key not in self._states:
            codes = [self._code_of(task_type), *classes]
            self._states[key] = State(
                codes, task_type.version, left_out, does_code_decide=task_type.cache is True
            )
        return self._states[key]

    def _code_of(self, source: TaskType | type) -> Code:
        if source not in self._codes:
            if isinstance(source, TaskType):
                self._defaults[source] = _defaults_of(source)
                self._codes[source] = Code(source.handler, self._defaults[source], self._blanks)
            else:
                self._codes[source] = Code(source, {}, self._blanks)
            self._codes[source].take_earlier_digests()
        return self._codes[source]


def entry_names(task: StoredTask, task_type: TaskType, results: Results | None = None) -> list[str]:
    """Return the names of all entries from which a task of a cached function could take its result.

    Raises:
        PayloadError: see `identify`.
    """
    by_arguments = _names_by_arguments(task, task_type, results)
    if _may_differ_in_0_9_0(task):
        with suppress(PayloadError):
            record, taken = _in_0_9_0(task, task_type, results)
            by_arguments += _names_by_arguments(record, task_type, taken)
    if task_type.cache_by is None:
        return by_arguments
    call = identify(task, task_type, results)
    return [] if call is None else [call.name, *call.other_names(task_type), *by_arguments]


def _names_by_arguments(task: StoredTask, task_type: TaskType, results: Results | None) -> list[str]:
    arguments, defaults = task_type.decode(task, results), _defaults_of(task_type)
    folder = _folder_for(paths_among(parts_of(list((defaults | vars(arguments)).values()))), os.getcwd)
    others = (identity for _, identity in other_spellings(task, task_type, vars(arguments), defaults))
    return [entry_name(*one, folder) for one in [_identity_of(task, task_type, arguments, results), *others]]


def _identity_of(
    task: StoredTask, task_type: TaskType, arguments: object, results: Results | None
) -> tuple[object, ...]:
    # Without this, each `version` would keep an entry of its own.
    older_version = None if task.payload_version == task_type.version else task.payload_version
    return task.type, older_version, _payload_of(task, task_type, arguments, results)


def _folder_for(paths: Sequence[str], working_directory: Callable[[], str]) -> str | None:
    return None if all(map(os.path.isabs, paths)) else working_directory()


def _defaults_of(task_type: TaskType) -> dict[str, object]:
    parameters = task_type.signature.parameters.values() if task_type.signature else ()
    return {one.name: one.default for one in parameters if one.default is not one.empty}


def _payload_of(
    task: StoredTask, task_type: TaskType, arguments: object, results: Results | None
) -> tuple[str, str | None]:
    """Return the stored form of the arguments, which is the same for a value and for an output that gives it."""
    if results is None and task.payload_facts is None:
        return task.payload_text, None
    text: str = task.payload_text
    facts = facts_from(task.payload_facts)
    if results is not None:
        if AS_IS not in facts:
            return earlier_payload(task, task_type, results)
        data, facts = filled(text, task.payload_facts, results)
        text, codec = unlimited_text(data), task_type.for_form(task.call_form).codec
        if has_fact(facts, MADE_BY) and task.payload_version == task_type.version:
            assert isinstance(codec, FunctionCodec)
            # Other annotations have written these outputs. They may be too large to be written as one payload.
            with suppress(KeyError, PayloadError):
                text, facts = codec.write({name: vars(arguments)[name] for name in data})
    return text, facts_text(without_facts(facts, AS_IS, CONVERTED, EXACT))
