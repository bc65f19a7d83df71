"""`Capability.SHARED`: the consumer learns what other connections write (C11.6, C11.7)."""

from __future__ import annotations

import pytest

from contract_tests import _compat
from contract_tests._base import ContractBase, OpenStorage, fill, in_status, make_task, needs
from durable_queue import TaskStatus
from durable_queue.storage import Capability


class SharedArea(ContractBase):
    async def _needs_two_connections(self, open_storage: OpenStorage) -> None:
        async with open_storage() as storage:
            needs(storage, Capability.SHARED)
            if not self.claims_whole_store and (not self.durable or _compat.is_earlier(storage)):
                pytest.skip("this store may not open twice at once: claims_whole_store is not set")

    @pytest.mark.asyncio
    async def test_own_writes_are_not_others(self, open_storage: OpenStorage) -> None:
        """C11.6: `changes_elsewhere` does not report what was written through the same object."""
        async with open_storage() as storage:
            needs(storage, Capability.SHARED)
            await storage.acquire_consumer()
            await storage.changes_elsewhere()
            await fill(storage, make_task("a"), in_status(TaskStatus.WAITING, "b", depends_on=("a",)))
            await storage.delete("a")

            assert await storage.changes_elsewhere() in (None, [])

    @pytest.mark.asyncio
    async def test_waiting_tasks_of_others_are_named(self, open_storage: OpenStorage) -> None:
        """C11.7, S7.14: `changes_elsewhere` notices what others wrote and names their waiting tasks, once."""
        await self._needs_two_connections(open_storage)
        async with open_storage() as first, open_storage() as second:
            await first.acquire_consumer()
            await first.changes_elsewhere()
            await second.save(make_task("pending"))
            assert await first.changes_elsewhere() == []

            await fill(
                second, in_status(TaskStatus.WAITING, "waits", depends_on=("pending",)), make_task("more")
            )
            assert await first.changes_elsewhere() == ["waits"]
            assert await first.changes_elsewhere() is None

    @pytest.mark.asyncio
    async def test_waiting_tasks_from_before_the_lock_are_named(self, open_storage: OpenStorage) -> None:
        """C11.7: a new consumer is told of a task that was inserted to wait for one that has ended."""
        await self._needs_two_connections(open_storage)
        async with open_storage() as first, open_storage() as second:
            if _compat.is_earlier(first):
                pytest.skip("this is checked only for an adapter that declares its capabilities")
            await fill(second, in_status(TaskStatus.COMPLETED, "done"))
            await fill(second, in_status(TaskStatus.WAITING, "waits", depends_on=("done",)))
            await first.acquire_consumer()

            assert await first.changes_elsewhere() == ["waits"]
