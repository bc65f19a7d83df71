"""Learns from the ready tasks that a search has passed because they have other keys.

If a function's tasks have many different keys, each search would read and decode hundreds of them to find a few. So one
search also serves the next calls.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from itertools import islice

from durable_queue._batches.keys import CallKey
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.rules.ready_cache import MAX_SKIPPED

MANY_KEYS = 20
"""From this number of different keys on, they count as a habit of the program and not as chance."""


class PassedTasks:
    """What the last searches have seen of each batched function."""

    def __init__(self) -> None:
        # By type and id, the ids of all passed tasks that have the same key.
        self._partners: dict[str, dict[str, Sequence[str]]] = defaultdict(dict)

    def take_partners(self, task: StoredTask) -> Sequence[str] | None:
        """Return the ids of the other tasks that a search has seen with a claimed task's key; None if it cannot tell.

        It answers only once, because a retry may come much later.
        """
        ids = self._partners[task.type].pop(task.id, None)
        return None if ids is None else [other for other in ids if other != task.id]

    def note_search(self, key: CallKey, passed: Mapping[str, CallKey], *, is_full: bool) -> None:
        """Learn from a search.

        Args:
            key: what it has searched for.
            passed: by id and in ready order, the keys of the tasks that did not fit.
            is_full: whether it has found all that it wanted, and so may have ended early.
        """
        name, ids_by_key = key.task_type.name, defaultdict(list)
        for task_id, other in passed.items():
            ids_by_key[other].append(task_id)
        if len(ids_by_key) >= MANY_KEYS and not is_full:
            # A search gives up after `MAX_SKIPPED` tasks. Then a key in its second half may go on beyond its end.
            known = set(passed if len(passed) <= MAX_SKIPPED else islice(passed, len(passed) // 2))
            self._partners[name] = {
                one: ids for ids in ids_by_key.values() if ids[-1] in known for one in ids
            }
