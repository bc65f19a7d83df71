"""Keeps a purge from making an outdated task current again (S6.4, S6.16).

A failed or cancelled replacing call is outdated only while a later call with other arguments is stored. The first such
call that has completed is its *witness*. A purge keeps the witness for as long as the outdated task is stored.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable
from operator import attrgetter
from typing import NamedTuple

from durable_queue._core.model.facts import facts_text, unset_fields
from durable_queue._core.model.tasks import StoredTask, TaskStatus
from durable_queue._core.rules.transaction import READ_BATCH, Transaction, checkpoint
from durable_queue._core.rules.transitions import REOPENABLE
from durable_queue._core.storage.ordering import OrderKey, order_key
from durable_queue._core.util.json_text import Unordered
from durable_queue._core.util.times import EPOCH


def digest_of(task: StoredTask) -> int:
    """Return a number that tells a call from those with another function or other arguments."""
    unset = facts_text(unset_fields(task.payload_facts))
    return hash((task.type, task.payload_version, Unordered(task.payload_text).sorted(), unset))


class _Call(NamedTuple):
    place: OrderKey
    id: str
    digest: int


class Witnesses:
    """Finds the witnesses for the batches of a purge, which come in the order of the tasks.

    No storage has an index of the keys of ended tasks, so this reads all failed and cancelled tasks. A call starts only
    after the earlier ones of its key have ended. One read is therefore enough for all calls that had completed by then.
    """

    def __init__(self) -> None:
        self._read_at = EPOCH
        # By key and in order, the failed and cancelled replacing calls that have no witness yet.
        self._open: dict[str | None, list[_Call]] = {}
        self._outdated_by: dict[str, list[str]] = {}

    async def among(self, tx: Transaction, tasks: Iterable[StoredTask]) -> dict[str, str]:
        """Return, by the id of each witness among some tasks, the id of a task that it outdates."""
        newer = [task for task in tasks if task.is_replacing and task.status is TaskStatus.COMPLETED]
        if any(task.updated_at >= self._read_at for task in newer):
            await self._read(tx)
        found = {}
        for task in newer:
            # Some may have been deleted since the read.
            outdated = await tx.get_many(self._assign_to(task))
            if one := next((one for one in outdated.values() if one.status in REOPENABLE), None):
                found[task.id] = one.id
        return found

    def _assign_to(self, task: StoredTask) -> list[str]:
        """Make a task the witness of the open calls that it outdates; return the ids of all whose witness it is."""
        if calls := self._open.get(task.deduplication_key):
            end, digest = bisect_left(calls, order_key(task), key=attrgetter("place")), digest_of(task)
            if ids := [call.id for call in calls[:end] if call.digest != digest]:
                self._outdated_by.setdefault(task.id, []).extend(ids)
                # Encrypted arguments cannot be compared, so the later calls have to stay too.
                if not task.is_encrypted:
                    calls[:end] = [call for call in calls[:end] if call.digest == digest]
        return self._outdated_by.get(task.id, [])

    async def _read(self, tx: Transaction) -> None:
        outdated_by = {id_: self._outdated_by[id_] for id_ in await tx.get_many(self._outdated_by)}
        has_witness = {id_ for ids in outdated_by.values() for id_ in ids}
        by_key = defaultdict(list)
        async for task in _failed_and_cancelled(tx):
            if task.is_replacing and task.id not in has_witness:
                by_key[task.deduplication_key].append(_Call(order_key(task), task.id, digest_of(task)))
        self._open = {key: sorted(calls) for key, calls in by_key.items()}
        self._outdated_by = outdated_by
        self._read_at = tx.now


async def _failed_and_cancelled(tx: Transaction) -> AsyncIterator[StoredTask]:
    for status in REOPENABLE:
        page = await tx.page(status, READ_BATCH, None)
        while page.last is not None:
            for task in page.tasks:
                yield task
            await checkpoint()
            page = await tx.page(status, READ_BATCH, page.last)
