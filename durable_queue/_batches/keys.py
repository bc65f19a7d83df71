"""The rule that says which tasks may share a call: those with equal keys."""

from collections.abc import Sequence
from typing import NamedTuple

from durable_queue._core.engine.attempts.local import Services
from durable_queue._core.engine.limits.rates import RateKeys, keys_of
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.model.facts import EXACT, facts_at, facts_from
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.rules.precedence import is_last_run
from durable_queue._core.util import json_text
from durable_queue._core.util.signatures import POSITIONAL

_UNREADABLE = ""
"""The name under which a task has its own id among the arguments of its key, if those cannot be compared."""

_OF_TRACES = ("traceparent", "tracestate")

_Texts = frozenset[tuple[str, str]]
_NOTHING: _Texts = frozenset()


class CallKey(NamedTuple):
    """All that must be equal for two tasks to share a call.

    Attributes:
        task_type: their function.
        arguments: the stored form of each argument beside the item, by name.
        metadata: their metadata if the queue has middleware, which gets the context of only one task of a call.
        limit_key: their key of `limit_by`.
        rates: the rates that their call counts against, each with its key.
        only: the ids of the only tasks that may be in the call; None for any.
    """

    task_type: TaskType
    arguments: _Texts
    metadata: _Texts
    limit_key: str | None
    rates: RateKeys
    only: frozenset[str] | None

    @property
    def size(self) -> int:
        """How many tasks a full call has."""
        assert self.task_type.batched is not None
        return self.task_type.batched.size if self.only is None else len(self.only)


class CallKeys:
    """Finds the key of each task of a batched function."""

    def __init__(self, services: Services) -> None:
        self._limiter, self._hooks = services.limiter, services.drafter.hooks
        self._interruption_of = services.drafter.registry.interruption_of
        # For a task whose call was split, the ids in its half. A restart forgets them, and finds the bad item again.
        self._halves: dict[str, frozenset[str]] = {}

    def of(self, task: StoredTask, task_type: TaskType, attempt: int) -> CallKey:
        """Return the key of a task in the attempt with this number."""
        metadata = _NOTHING
        if self._hooks.middleware and task.metadata_text:
            metadata = frozenset(pair for pair in task.metadata.items() if pair[0] not in _OF_TRACES)
        # The item may be what has killed the process.
        is_suspect = task.interruptions > 0 and is_last_run(task, attempt, self._interruption_of)
        return CallKey(
            task_type,
            _other_arguments(task, task_type),
            metadata,
            None if task_type.limit_by is None else task.limit_key,
            tuple(keys_of(task, task_type, self._limiter.rates)) if self._limiter.rates else (),
            frozenset([task.id]) if is_suspect else self._halves.get(task.id),
        )

    def split(self, ids: Sequence[str]) -> None:
        """Have each half of these tasks share its next call with no other task."""
        middle = len(ids) // 2
        for half in ids[:middle], ids[middle:]:
            self._halves.update(dict.fromkeys(half, frozenset(half)))

    def keep_alone(self, task_id: str) -> None:
        """Have a task share its next call with no other task."""
        self._halves[task_id] = frozenset([task_id])

    def note_claimed(self, task: StoredTask) -> None:
        """Forget the half of a task that has joined the pool of that half."""
        self._halves.pop(task.id, None)


def _other_arguments(task: StoredTask, task_type: TaskType) -> _Texts:
    """Return the stored form of each argument beside the item: its JSON, its outputs and its facts."""
    assert task_type.batched is not None
    is_current = task.payload_version == task_type.version
    if is_current and task.call_form == (POSITIONAL,) and not task_type.batched.has_var_positional:
        return _NOTHING
    try:
        data, facts = json_text.decode(task.payload_text), facts_from(task.payload_facts)
        places = data.pop(json_text.OUTPUTS, ())
        if not is_current:
            if places or facts.keys() - {EXACT}:
                # `migrate` may move these to other arguments.
                return frozenset([(_UNREADABLE, task.id)])
            data, facts = task_type.migrated(task, data, facts)
        del data[task_type.batched.parameter]
        return frozenset(
            (
                name,
                json_text.encode([value, [one for one in places if one[1] == name], facts_at(facts, name)]),
            )
            for name, value in data.items()
        )
    except Exception:  # noqa: BLE001 - the attempt of this task will say what is wrong, in a call of its own
        return frozenset([(_UNREADABLE, task.id)])
