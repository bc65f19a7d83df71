"""Purges beside a wide join, whose record costs by its width each time it is read."""

import pytest

from durable_queue import TaskStatus
from durable_queue._core.rules import deleting
from durable_queue._core.rules.retention import Sweep
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.rules.witnesses import Witnesses
from durable_queue._core.storage.boundary import StorageBoundary
from tests.core.rules.world import NOW, World, record


async def purge(tx, after):
    return (await deleting.purge_batch(tx, TaskStatus.COMPLETED, Witnesses(), not_after=None, after=after))[1]


async def sweep(tx, after):
    return await Sweep().purge_batch(tx, not_after=NOW, after=after)


@pytest.mark.parametrize("batch", [purge, sweep])
def test_a_join_is_not_read_more_often_because_it_is_wider(batch, monkeypatch):
    """S4.9, S6.5: the batches grow with the join, and delete just what it does not need."""
    monkeypatch.setattr("durable_queue._core.rules.deleting.PURGE_BATCH", 2)
    monkeypatch.setattr("durable_queue._core.rules.retention.PURGE_BATCH", 2)
    done = [record(f"t{number:03}", status=TaskStatus.COMPLETED) for number in range(410)]
    free = {task.id for task in done[::41]}
    world = World(*done, record("join", *(task.id for task in done if task.id not in free)))
    after = None
    while True:
        tx = Transaction(StorageBoundary(world), NOW)
        after = world.run(batch(tx, after), tx)
        world.write(tx)
        if after is None:
            break

    assert {task.id for task in done} - world.stored.keys() == free
    assert world.reads["join"] < 50
