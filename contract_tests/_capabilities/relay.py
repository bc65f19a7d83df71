"""`Capability.RELAY`: the log of the tasks that run ahead of their write (C23)."""

import asyncio

import pytest

from contract_tests._base import ContractBase, OpenStorage, needs
from durable_queue import QueueStorage
from durable_queue.storage import Capability, RelayLog


async def _log_of(storage: QueueStorage) -> RelayLog:
    needs(storage, Capability.RELAY)
    assert storage.relay_log is not None, "set relay_log, or do not declare Capability.RELAY"
    await storage.acquire_consumer()
    return storage.relay_log


def _write(log: RelayLog, entries: list[bytes]) -> None:
    for number, entry in enumerate(entries):
        assert log.append(entry, is_first=not number), "a log has to take a few short entries"


class RelayArea(ContractBase):
    @pytest.mark.asyncio
    async def test_entries_of_the_relay_come_back(self, open_storage: OpenStorage) -> None:
        """C23.1: `read` returns the entries in order and exactly, also those that another thread has appended."""
        entries = [b"first", bytes(range(256)), b"\n", b"\0", b"first"]
        async with open_storage() as storage:
            log = await _log_of(storage)
            assert log.read() == []
            await asyncio.to_thread(_write, log, entries)
            assert log.read() == entries

    @pytest.mark.asyncio
    async def test_the_first_entry_of_a_relay_replaces_the_others(self, open_storage: OpenStorage) -> None:
        """C23.2: nothing is left of a longer log whose entries had the same lengths, nor of a log that was cleared."""
        async with open_storage() as storage:
            log = await _log_of(storage)
            _write(log, [b"a1", b"a2", b"a3"])
            _write(log, [b"b1"])
            assert log.read() == [b"b1"]

            log.clear()
            assert log.read() == []
            _write(log, [b"c1", b"c2"])
            assert log.read() == [b"c1", b"c2"]

    @pytest.mark.asyncio
    async def test_an_entry_of_the_relay_is_kept_before_close(self, open_storage: OpenStorage) -> None:
        """C23.3: the next consumer finds an entry although nothing was closed."""
        async with open_storage() as storage:
            _write(await _log_of(storage), [b"first", b"second"])
            async with self._as_after_a_crash(open_storage) as successor:
                assert successor.relay_log is not None
                assert successor.relay_log.read() == [b"first", b"second"], (
                    "append has to hand each entry to the operating system before it returns"
                )

    @pytest.mark.asyncio
    async def test_a_refused_entry_of_the_relay_leaves_the_others(self, open_storage: OpenStorage) -> None:
        """C23.4: a long entry is either kept whole or refused."""
        long = b"x" * 5_000_000
        async with open_storage() as storage:
            log = await _log_of(storage)
            _write(log, [b"first"])
            is_taken = log.append(long, is_first=False)
            assert log.read() == ([b"first", long] if is_taken else [b"first"])
