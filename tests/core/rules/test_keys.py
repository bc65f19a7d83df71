"""When a new task is stored although another task holds its deduplication key."""

import pytest

from durable_queue import (
    DurableQueue,
    FakeQueueClock,
    ForwardingStorage,
    MemoryQueueStorage,
    TaskAlreadyExistsError,
    TaskContext,
    TaskStatus,
    task,
)
from tests.core.rules.world import record


@task
async def spawner() -> int:
    TaskContext.current().spawn(holder.bind("follow-up"), deduplication_key="feed")
    return 1


@task
async def echo(value: int) -> int:
    return value


@task
async def holder(place: str) -> int:
    """Return an output that needs a call of `spawner`."""
    if place == "follow-up":
        return 0
    leaf = spawner.bind()
    if place == "input of a child and of a spawned task":
        TaskContext.current().spawn(echo.bind(leaf.output))
    options = {
        "input of a child with a key": {"key": "shared"},
        "input of a child with a deduplication key": {"deduplication_key": "shared"},
    }
    return echo.bind(leaf.output).options(**options.get(place, {})).output


@pytest.mark.parametrize(
    ("place", "successors"),
    [
        ("input of a child", 1),
        ("input of a child and of a spawned task", 1),
        ("input of a child with a key", 0),
        ("input of a child with a deduplication key", 0),
    ],
)
async def test_only_a_task_of_the_holders_tree_spawns_a_successor(place, successors):
    """S2.3, S2.10, S23.7: the tree is the one that `cancel` reaches, whatever `parent_id` says."""
    async with DurableQueue(MemoryQueueStorage(), tasks=[spawner, echo, holder]) as queue:
        task_id = await queue.enqueue(holder.bind(place), deduplication_key="feed")
        await queue.drain()
        assert await queue.result(task_id) == 1
        assert len(await queue.get_tasks(type=holder)) == 1 + successors


async def test_an_enqueue_that_loses_a_race_for_its_key_can_still_take_the_lock():
    """S22.6, S8.3: at its second try it finds an expired holder of its deduplication key, and has to end that task."""
    inner, clock = MemoryQueueStorage(), FakeQueueClock()
    other = DurableQueue(inner, tasks=[echo], clock=clock)
    rivals = []

    class Raced(ForwardingStorage):
        async def apply(self, changes):
            if not rivals:
                rivals.append(await other.enqueue(echo.bind(1), key="input"))
                rivals.append(await other.enqueue(echo.bind(2), deduplication_key="feed", expires_in=1))
                clock.advance(2)
                raise TaskAlreadyExistsError(rivals[0])
            await super().apply(changes)

    queue = DurableQueue(Raced(inner), tasks=[echo], clock=clock)
    task_id = await queue.enqueue(
        echo.bind(echo.bind(1).options(key="input").output), deduplication_key="feed"
    )

    assert (await queue.get_task(task_id)).depends_on == (rivals[0],)
    assert (await queue.get_task(rivals[1])).status is TaskStatus.CANCELLED


async def test_a_call_finds_the_end_of_a_line_although_that_is_older_than_its_middle():
    """S2.10: two queues count their sequences apart, and their clocks may differ."""
    storage, line = (
        MemoryQueueStorage(),
        {"deduplication_key": "feed", "attempts_reset": True, "type": "echo"},
    )
    await storage.save(record("first", sequence=1, **line))
    await storage.save(record("middle", "first", sequence=3, **line))
    await storage.save(record("end", "middle", sequence=2, **line))

    async with DurableQueue(storage, tasks=[echo], start=False) as queue:
        assert await queue.enqueue(echo.bind(1), deduplication_key="feed", replace=False) == "end"
