"""The entries of a `RelayLog`, and how the next holder of the consumer lock stores what they say.

An entry says two things: a running task has completed with some result, and a ready task is about to begin in its
slot. `engine/loop/relay.py` tells when entries are written.

A log may be out of date: its work may be stored already, or the store may have been replaced by a backup. So an entry
names the state in which each task was, and applies to no other state.
"""

import json
from collections.abc import Sequence
from datetime import timedelta
from typing import TypeGuard

from durable_queue._core.model.tasks import CLAIMABLE_STATUSES, StoredTask, TaskStatus, from_micros, to_micros
from durable_queue._core.rules import transitions
from durable_queue._core.rules.children import conclude_with
from durable_queue._core.rules.concluding import NO_JITTER
from durable_queue._core.rules.dependencies import settle
from durable_queue._core.rules.outcomes import Completed
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.storage.capabilities import CacheEntry
from durable_queue._core.util.json_text import unlimited_text
from durable_queue._core.util.times import EPOCH


def entry_of(ended: StoredTask, outcome: Completed, ready: StoredTask, at: int) -> bytes:
    """Return the entry that says that a running task has completed, and that a ready one begins.

    Args:
        ended: the running record.
        outcome: its outcome.
        ready: the stored record of the next task.
        at: the time of both, in microseconds.
    """
    entry, folders = outcome.entry, outcome.folders_entry
    fields = (
        at,
        ended.id,
        to_micros(ended.started_at or EPOCH),
        ready.id,
        to_micros(ready.updated_at),
        outcome.result_text,
        outcome.result_facts,
        outcome.skipped,
        entry and (entry.name, entry.text),
        folders and (folders.name, folders.text),
    )
    return unlimited_text(fields).encode()


class _Entry:
    """What `entry_of` has written."""

    def __init__(self, entry: bytes) -> None:
        fields = json.loads(entry)
        at, self.ended_id, started_at, self.ready_id, updated_at, text, facts, skipped, cached, folders = (
            fields
        )
        self.at, self._started_at, self._updated_at = map(from_micros, (at, started_at, updated_at))
        self.outcome = Completed(
            result_text=text,
            result_facts=facts,
            skipped=skipped,
            duration=max(self.at - self._started_at, timedelta(0)),
            entry=cached and CacheEntry(cached[0], cached[1], self.at),
            folders_entry=folders and CacheEntry(folders[0], folders[1], self.at),
        )

    def ends(self, task: StoredTask | None) -> TypeGuard[StoredTask]:
        """Whether a record is that of the attempt which has ended."""
        return task is not None and task.status is TaskStatus.RUNNING and task.started_at == self._started_at

    def begins(self, task: StoredTask | None) -> TypeGuard[StoredTask]:
        """Whether a record is that of the ready task, and has not changed since."""
        return task is not None and task.status in CLAIMABLE_STATUSES and task.updated_at == self._updated_at


async def replay(tx: Transaction, log: Sequence[bytes]) -> None:
    """Put the outcomes and claims of a log, as far as they are not stored. Recovery deals with the rest."""
    entries = list(map(_Entry, log))
    stored = await tx.get_many({task_id for entry in entries for task_id in (entry.ended_id, entry.ready_id)})
    # The claim of the first task was synced before the relay began. A backup from before that has the same ready tasks.
    is_of_this_store = entries[0].ends(stored.get(entries[0].ended_id))
    completed = []
    for entry in entries:
        if entry.ends(ended := tx.records.get(entry.ended_id) or stored.get(entry.ended_id)):
            completed.append(
                await conclude_with(
                    tx, ended, entry.outcome, None, at=entry.at, jitter=NO_JITTER, keep_failures=0
                )
            )
        if is_of_this_store and entry.begins(
            ready := tx.records.get(entry.ready_id) or stored.get(entry.ready_id)
        ):
            tx.put(transitions.claim(ready, entry.at), "started")
    await settle(tx, completed)
