"""Compares new calls with stored tasks, together with the tasks that they need (S2.3, S22.6).

Each enqueue gives its tasks new ids, so ids cannot be compared. The two sides are followed place by place instead.
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial

from durable_queue._core.errors import PayloadError
from durable_queue._core.model.facts import (
    EXACT,
    Facts,
    facts_from,
    has_fact,
    unset_fields,
)
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import split_off_ids
from durable_queue._core.rules.drafts import Draft
from durable_queue._core.rules.transaction import Transaction, checkpoint
from durable_queue._core.rules.transitions import REOPENABLE
from durable_queue._core.storage.ordering import is_expired
from durable_queue._core.util.json_text import Unordered
lazy from durable_queue._core.model.earlier_values import earlier_form

type _Match = tuple[str, str]
"""What a draft refers to, by name or by id, and the id that a stored task has in the same place."""

type _Rule = Callable[[Draft | None, StoredTask | None], set[_Match] | None]
"""Compares the two sides of a match. It returns None if they differ, and otherwise the matches that are to be compared
next. A side is None if the task is deleted, or if the draft names a stored task."""


class Comparer:
    """Compares the drafts of one enqueue. It remembers its answers, because many drafts may need the same tasks."""

    def __init__(self, tx: Transaction, drafts: Iterable[Draft]) -> None:
        self._tx = tx
        self._drafts = {draft.name: draft for draft in drafts}
        self._is_equal_input: dict[_Match, bool] = {}
        self._is_repeat: dict[_Match, bool] = {}

    async def has_other_arguments(self, call: Draft, stored: StoredTask) -> bool:
        """Whether a call certainly differs from a task, in its arguments or in those of an input at any depth."""
        if not _can_compare(call, stored):
            return False
        return not await self._all_agree(_inputs_if_equal(call, stored), _compare_input, self._is_equal_input)

    async def repeats_dependencies(self, call: Draft, holder: StoredTask, id_of: Mapping[str, str]) -> bool:
        """Whether each dependency of a call is the holder's, or certainly repeats it with all that comes before it.

        Args:
            call: a draft with a deduplication key.
            holder: a stored task with that key.
            id_of: the ids that some drafts have been given, by name.
        """
        rule = partial(_compare_dependency, self._tx, id_of)
        return await self._all_agree(_pair_dependencies(call, holder, id_of), rule, self._is_repeat)

    async def _all_agree(self, first: set[_Match] | None, rule: _Rule, known: dict[_Match, bool]) -> bool:
        """Whether a rule finds no difference in some matches, nor in those that they lead to. It adds to `known`."""
        if first is None:
            return False
        came_from: dict[_Match, _Match | None] = dict.fromkeys(sorted(first))
        level = list(came_from)
        while level := [match for match in level if not known.get(match)]:
            await checkpoint()
            stored = await self._tx.get_many([id_ for name, id_ in level if (name, id_) not in known])
            next_level = []
            for match in level:
                name, task_id = match
                further = None if match in known else rule(self._drafts.get(name), stored.get(task_id))
                if further is None:
                    _note_difference(match, came_from, known)
                    return False
                new = sorted(one for one in further if one not in came_from)
                came_from |= dict.fromkeys(new, match)
                next_level += new
            level = next_level
        known |= dict.fromkeys(came_from, True)
        return True


def _note_difference(
    match: _Match | None, came_from: Mapping[_Match, _Match | None], known: dict[_Match, bool]
) -> None:
    """Note that a match differs, and with it each match that has led to it."""
    while match is not None:
        known[match] = False
        match = came_from[match]


def _compare_input(draft: Draft | None, task: StoredTask | None) -> set[_Match] | None:
    """A `_Rule` for which two inputs agree unless they certainly differ, because a doubt must not undo a cancel."""
    if draft is None or task is None or _share_a_key(draft, task) or not _can_compare(draft, task):
        return set()
    return _inputs_if_equal(draft, task)


def _compare_dependency(
    tx: Transaction, id_of: Mapping[str, str], draft: Draft | None, task: StoredTask | None
) -> set[_Match] | None:
    """A `_Rule` that needs equal calls, and a task that can still succeed, because a doubt must not drop a call."""
    if draft is None or task is None:
        return None
    is_lost = task.status in REOPENABLE or task.cancel_requested or task.outlasts
    if is_lost or is_expired(task, tx.now):
        return None
    # A completed task holds no deduplication key, so the new input runs with its own arguments.
    holds_key = task.key is not None or not task.status.is_terminal
    if draft.is_input and holds_key and _share_a_key(draft, task):
        return set()
    inputs = _inputs_if_equal(draft, task) if _can_compare(draft, task) else None
    dependencies = _pair_dependencies(draft, task, id_of)
    return None if inputs is None or dependencies is None else inputs | dependencies


def _can_compare(draft: Draft, task: StoredTask) -> bool:
    # An upgrade may have changed the form of equal arguments.
    is_upgraded = draft.record.type == task.type and draft.record.payload_version != task.payload_version
    return not (is_upgraded or task.is_encrypted or _may_be_earlier_form(draft, task))


def _may_be_earlier_form(draft: Draft, task: StoredTask) -> bool:
    """Whether a task has the arguments of a call as release 0.9.0 has stored them, such as with a time in UTC."""
    new, facts = draft.record.payload_text, draft.record.payload_facts
    if not has_fact(facts_from(facts), EXACT) or has_fact(_facts_of(task), EXACT):
        return False
    earlier = earlier_form(new, facts)[0] or new
    has_outputs = bool(draft.outputs)
    stored = _arguments(task.payload_text, has_outputs=task.takes_outputs)[0]
    return earlier != new and _arguments(earlier, has_outputs=has_outputs)[0] == stored


def _arguments(text: str, *, has_outputs: bool) -> tuple[str, list[str]]:
    """Return a payload without its ids and without the order of its keys, and those ids."""
    text, ids = split_off_ids(text) if has_outputs else (text, [])
    return Unordered(text).sorted(), ids


def _share_a_key(draft: Draft, task: StoredTask) -> bool:
    """Whether a key makes two inputs the same work. Another call may have stored one, with other arguments."""
    keys = task.key, task.deduplication_key
    is_same = (task.type, *keys) == (draft.record.type, draft.record.key, draft.record.deduplication_key)
    return is_same and keys != (None, None)


def _inputs_if_equal(draft: Draft, task: StoredTask) -> set[_Match] | None:
    """Return the matches of the inputs if the function and the other arguments are equal, and otherwise None."""
    wanted, names = _arguments(draft.record.payload_text, has_outputs=bool(draft.outputs))
    found, ids = _arguments(task.payload_text, has_outputs=task.takes_outputs)
    # A storage may drop both of these (C2.11). The task then says nothing about the unset fields of a model.
    says_nothing = task.payload_facts is None and task.call_form is None
    has_same_fields = says_nothing or unset_fields(draft.record.payload_facts) == unset_fields(
        task.payload_facts
    )
    is_equal = draft.record.type == task.type and wanted == found and has_same_fields
    return set(zip(names, ids, strict=True)) if is_equal and len(names) == len(ids) else None


def _facts_of(task: StoredTask) -> Facts:
    with suppress(PayloadError):
        return facts_from(task.payload_facts)
    return {}


def _pair_dependencies(draft: Draft, task: StoredTask, id_of: Mapping[str, str]) -> set[_Match] | None:
    """Pair each dependency of a draft that a task lacks with one that only the task has, in their order.

    Return None if the task has too few.
    """
    inputs, has = set(draft.outputs), set(task.depends_on)
    name_of = {id_of.get(one, one): one for one in draft.record.depends_on if one not in inputs}
    lacking = [name for id_, name in name_of.items() if id_ not in has]
    taken = name_of.keys() | task.output_ids | task.added_dependencies
    others = [id_ for id_ in task.own_dependencies if id_ not in taken]
    return set(zip(lacking, others, strict=False)) if len(lacking) <= len(others) else None
