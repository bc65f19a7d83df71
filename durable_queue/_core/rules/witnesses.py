"""Keeps a purge from making an outdated task current again (S6.4, S6.16).

A failed or cancelled replacing call is outdated only while a later call with other arguments is stored. The first such
call that has completed is its *witness*. A purge keeps the witness for as long as the outdated task is stored.
"""

from collections.abc import Iterable
from typing import NamedTuple

from durable_queue._core.model.tasks import StoredTask, TaskStatus
from durable_queue._core.rules.transaction import READ_BATCH, Transaction, checkpoint
from durable_queue._core.rules.transitions import REOPENABLE
from durable_queue._core.storage.ordering import OrderKey, order_key
from durable_queue._core.util.json_text import Unordered


def digest_of(task: StoredTask) -> int:
    """Return a number that tells a call from those with another function or other arguments."""
    return hash((task.type, task.payload_version, Unordered(task.payload_text).sorted(), task.payload_facts))


class _Call(NamedTuple):
    place: OrderKey
    digest: int


class Witnesses:
    """Finds the witnesses for the batches of a purge, which come in the order of the tasks.

    No storage has an index of the keys of ended tasks. So this reads all failed and cancelled tasks, but only once, and
    only when a batch has a replacing call.
    """

    def __init__(self) -> None:
        self._has_read = False
        # The failed and cancelled replacing calls, by their key and their id.
        self._calls: dict[str | None, dict[str, _Call]] = {}
        self._key_of: dict[str, str | None] = {}
        self._witness_of: dict[str, str] = {}

    async def among(self, tx: Transaction, tasks: Iterable[StoredTask]) -> dict[str, str]:
        """Return, by the id of each witness among some tasks, the id of a task that it outdates."""
        newer = [task for task in tasks if task.is_replacing and task.status is TaskStatus.COMPLETED]
        if newer and not self._has_read:
            await self._read(tx)
        found = {}
        for task in newer:
            place, digest = order_key(task), digest_of(task)
            for id_, call in self._calls.get(task.deduplication_key, {}).items():
                is_outdated = call.place < place and call.digest != digest
                if is_outdated and self._witness_of.setdefault(id_, task.id) == task.id:
                    found[task.id] = id_
        return found

    def observe(self, tx: Transaction) -> None:
        """Take note of a stored transaction, so that later purges need not read everything again."""
        if not self._has_read:
            return
        for task_id, task in tx.records.items():
            if task is not None and task.status in REOPENABLE:
                self._add(task)
            elif task_id in self._key_of:
                self._remove(task_id)

    async def _read(self, tx: Transaction) -> None:
        # A read that has failed may have left some.
        self._calls, self._key_of = {}, {}
        for status in REOPENABLE:
            after = None
            while True:
                page = await tx.page(status, READ_BATCH, after)
                for task in page.tasks:
                    self._add(task)
                if (after := page.last) is None:
                    break
                await checkpoint()
        self._has_read = True

    def _add(self, task: StoredTask) -> None:
        if task.is_replacing:
            key = self._key_of[task.id] = task.deduplication_key
            self._calls.setdefault(key, {})[task.id] = _Call(order_key(task), digest_of(task))

    def _remove(self, task_id: str) -> None:
        key = self._key_of.pop(task_id)
        self._witness_of.pop(task_id, None)
        del self._calls[key][task_id]
        if not self._calls[key]:
            del self._calls[key]
