"""What programs for earlier releases have done to our own storages."""

import asyncio

import pytest

from durable_queue import DurableQueue, MemoryQueueStorage, RunState
from durable_queue.testing import FlakyStorage
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.support import Work


@pytest.mark.parametrize("changed", ["the wrapper", "the storage"])
async def test_atomic_can_be_turned_off_on_an_object(changed):
    inner = MemoryQueueStorage()
    if changed == "the storage":
        inner.atomic = False
    storage = FlakyStorage(inner)
    if changed == "the wrapper":
        storage.atomic = False
    queue = DurableQueue(storage)
    queue.register(Work)

    await asyncio.gather(*(queue.enqueue(Work(n)) for n in range(5)))

    assert storage.calls["apply"] == 5


async def test_an_override_of_end_claim_is_called(tmp_path):
    calls = []

    class Noting(SqliteQueueStorage):
        def end_claim(self):
            calls.append("end_claim")
            super().end_claim()

    async with Noting(tmp_path / "queue.db") as storage:
        queue = DurableQueue(storage)
        await queue.start()

    assert (calls, queue.run_state) == (["end_claim"], RunState.IDLE)
