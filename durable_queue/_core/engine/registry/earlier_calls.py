"""Gives a call the stored form that it had in releases up to 0.9.0, after which their cache entries and runs are named.

`model/earlier_values.py` does all that needs no annotations.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any, get_args

import attrs

from durable_queue._core.engine.registry.field_order import in_field_order
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.errors import PayloadError
from durable_queue._core.model.earlier_values import earlier_form
from durable_queue._core.model.facts import CLASS, MAKERS, Facts, decoded, facts_from, facts_text, members_of
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import Results, filled
from durable_queue._core.util import json_text
from durable_queue._core.util.json_text import SCALARS
from durable_queue._core.util.tags import Tag, content_of
from durable_queue._core.values import class_names
from durable_queue._core.values.annotations import (
    alternatives,
    element_types,
    has_fields,
    is_anything,
    is_array,
    is_mapping,
    is_record,
    is_typed_dict,
    value_type,
)
from durable_queue._core.values.earlier_releases import cached_narrowed, name_in_facts
from durable_queue._core.values.fitting import cached_alternatives, cached_field_types
from durable_queue._core.values.functions import FunctionCodec
from durable_queue._core.values.values import holds


def earlier_record(task: StoredTask, task_type: TaskType) -> StoredTask:
    """Return a record with the payload that 0.9.0 has stored for its call; the same record if that is no other."""
    text, facts = earlier_form(task.payload_text, task.payload_facts)
    if facts is not None and isinstance(codec := task_type.for_form(task.call_form).codec, FunctionCodec):
        data, tree = decoded(text, facts)
        facts = facts_text(_of_members(data, tree, lambda name: codec.type_of(str(name)), task_type))
    if (text, facts) == (task.payload_text, task.payload_facts):
        return task
    return attrs.evolve(task, payload=text, payload_facts=facts)


def earlier_results(results: Results, reader: TaskType) -> Results:
    """Do the same for the results that a call takes."""
    found = {}
    for task_id, (stored, stored_facts, maker) in results.items():
        text, facts = earlier_form(stored, stored_facts)
        if facts is not None and maker in reader.all_types:
            tree = _only_subclasses(decoded(text)[0], facts_from(facts), reader.returns_of(maker), reader)
            facts = facts_text(tree)
        found[task_id] = text, facts, maker
    return found


def earlier_payload(task: StoredTask, task_type: TaskType, results: Results | None) -> tuple[str, str | None]:
    """Return the text and the facts that 0.9.0 had for the arguments of a call, with its outputs filled in."""
    task = earlier_record(task, task_type)
    if results is None:
        return task.payload_text, task.payload_facts
    results = earlier_results(results, task_type)
    data, facts = filled(task.payload_text, task.payload_facts, results)
    if ordered := [name for name in data if _takes_dict(task_type.for_form(task.call_form), name)]:
        results = in_field_order(results, task_type.codecs, task_type.returns_of)
        arranged, _ = filled(task.payload_text, task.payload_facts, results)
        data |= {name: arranged[name] for name in ordered}
    return json_text.unlimited_text(data), facts_text(facts)


def _takes_dict(task_type: TaskType, parameter: str) -> bool:
    """Whether a parameter takes a dict, or a collection of dicts. A dict in the field of a class does not count."""
    left: list[Any] = []
    seen: list[Any] = []
    with suppress(PayloadError):
        left += [task_type.codec.type_of(parameter)] if isinstance(task_type.codec, FunctionCodec) else []
    while left:
        for kind in alternatives(left.pop()):
            if is_anything(kind) or is_mapping(kind) or is_typed_dict(kind):
                return True
            if is_array(kind) and kind not in seen:
                seen.append(kind)
                left += get_args(kind) or [Any]
    return False


def was_refused(task: StoredTask, task_type: TaskType) -> bool:
    """Whether 0.9.0 has refused a call, because a value in it would have come back as a text, a list or the like."""
    codec = task_type.for_form(task.call_form).codec
    if (
        task.takes_outputs
        or not json_text.has_tags(task.payload_text)
        or not isinstance(codec, FunctionCodec)
    ):
        return False
    arguments = json_text.decode(task.payload_text)
    return any(_was_refused(data, codec.type_of(name)) for name, data in arguments.items())


def _was_refused(data: Any, declared: Any) -> bool:
    if type(data) is Tag and not data.name.startswith("numpy:"):
        kinds = cached_alternatives(declared)
        if any(map(is_anything, kinds)) or (
            ":" not in data.name and type(data.content) in SCALARS.intersection(kinds)
        ):
            return True
    members = [pair for pair in members_of(data) if type(pair[1]) not in SCALARS]
    type_of = _member_types(content_of(data), declared) if members else None
    return type_of is not None and any(_was_refused(member, type_of(step)) for step, member in members)


def _member_types(data: Any, declared: Any) -> Callable[[str | int], Any]:
    """Return what gives the declared type of each member of a JSON value."""
    kinds = cached_alternatives(declared)
    if type(data) is dict and (records := list(filter(is_record, kinds))):
        fields = {name: hint for kind in records for name, hint in cached_field_types(kind).items()}
        return lambda step: fields.get(str(step), _Unknown)
    for kind in kinds:
        if holds(kind, data):
            hints = [value_type(kind)] if type(data) is dict else element_types(kind, len(data))
            return lambda step: hints[step if type(step) is int else 0]
    return lambda _: _Unknown


class _Unknown:
    """Stands for the type of a member that the annotation does not describe, such as a field of a subclass."""


def _only_subclasses(data: Any, facts: Facts, declared: Any, reader: TaskType) -> Facts:
    """Return the facts without those that 0.9.0 had only for a subclass of the declared class."""
    kinds = cached_alternatives(declared)
    found = _of_members(data, facts, _member_types(data, declared), reader)
    if makers := found.get(MAKERS):
        narrow = (
            cached_narrowed(reader.returns_of(makers[0]), declared) if makers[0] in reader.all_types else None
        )
        if len(makers) == 1 and narrow == declared:
            del found[MAKERS]
    if len(names := found.get(CLASS, ())) == 1:
        kind = class_names.find(names[0])
        if has_fields(kind) and any(map(has_fields, kinds)):
            found[CLASS] = list(map(name_in_facts, kind.__mro__[:-1]))
        else:
            del found[CLASS]
    return found


def _of_members(data: Any, facts: Facts, type_of: Callable[[str | int], Any], reader: TaskType) -> Facts:
    found = dict(facts)
    for step, member in members_of(data):
        if (key := f".{step}") in facts:
            found[key] = _only_subclasses(member, facts[key], type_of(step), reader)
    return {key: node for key, node in found.items() if node}
