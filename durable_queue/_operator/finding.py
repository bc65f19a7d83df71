"""Find a task by the key that a person has typed; shared by the command and the dashboard."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

import attrs

from durable_queue._core.family import tops_of
from durable_queue._engine.drafting import keyed_id
from durable_queue.errors import CorruptRecordError
from durable_queue.queue import DurableQueue, engine_of
from durable_queue.tasks import StoredTask, TaskStatus

_SAMPLE = 50


@attrs.frozen
class QueueRecords:
    """Reads records through a queue, one at a time."""

    _queue: DurableQueue

    async def get_many(self, ids: Collection[str]) -> dict[str, StoredTask]:
        """Return the readable tasks among these ids, by id."""
        found = {}
        for task_id in ids:
            with suppress(CorruptRecordError):
                if task := await self._queue.get_task(task_id):
                    found[task_id] = task
        return found

    async def get_dependent_ids(self, ids: Collection[str]) -> Collection[str]:
        """Return the ids of the tasks that depend on any of these."""
        return await engine_of(self._queue).storage.get_dependent_ids(ids)


async def find_by_key(queue: DurableQueue, text: str) -> list[StoredTask]:
    """Return the task meant by ``TYPE:KEY``, or else those with this key among the likely types.

    An id is made from type and key, and no storage lists its types. Those of the oldest and newest tasks of each status
    are tried, and of their roots.
    """
    records = QueueRecords(queue)
    ids = [keyed_id(text[:at], text[at + 1 :]) for at, one in enumerate(text) if one == ":"]
    if found := await records.get_many(ids):
        return list(found.values())
    sample: list[StoredTask] = []
    for status in TaskStatus:
        for newest_first in (True, False):
            with suppress(CorruptRecordError):
                sample += await queue.get_tasks(status=status, newest_first=newest_first, limit=_SAMPLE)
    types = {task.type for task in (*sample, *await tops_of(records, sample)) if task.key is not None}
    return list((await records.get_many([keyed_id(one, text) for one in sorted(types)])).values())
