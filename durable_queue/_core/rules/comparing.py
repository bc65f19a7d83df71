"""Compares new calls with stored tasks, together with the tasks that they need (S2.3, S22.6).

Each enqueue gives its tasks new ids, so ids cannot be compared. The two sides are followed place by place instead.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Mapping

from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import ids_by_place, renamed
from durable_queue._core.rules.drafts import Draft
from durable_queue._core.rules.transaction import Transaction, checkpoint
from durable_queue._core.util.json_text import Unordered

type _Link = tuple[str, str]
"""What a draft refers to, by name or by id, and the id that a stored task has in the same place."""


async def has_other_arguments(
    tx: Transaction, call: Draft, stored: StoredTask, drafts: Mapping[str, Draft]
) -> bool:
    """Whether a call certainly differs from a stored task, in its arguments or in those of an input at any depth."""
    pairs, seen = [(call, stored)], set[_Link]()
    while pairs := [(draft, task) for draft, task in pairs if _can_compare(draft, task)]:
        if not all(_is_equal_call(draft, task) for draft, task in pairs):
            return True
        links = {link for draft, task in pairs for link in _input_links(draft, task)} - seen
        seen |= links
        # Another call may have stored an input that has a key, with other arguments.
        pairs = [pair for pair in await _pairs_of(tx, links, drafts) if not _share_a_key(*pair)]
    return False


async def repeats_dependencies(
    tx: Transaction, call: Draft, holder: StoredTask, drafts: Mapping[str, Draft], id_of: Mapping[str, str]
) -> bool:
    """Whether each dependency of a call is the holder's, or certainly repeats it with all that comes before it.

    Args:
        tx: where the holder's dependencies are read.
        call: a draft with a deduplication key.
        holder: a stored task with that key.
        drafts: all of the enqueue, by name.
        id_of: the ids that some of those have been given.
    """
    pairs, seen = [(call, holder)], set[_Link]()
    links = set[_Link]()
    while pairs:
        for draft, task in pairs:
            wanted, own = _named_dependencies(draft, task)
            if len(wanted) != len(own):
                return False
            links.update(zip(wanted, own, strict=True))
        links = {(name, task_id) for name, task_id in links - seen if id_of.get(name, name) != task_id}
        seen |= links
        pairs = await _pairs_of(tx, links, drafts)
        if len(pairs) < len(links) or not all(
            _can_compare(*pair) and _is_equal_call(*pair) for pair in pairs
        ):
            return False
        links = {link for draft, task in pairs for link in _input_links(draft, task)}
    return True


async def _pairs_of(
    tx: Transaction, links: set[_Link], drafts: Mapping[str, Draft]
) -> list[tuple[Draft, StoredTask]]:
    """Return the two ends of each link that leads from a draft to a task that is still stored."""
    await checkpoint()
    stored = await tx.get_many(sorted({task_id for _, task_id in links}))
    return [
        (drafts[name], stored[task_id]) for name, task_id in links if name in drafts and task_id in stored
    ]


def _can_compare(draft: Draft, task: StoredTask) -> bool:
    # An upgrade may have changed the form of equal arguments.
    is_upgraded = draft.record.type == task.type and draft.record.payload_version != task.payload_version
    return not (is_upgraded or task.is_encrypted)


def _is_equal_call(draft: Draft, task: StoredTask) -> bool:
    wanted = _call_of(draft.record, takes_outputs=bool(draft.outputs))
    return wanted == _call_of(task, takes_outputs=task.takes_outputs)


def _call_of(record: StoredTask, *, takes_outputs: bool) -> Hashable:
    """Return the function and the arguments of a record, without the ids of outputs."""
    text = renamed(record.payload_text, defaultdict(str)) if takes_outputs else record.payload_text
    return record.type, Unordered(text).sorted()


def _share_a_key(draft: Draft, task: StoredTask) -> bool:
    keys = task.key, task.deduplication_key
    return keys != (None, None) and keys == (draft.record.key, draft.record.deduplication_key)


def _input_links(draft: Draft, task: StoredTask) -> Iterable[_Link]:
    """Return the links to the inputs of two equal calls."""
    if not draft.outputs:
        return ()
    return zip(ids_by_place(draft.record.payload_text), ids_by_place(task.payload_text), strict=True)


def _named_dependencies(draft: Draft, task: StoredTask) -> tuple[list[str], list[str]]:
    """Return what the two were given as `depends_on`, without their inputs and what the queue has added."""
    inputs, not_named = set(draft.outputs), task.output_ids | task.added_dependencies
    return (
        [one for one in draft.record.depends_on if one not in inputs],
        [one for one in task.own_dependencies if one not in not_named],
    )
