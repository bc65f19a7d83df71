"""Gives the calls of a run that has begun anew the idempotency keys of the run before it.

A call that has started and not completed may have had its effect: a payment has arrived, and only the answer was lost.
The new run has new tasks, whose ids would be new keys. So an equal call gets the old key, in the write that starts it.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Collection
from contextlib import suppress
from hashlib import blake2b
from typing import Any

from durable_queue._core.outputs import argument_results
from durable_queue._core.transaction import Transaction
from durable_queue._core.transitions import changed
from durable_queue._script.record import KeptKeys, record_in
from durable_queue._script.stored_run import StoredRun
from durable_queue._util import json_text
from durable_queue._util.templates import Results, filled
from durable_queue.errors import DecryptionError, PayloadError, TaskNotFoundError
from durable_queue.events import TaskStarted
from durable_queue.tasks import StoredTask, TaskStatus


def keys_to_keep(run: StoredRun, earlier: KeptKeys) -> KeptKeys:
    """Return the keys of the calls that have started and not completed, after those that the run was given itself."""
    kept: KeptKeys = {}

    def keep(function: str, call: str, key: str) -> None:
        kept.setdefault(function, {}).setdefault(call, []).append(key)

    spent = {task.idempotency_key for task in run.completed()}
    for function, calls in earlier.items():
        for call, key in ((call, key) for call, keys in calls.items() for key in keys if key not in spent):
            keep(function, call, key)
    for task in run.unfinished_effects():
        if task.started_at and _has_random_key(task) and (results := run.results_for(task)) is not None:
            with suppress(PayloadError):
                values = _values_of(task, results)
                is_renamed = not values.keys() <= run.parameters_of(task)
                keep(task.type, _digest_without_names(values) if is_renamed else _digest(values), task.id)
    return kept


def count_open_keys(run: StoredRun) -> dict[str, int]:
    """Return, by function, how many keys a run has of calls that have started and not completed."""
    record = record_in(run.root) if run.root else None
    kept = keys_to_keep(run, record.carried.keys if record and record.carried else {})
    return {function: sum(map(len, calls.values())) for function, calls in kept.items()}


class Keys:
    """Hands out the kept keys during one call of `run`.

    Args:
        kept: all that the run was given.
        tasks: those that the run has already. Their keys are taken.
    """

    def __init__(self, kept: KeptKeys, tasks: Collection[StoredTask]) -> None:
        taken = {task.idempotency_key for task in tasks}
        self._free = {
            function: {call: deque(key for key in keys if key not in taken) for call, keys in calls.items()}
            for function, calls in kept.items()
        }
        # Each task is decided once. Its first start may be written twice, and no later attempt may change its key.
        self._decided: dict[str, str | None] = {one.id: None for one in tasks if one.started_at is not None}

    async def before_write(self, tx: Transaction) -> None:
        """Give each task that a transaction starts for the first time the next free key of an equal call."""
        for task_id in [task_id for task_id, _, event, _ in tx.journal if event is TaskStarted]:
            task = tx.records[task_id]
            if task is None or task.status is not TaskStatus.RUNNING or not _has_random_key(task):
                continue
            if task.type in self._free and task_id not in self._decided:
                self._decided[task_id] = await self._take_key(tx, task)
            if key := self._decided.get(task_id):
                tx.put(changed(task, idempotency_key=key))

    async def _take_key(self, tx: Transaction, task: StoredTask) -> str | None:
        # The attempt of the task reports these errors.
        with suppress(DecryptionError, MemoryError, PayloadError, TaskNotFoundError):
            values = _values_of(task, await argument_results(tx, task) if task.takes_outputs else {})
            calls = self._free[task.type]
            if free := calls.get(_digest(values)) or calls.get(_digest_without_names(values)):
                return free.popleft()
        return None


def _has_random_key(task: StoredTask) -> bool:
    """Whether the idempotency key of a task is an id that no later run would have.

    Any other key was kept from an earlier run, or comes from the user's `idempotency_key` or `key`.
    """
    return task.idempotency_key is None and task.key is None


def _values_of(task: StoredTask, results: Results) -> dict[str, Any]:
    """Return the stored arguments of a task by name, which are the same for a value and an output that gives it."""
    if task.takes_outputs:
        return filled(task.payload_text, task.payload_facts, results)[0]
    values: dict[str, Any] = json_text.decode(task.payload_text)
    return values


def _digest(value: object) -> str:
    return blake2b(json.dumps(value, sort_keys=True).encode(), digest_size=12).hexdigest()


def _digest_without_names(values: dict[str, Any]) -> str:
    """Return the digest for a call whose parameters have been renamed since. A record does not have their order."""
    return _digest(sorted(map(_digest, values.values())))
