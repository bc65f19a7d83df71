"""Compares new calls with stored tasks, together with the tasks that they need (S2.3, S22.6).

Each enqueue gives its tasks new ids, so ids cannot be compared. The two sides are followed place by place instead.
"""

from collections.abc import Iterable, Mapping

from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import split_off_ids
from durable_queue._core.rules.drafts import Draft
from durable_queue._core.rules.transaction import Transaction, checkpoint
from durable_queue._core.rules.transitions import REOPENABLE
from durable_queue._core.storage.ordering import is_expired
from durable_queue._core.util.json_text import Unordered

type _Match = tuple[str, str]
"""What a draft refers to, by name or by id, and the id that a stored task has in the same place."""

type _Pair = tuple[Draft, StoredTask]


class Comparer:
    """Compares the drafts of one enqueue. It remembers what was equal, because many drafts may need one wide task."""

    def __init__(self, tx: Transaction, drafts: Iterable[Draft]) -> None:
        self._tx = tx
        self._drafts = {draft.name: draft for draft in drafts}
        self._equal_inputs: set[_Match] = set()
        self._repeats: set[_Match] = set()

    async def has_other_arguments(self, call: Draft, stored: StoredTask) -> bool:
        """Whether a call certainly differs from a task, in its arguments or in those of an input at any depth."""
        pairs, seen = [(call, stored)], set[_Match]()
        while pairs := [pair for pair in pairs if _can_compare(*pair)]:
            matches = set[_Match]()
            for pair in pairs:
                if (inputs := _inputs_if_equal(*pair)) is None:
                    return True
                matches |= inputs - seen - self._equal_inputs
            seen |= matches
            pairs = [pair for pair in await self._pairs_of(matches) if not _share_a_key(*pair)]
        self._equal_inputs |= seen
        return False

    async def repeats_dependencies(self, call: Draft, holder: StoredTask, id_of: Mapping[str, str]) -> bool:
        """Whether each dependency of a call is the holder's, or certainly repeats it with all that comes before it.

        Args:
            call: a draft with a deduplication key.
            holder: a stored task with that key.
            id_of: the ids that some drafts have been given, by name.
        """
        matches, seen = _dependencies_if_enough(call, holder, id_of), set[_Match]()
        while matches:
            seen |= (matches := matches - seen - self._repeats)
            pairs = await self._pairs_of(matches)
            # A match has no pair if its task is deleted, or if the draft names another stored task.
            if len(pairs) < len(matches):
                return False
            further = [self._matches_before(*pair, id_of) for pair in pairs]
            if None in further:
                return False
            matches = set[_Match]().union(*filter(None, further))
        if matches is None:
            return False
        self._repeats |= seen
        return True

    def _matches_before(self, draft: Draft, task: StoredTask, id_of: Mapping[str, str]) -> set[_Match] | None:
        """Return what is left to compare if a draft repeats a task that can still succeed, and otherwise None."""
        is_lost = task.status in REOPENABLE or task.cancel_requested or task.outlasts
        if is_lost or is_expired(task, self._tx.now):
            return None
        if draft.is_input and _share_a_key(draft, task):
            return set()
        inputs = _inputs_if_equal(draft, task) if _can_compare(draft, task) else None
        dependencies = _dependencies_if_enough(draft, task, id_of)
        return None if inputs is None or dependencies is None else inputs | dependencies

    async def _pairs_of(self, matches: set[_Match]) -> list[_Pair]:
        """Return the draft and the stored task of each match that has both."""
        await checkpoint()
        drafts, stored = self._drafts, await self._tx.get_many(sorted({id_ for _, id_ in matches}))
        return [(drafts[name], stored[id_]) for name, id_ in matches if name in drafts and id_ in stored]


def _can_compare(draft: Draft, task: StoredTask) -> bool:
    # An upgrade may have changed the form of equal arguments.
    is_upgraded = draft.record.type == task.type and draft.record.payload_version != task.payload_version
    return not (is_upgraded or task.is_encrypted)


def _share_a_key(draft: Draft, task: StoredTask) -> bool:
    """Whether a key makes two inputs the same work. Another call may have stored one, with other arguments."""
    keys = task.key, task.deduplication_key
    is_same = (task.type, *keys) == (draft.record.type, draft.record.key, draft.record.deduplication_key)
    return is_same and keys != (None, None)


def _inputs_if_equal(draft: Draft, task: StoredTask) -> set[_Match] | None:
    """Return the matches of the inputs if the function and the other arguments are equal, and otherwise None."""
    new, old = draft.record.payload_text, task.payload_text
    wanted, names = split_off_ids(new) if draft.outputs else (new, [])
    found, ids = split_off_ids(old) if task.takes_outputs else (old, [])
    is_equal = draft.record.type == task.type and Unordered(wanted).sorted() == Unordered(found).sorted()
    return set(zip(names, ids, strict=True)) if is_equal and len(names) == len(ids) else None


def _dependencies_if_enough(draft: Draft, task: StoredTask, id_of: Mapping[str, str]) -> set[_Match] | None:
    """Match the `depends_on` of a draft that a task lacks with the task's others, in order. None if it has too few."""
    inputs, has = set(draft.outputs), set(task.depends_on)
    name_of = {id_of.get(one, one): one for one in draft.record.depends_on if one not in inputs}
    lacking = [name for id_, name in name_of.items() if id_ not in has]
    taken = name_of.keys() | task.output_ids | task.added_dependencies
    others = [id_ for id_ in task.own_dependencies if id_ not in taken]
    return set(zip(lacking, others, strict=False)) if len(lacking) <= len(others) else None
