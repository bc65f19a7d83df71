"""Area: one live consumer, and what others do beside it (C11)."""

from __future__ import annotations

import weakref
from contextlib import suppress

import pytest

from contract_tests._base import ContractBase, LoseClaim, OpenStorage, fill, ids, in_status, make_task
from durable_queue import QueueInUseError, QueueStorage, TaskStatus


class _Queue:
    """Stands for a queue that has claimed a storage."""

    def __init__(self) -> None:
        self.losses = 0

    def lose_claim(self, **_: object) -> None:
        """Take note."""
        self.losses += 1


async def _write(storage: QueueStorage, queue: _Queue) -> None:
    """Update a record as a queue does: a write that fails is repeated until the claim is over."""
    for _ in range(3):
        with suppress(Exception):
            await storage.update(make_task(priority=1))
            return
        if queue.losses:
            return


class ConsumerArea(ContractBase):
    """See the module."""

    def _needs_whole_store(self) -> None:
        if not self.claims_whole_store:
            pytest.skip("this adapter's claim covers one storage object: claims_whole_store is not set")

    def _needs_lose_claim(self, lose_claim: LoseClaim | None) -> LoseClaim:
        self._needs_whole_store()
        if lose_claim is None:
            pytest.skip(
                "how a claim is lost while its process lives is not known: the fixture lose_claim is not set"
            )
        return lose_claim

    @pytest.mark.asyncio
    async def test_one_consumer_at_a_time(self, open_storage: OpenStorage) -> None:
        """C11.1, S7.9: a second claim is refused with QueueInUseError as long as the first one stands."""
        async with open_storage() as storage:
            await storage.acquire_consumer()
            for _ in range(2):
                with pytest.raises(QueueInUseError):
                    await storage.acquire_consumer()
            await storage.release_consumer()
            await storage.acquire_consumer()
            await storage.release_consumer()

    @pytest.mark.asyncio
    async def test_releasing_without_a_claim(self, open_storage: OpenStorage) -> None:
        """C11.2: giving back a claim that is not held does nothing."""
        async with open_storage() as storage:
            await storage.release_consumer()
            await storage.acquire_consumer()
            await storage.release_consumer()
            await storage.release_consumer()
            await storage.acquire_consumer()
            await storage.release_consumer()

    @pytest.mark.asyncio
    async def test_records_need_no_claim(self, open_storage: OpenStorage) -> None:
        """C11.3: reading and writing records needs no claim, and a claim changes no record."""
        async with open_storage() as storage:
            await storage.save(make_task("a"))
            await storage.acquire_consumer()
            await storage.save(make_task("b"))
            assert ids(await storage.get_all()) == ["a", "b"]

            await storage.release_consumer()
            await storage.delete("a")
            assert ids(await storage.get_all()) == ["b"]

    @pytest.mark.asyncio
    async def test_a_claim_ends_with_its_storage(self, open_storage: OpenStorage) -> None:
        """C11.4: a claim that was not given back is over when its storage object is closed."""
        async with open_storage() as storage:
            await storage.acquire_consumer()
            await storage.close()
        async with open_storage() as storage:
            await storage.acquire_consumer()
            await storage.release_consumer()

    @pytest.mark.asyncio
    async def test_the_queue_is_told_that_its_claim_ends(self, open_storage: OpenStorage) -> None:
        """C11.4: a storage that can be opened again tells the queue that still consumes it when it is closed."""
        async with open_storage() as storage:
            await storage.acquire_consumer()
            queue = _Queue()
            storage.consumed_by = weakref.ref(queue)
            await storage.close()
            try:
                await storage.get_all()
            except Exception:  # noqa: BLE001  # an error of the store may be of any type
                assert queue.losses == 1
            else:
                pytest.skip("this adapter can be used after close, so a queue that goes on does no harm")

    @pytest.mark.asyncio
    async def test_a_claim_covers_the_whole_store(self, open_storage: OpenStorage) -> None:
        """C11.5, S7.9: a claim through one object refuses one through another, which may still read and insert."""
        self._needs_whole_store()
        async with open_storage() as first, open_storage() as second:
            await first.acquire_consumer()
            with pytest.raises(QueueInUseError):
                await second.acquire_consumer()
            await second.release_consumer()
            with pytest.raises(QueueInUseError):
                await second.acquire_consumer()
            await second.save(make_task("from outside"))
            assert ids(await first.get_all()) == ids(await second.get_all()) == ["from outside"]

            await first.release_consumer()
            await second.acquire_consumer()
            with pytest.raises(QueueInUseError):
                await first.acquire_consumer()

    @pytest.mark.asyncio
    async def test_a_lost_claim_is_taken_again(
        self, open_storage: OpenStorage, lose_claim: LoseClaim | None
    ) -> None:
        """C11.8: a claim that was lost, and that nobody else has had, is taken again with the next write."""
        lose = self._needs_lose_claim(lose_claim)
        async with open_storage() as first, open_storage() as second:
            await first.save(make_task())
            await first.acquire_consumer()
            queue = _Queue()
            first.consumed_by = weakref.ref(queue)
            await lose(first)
            await _write(first, queue)

            assert queue.losses == 0
            assert await second.get("task") == make_task(priority=1)
            with pytest.raises(QueueInUseError):
                await second.acquire_consumer()

    @pytest.mark.asyncio
    @pytest.mark.parametrize("still", [True, False], ids=["who has it still", "who has given it back"])
    async def test_a_claim_that_another_has_had_is_over(
        self, open_storage: OpenStorage, lose_claim: LoseClaim | None, still: bool
    ) -> None:
        """C11.8, S7.9: a lost claim that another consumer has had is over, and the next write changes nothing."""
        lose = self._needs_lose_claim(lose_claim)
        async with open_storage() as first, open_storage() as second:
            await first.save(make_task())
            await first.acquire_consumer()
            queue = _Queue()
            first.consumed_by = weakref.ref(queue)
            await lose(first)
            await second.acquire_consumer()
            if not still:
                await second.release_consumer()
            await _write(first, queue)

            assert queue.losses == 1
            assert await second.get("task") == make_task()

    @pytest.mark.asyncio
    async def test_own_writes_are_not_others(self, open_storage: OpenStorage) -> None:
        """C11.6: `changes_elsewhere` does not report what was written through the same object."""
        async with open_storage() as storage:
            await storage.acquire_consumer()
            await storage.changes_elsewhere()
            await fill(storage, make_task("a"), in_status(TaskStatus.WAITING, "b", depends_on=("a",)))
            await storage.delete("a")

            assert await storage.changes_elsewhere() in (None, [])

    @pytest.mark.asyncio
    async def test_waiting_tasks_of_others_are_named(self, open_storage: OpenStorage) -> None:
        """C11.7, S7.14: `changes_elsewhere` notices what others wrote and names their waiting tasks, once."""
        self._needs_whole_store()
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
