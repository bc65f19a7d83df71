"""Carries the unset fields of pydantic models between their hooks and the facts of a record.

A cattrs hook gets only a value, and does not know where that value lies. So the hook of a model and the caller of the
outermost hook share a table, which knows each JSON object of a model by its identity.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextvars import ContextVar
from typing import Any, TypeAlias

from durable_queue._util.facts import UNSET, Facts, facts_at, members_of

_Table: TypeAlias = dict[int, tuple[object, Sequence[str]]]
"""By `id`, a JSON object and its unset fields. The object is kept so that its `id` is not used again."""

_written: ContextVar[_Table | None] = ContextVar("durable_queue_unset_written", default=None)
_to_read: ContextVar[_Table | None] = ContextVar("durable_queue_unset_to_read", default=None)


def note_unset(written: object, names: Sequence[str]) -> None:
    """Record the unset fields of the model that a hook has written as this JSON object."""
    if (table := _written.get()) is not None:
        table[id(written)] = written, names


def unset_of(data: object) -> Sequence[str]:
    """Return the unset fields of the model that a hook is reading from this JSON object."""
    table = _to_read.get()
    return table[id(data)][1] if table and id(data) in table else ()


def write_with_facts(write: Callable[[Any], Any], value: object) -> tuple[Any, Facts]:
    """Return what a write hook makes of a value, and the facts about the models in that value."""
    table: _Table = {}
    token = _written.set(table)
    try:
        data = write(value)
    finally:
        _written.reset(token)
    return data, _facts_about(data, table) if table else {}


def read_with_facts(read: Callable[[Any, Any], Any], data: object, kind: Any, facts: Facts) -> Any:
    """Return what a read hook makes of some JSON, with the fields of models unset as the facts say."""
    if not facts:
        return read(data, kind)
    table: _Table = {}
    _fill(table, data, facts)
    token = _to_read.set(table)
    try:
        return read(data, kind)
    finally:
        _to_read.reset(token)


def _facts_about(data: object, table: _Table) -> Facts:
    facts: Facts = {UNSET: table[id(data)][1]} if id(data) in table else {}
    for step, member in members_of(data):
        if type(member) in (dict, list) and (node := _facts_about(member, table)):
            facts[f".{step}"] = node
    return facts


def _fill(table: _Table, data: object, facts: Facts) -> None:
    if UNSET in facts and type(data) is dict:
        table[id(data)] = data, facts[UNSET]
    for step, member in members_of(data):
        if node := facts_at(facts, step):
            _fill(table, member, node)
