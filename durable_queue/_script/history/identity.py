"""Which calls of two starts are the same call.

A *fingerprint* stands for the values of the arguments, so it is known only once the inputs of a call have ended.

The *labels* of a call are its place (see `outline`), its name and the order of its dicts. An edit may change them, so
they count only where they tell calls with one fingerprint apart, in this start or in an earlier one.
"""

import json
from collections import defaultdict, deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from durable_queue._cache.calls import identify
from durable_queue._core.engine import notices
from durable_queue._core.engine.registry.registry import Registry
from durable_queue._core.functions.enqueue_options import OWN_METADATA
from durable_queue._core.model.earlier_values import earlier_form
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import Results, filled
from durable_queue._core.util import json_text
from durable_queue._script.history.outline import digest, keys_of
from durable_queue._script.history.stored import EarlierCall, History, Role
from durable_queue._script.marks import ENTRY
from durable_queue._script.stored_run import StoredRun

type Asked = tuple[StoredTask, Results]
"""A new task, and the results among its arguments."""


def name_by_value(task: StoredTask, results: Results, registry: Registry) -> str | None:
    """Return the name that `cache_by` gives a call today; None if there is none."""
    if (function := registry.types.get(task.type)) and function.cache_by:
        # After an edit, the hooks of the application can raise anything.
        with suppress(Exception), notices.muted():
            call = identify(task, function, results if task.takes_outputs else None)
            return call and call.name
    return None


class _Form(NamedTuple):
    """How a fingerprint is taken.

    Attributes:
        names: the parameters that count by name. The others have been renamed, so only their values count.
        is_of_0_9_0: whether the values have the form of that release, without classes and time zones.
        is_by_value: whether only the value of `cache_by` counts.
    """

    names: tuple[str, ...]
    is_of_0_9_0: bool = False
    is_by_value: bool = False


type _Key = tuple[Role, _Form, str]
type _Labels = tuple[object, ...]


class Unclaimed:
    """The earlier calls that no task of this start has taken. Each goes to one task, the settled ones first."""

    def __init__(self, history: History, run: StoredRun) -> None:
        self._registry, self._ignored = run.registry, {ENTRY, OWN_METADATA, *history.inherited}
        self.calls = dict.fromkeys(sorted(history.calls, key=lambda call: not call.is_settled))
        self._forms: defaultdict[Role, set[_Form]] = defaultdict(set)
        self._index: dict[_Key, dict[_Labels, deque[EarlierCall]]] = {}
        self._asked_labels: defaultdict[_Key, set[_Labels]] = defaultdict(set)
        self._with_twins: set[_Key] = set()
        for call in self.calls:
            role, (form, fingerprint) = Role.of(call.task), self._identify(call, run)
            self._forms[role].add(form)
            by_labels = self._index.setdefault((role, form, fingerprint), {})
            by_labels.setdefault(self._labels_of(call.task, call.inputs, call.place), deque()).append(call)
            if call.has_twin:
                self._with_twins.add((role, form, fingerprint))

    def claim(self, asked: Sequence[Asked], places: Mapping[str, str]) -> dict[str, EarlierCall]:
        """Return the earlier calls of some tasks by id, given the places of these tasks."""
        keys = [(task, self._keys_for(task, results)) for task, results in asked]
        labels = {task.id: self._labels_of(task, results, places.get(task.id, "")) for task, results in asked}
        for task, own_keys in keys:
            for key in own_keys:
                self._asked_labels[key].add(labels[task.id])
        found: dict[str, EarlierCall] = {}
        for task, own_keys in keys:
            for key in own_keys:
                by_labels = self._index[key]
                do_labels_count = (
                    key in self._with_twins or len(by_labels) > 1 or len(self._asked_labels[key]) > 1
                )
                if equal := by_labels.get(labels[task.id] if do_labels_count else next(iter(by_labels))):
                    found[task.id] = call = equal.popleft()
                    del self.calls[call]
                    break
        return found

    def _keys_for(self, task: StoredTask, results: Results) -> list[_Key]:
        role, keys = Role.of(task), list[_Key]()
        # The most names first, so that a call which is equal in all its names takes its own earlier call.
        for form in sorted(self._forms.get(role, ()), key=lambda form: (-len(form.names), form)):
            values = _values_of(task, results, is_of_0_9_0=form.is_of_0_9_0)
            if values.keys() >= set(form.names):
                key = role, form, self._fingerprint(task, results, values, form)
                keys += [key] if key in self._index else []
        return keys

    def _identify(self, call: EarlierCall, run: StoredRun) -> tuple[_Form, str]:
        task = call.task
        if call.fingerprint is not None:
            kept, *kept_names = call.fingerprint.split()
            return _Form(tuple(kept_names), is_of_0_9_0=True), kept
        # The user has said which call this is, so its steps and its interruption outlast a change of other arguments.
        is_half_done = call.steps or run.needs_manual_retry(task)
        if is_half_done and (name := name_by_value(task, call.inputs, self._registry)):
            return _Form((), is_by_value=True), name
        values = _values_of(task, call.inputs, is_of_0_9_0=call.is_of_0_9_0)
        function = self._registry.types.get(task.type)
        signature = function.for_form(task.call_form).signature if function else None
        renamed = values.keys() - signature.parameters.keys() if signature else set()
        # With two renamed parameters of one type, nothing would tell a call from the one with those values swapped.
        are_distinct = len({type(values[name]) for name in renamed}) == len(renamed)
        names = values.keys() - renamed if are_distinct else values.keys()
        form = _Form(tuple(sorted(names)), call.is_of_0_9_0)
        return form, self._fingerprint(task, call.inputs, values, form)

    def _fingerprint(self, task: StoredTask, results: Results, values: dict[str, Any], form: _Form) -> str:
        if form.is_by_value:
            return name_by_value(task, results, self._registry) or ""
        named = [values[name] for name in form.names]
        renamed = [value for name, value in values.items() if name not in form.names]
        if form.is_of_0_9_0:
            return digest([named, sorted(json.dumps(value, sort_keys=True) for value in renamed)])
        texts = [json_text.unlimited_text(one, sort_keys=True) for one in (named, *renamed)]
        return digest([texts[0], sorted(texts[1:]), *self._options_of(task)])

    def _options_of(self, task: StoredTask) -> tuple[object, ...]:
        return *keys_of(task), *sorted(item for item in task.metadata.items() if item[0] not in self._ignored)

    def _labels_of(self, task: StoredTask, results: Results, place: str) -> _Labels:
        values = _values_of(task, results, is_of_0_9_0=False).values()
        texts = sorted(json_text.unlimited_text(one) for one in values if type(one) not in json_text.SCALARS)
        # The fingerprints of release 0.9.0 lack the options.
        return place, task.name, hash(tuple(texts)), *self._options_of(task)


def _values_of(task: StoredTask, results: Results, *, is_of_0_9_0: bool) -> dict[str, Any]:
    """Return the stored arguments by name, which are the same for a value and for an output that gives it."""
    stored = task.payload_text, task.payload_facts
    text, facts = earlier_form(*stored) if is_of_0_9_0 else stored
    if task.takes_outputs:
        return filled(text or "", facts, results)[0]
    values: dict[str, Any] = json_text.decode(text or "")
    return values
