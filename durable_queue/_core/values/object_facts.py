"""Carries the facts about JSON objects between the hooks of a converter and a record.

A cattrs hook gets only a value, and does not know where that value lies. So the hooks and the caller of the outermost
hook share a table, which knows each JSON object by its identity.
"""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, NamedTuple

from durable_queue._core.model.facts import Facts, facts_at, members_of

type _Table = dict[int, tuple[object, Facts]]
"""By `id`, a JSON object and its facts. The object is kept so that its `id` is not used again."""


class Written(NamedTuple):
    """What a write hook has made of a value.

    Attributes:
        data: its JSON.
        facts: the facts about that JSON.
        may_lose_state: whether the value may have more state than ``==`` compares.
    """

    data: Any
    facts: Facts
    may_lose_state: bool


class _Notes:
    """What the hooks have noted during one write."""

    def __init__(self) -> None:
        self.table: _Table = {}
        self.may_lose_state = False


_written: ContextVar[_Notes | None] = ContextVar("durable_queue_facts_written", default=None)
_to_read: ContextVar[_Table | None] = ContextVar("durable_queue_facts_to_read", default=None)


def note_fact(written: object, key: str, names: list[str]) -> None:
    """Record a fact about a JSON object that a hook has written."""
    if (notes := _written.get()) is not None:
        notes.table.setdefault(id(written), (written, {}))[1][key] = names


def note_hidden_state() -> None:
    """Record that a hook has met a value which may have more state than ``==`` compares."""
    if (notes := _written.get()) is not None:
        notes.may_lose_state = True


def fact_about(data: object, key: str) -> list[str]:
    """Return a fact about a JSON object that a hook is reading; an empty list if there is none."""
    table = _to_read.get()
    return table[id(data)][1].get(key, []) if table and id(data) in table else []


def write_with_facts(write: Callable[[Any], Any], value: object) -> Written:
    """Call a write hook, and collect what the hooks note meanwhile."""
    notes = _Notes()
    token = _written.set(notes)
    try:
        data = write(value)
    finally:
        _written.reset(token)
    return Written(data, _collect(data, notes.table) if notes.table else {}, notes.may_lose_state)


def read_with_facts(read: Callable[[Any, Any], Any], data: object, kind: Any, facts: Facts) -> Any:
    """Return what a read hook makes of some JSON, while the hooks can ask for the facts about it."""
    if not facts:
        return read(data, kind)
    table: _Table = {}
    _spread(table, data, facts)
    token = _to_read.set(table)
    try:
        return read(data, kind)
    finally:
        _to_read.reset(token)


def _collect(data: object, table: _Table) -> Facts:
    facts = dict(table[id(data)][1]) if id(data) in table else {}
    for step, member in members_of(data):
        if type(member) in (dict, list) and (node := _collect(member, table)):
            facts[f".{step}"] = node
    return facts


def _spread(table: _Table, data: object, facts: Facts) -> None:
    if type(data) is dict:
        table[id(data)] = data, facts
    for step, member in members_of(data):
        if node := facts_at(facts, step):
            _spread(table, member, node)
