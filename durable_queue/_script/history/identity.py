"""Which calls of two starts are the same call.

A *fingerprint* stands for the values of the arguments, so it is known only once the inputs of a call have ended. A
*shape* stands for the call as the program has written it, with the calls of its inputs in place of their results.
"""

import json
from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from hashlib import blake2b
from typing import Any, NamedTuple

from durable_queue._core.engine.registry.registry import Registry
from durable_queue._core.functions.enqueue_options import OWN_METADATA
from durable_queue._core.model.earlier_values import earlier_form
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import Results, filled, split_off_ids
from durable_queue._core.util import json_text
from durable_queue._script.history.stored import EarlierCall, Role
from durable_queue._script.marks import ENTRY

type Asked = tuple[StoredTask, Results]
"""A new task, and the results among its arguments."""


def shape_of(task: StoredTask, shapes: Mapping[str, str]) -> str:
    """Return the shape of a task, given those of its inputs by id."""
    text, ids = split_off_ids(task.payload_text) if task.takes_outputs else (task.payload_text, [])
    return _digest([task.type, text, list(map(shapes.get, ids)), _keys_of(task)])


class _Form(NamedTuple):
    """How a fingerprint is taken.

    Attributes:
        names: the parameters that count by name. The others have been renamed, so only their values count.
        is_of_0_9_0: whether the values have the form of that release, without classes and time zones.
    """

    names: tuple[str, ...]
    is_of_0_9_0: bool


type _Key = tuple[Role, _Form, str]
type _Labels = tuple[object, ...]


class Unclaimed:
    """The earlier calls that no task of this start has taken. Each goes to one task, the finished ones first."""

    def __init__(self, calls: Iterable[EarlierCall], registry: Registry) -> None:
        self.calls = dict.fromkeys(sorted(calls, key=lambda call: not call.has_finished))
        self._forms: defaultdict[Role, set[_Form]] = defaultdict(set)
        self._index: dict[_Key, dict[_Labels, deque[EarlierCall]]] = {}
        self._asked_labels: defaultdict[_Key, set[_Labels]] = defaultdict(set)
        for call in self.calls:
            role, (form, fingerprint) = Role.of(call.task), _identify(call, registry)
            self._forms[role].add(form)
            by_labels = self._index.setdefault((role, form, fingerprint), {})
            by_labels.setdefault(_labels_of(call.task, call.inputs), deque()).append(call)

    def claim(self, asked: Sequence[Asked]) -> dict[str, EarlierCall]:
        """Return the earlier calls of some tasks by id.

        The *labels* of a call are its name, its metadata and the order of its dicts. They may change, as the id of a
        trace does. So they count only where they tell equal calls apart, among the earlier calls or these tasks.
        """
        keys = [(task, self._keys_for(task, results)) for task, results in asked]
        labels = {task.id: _labels_of(task, results) for task, results in asked}
        for task, own_keys in keys:
            for key in own_keys:
                self._asked_labels[key].add(labels[task.id])
        found: dict[str, EarlierCall] = {}
        for task, own_keys in keys:
            for key in own_keys:
                by_labels = self._index[key]
                do_labels_count = len(by_labels) > 1 or len(self._asked_labels[key]) > 1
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
                key = role, form, _fingerprint(task, values, form)
                keys += [key] if key in self._index else []
        return keys


def _identify(call: EarlierCall, registry: Registry) -> tuple[_Form, str]:
    if call.fingerprint is not None:
        digest, *names = call.fingerprint.split()
        return _Form(tuple(names), is_of_0_9_0=True), digest
    values = _values_of(call.task, call.inputs, is_of_0_9_0=call.is_of_0_9_0)
    function = registry.types.get(call.task.type)
    signature = function.for_form(call.task.call_form).signature if function else None
    parameters = signature.parameters if signature else values
    # With two renamed parameters, nothing would tell a call from the one with those values swapped.
    is_one_renamed = len(values.keys() - parameters.keys()) == 1
    form = _Form(
        tuple(sorted(values.keys() & parameters.keys() if is_one_renamed else values)), call.is_of_0_9_0
    )
    return form, _fingerprint(call.task, values, form)


def _values_of(task: StoredTask, results: Results, *, is_of_0_9_0: bool) -> dict[str, Any]:
    """Return the stored arguments by name, which are the same for a value and for an output that gives it."""
    stored = task.payload_text, task.payload_facts
    text, facts = earlier_form(*stored) if is_of_0_9_0 else stored
    if task.takes_outputs:
        return filled(text or "", facts, results)[0]
    values: dict[str, Any] = json_text.decode(text or "")
    return values


def _fingerprint(task: StoredTask, values: dict[str, Any], form: _Form) -> str:
    named = [values[name] for name in form.names]
    renamed = [value for name, value in values.items() if name not in form.names]
    if form.is_of_0_9_0:
        return _digest([named, sorted(json.dumps(value, sort_keys=True) for value in renamed)])
    text_of = partial(json_text.unlimited_text, sort_keys=True)
    return _digest([text_of(named), sorted(map(text_of, renamed)), _keys_of(task)])


def _keys_of(task: StoredTask) -> tuple[str | None, ...]:
    """Return the keys by which the program tells calls with equal arguments apart."""
    return task.key, task.deduplication_key, task.idempotency_key


def _labels_of(task: StoredTask, results: Results) -> _Labels:
    metadata = sorted(item for item in task.metadata.items() if item[0] not in (ENTRY, OWN_METADATA))
    values = _values_of(task, results, is_of_0_9_0=False).values()
    dicts = [json_text.unlimited_text(one) for one in values if type(one) not in json_text.SCALARS]
    return task.name, task.group, *_keys_of(task), *metadata, hash(tuple(sorted(dicts)))


def _digest(value: object) -> str:
    return blake2b(json.dumps(value, sort_keys=True).encode(), digest_size=12).hexdigest()
