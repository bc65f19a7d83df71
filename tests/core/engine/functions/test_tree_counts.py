"""`counts(tree=)` counts a task and all that it needs (S23.11)."""

import asyncio

import pytest

from durable_queue import TaskContext, TaskNotFoundError, TaskStatus, task
from durable_queue._core.engine.methods import tree_counts
from durable_queue._core.engine.queue_base import engine_of
from durable_queue.testing import FakeQueueClock
from tests.core.engine.common import HOUR, atomic_only, memory_only, pass_turns


@task
async def leaf() -> int:
    return 1


@task
async def add(numbers: list[int]) -> int:
    return sum(numbers)


@task
async def parent(first: int) -> list[int]:
    TaskContext.current().spawn(leaf.bind())
    shared = leaf.bind().options(key="shared", delay=HOUR)
    return [shared.output, add.bind([shared.output, leaf.bind().output]).output]


@pytest.fixture
def queue(make_queue):
    return make_queue(tasks=[leaf, add, parent])


def found(counts):
    assert counts.keys() == set(TaskStatus)
    return {status.value: count for status, count in counts.items() if count}


@atomic_only
async def test_inputs_children_and_keyed_tasks_count_once(queue, make_queue):
    """S23.11: plain dependencies and spawned tasks do not."""
    other = make_queue()
    root = await queue.enqueue(parent.bind(leaf.bind().output), depends_on=[await queue.enqueue(leaf.bind())])
    assert sum((await queue.counts(tree=root)).values()) == 2

    await queue.start()
    await queue.drain()

    assert found(await other.counts(tree=root)) == {"completed": 2, "pending": 1, "waiting": 2}


async def test_wrong_calls_are_refused(queue):
    """S23.11."""
    with pytest.raises(TaskNotFoundError):
        await queue.counts(tree="unknown")
    with pytest.raises(TypeError, match="not both"):
        await queue.counts(tree="unknown", group="group")
    with pytest.raises(TypeError, match="tree"):
        await queue.counts(tree=1)


class Readings:
    """Lets each reading of a tree take a second, and stop after its root until `may_go_on` is set."""

    def __init__(self, queue, monkeypatch):
        self.count, self.may_go_on, walk = 0, asyncio.Event(), tree_counts.walk
        self.clock = engine_of(queue).tree_counts._clock = FakeQueueClock()

        async def slow(*arguments, **options):
            self.count += 1
            await self.may_go_on.wait()
            self.clock.advance(1)
            async for one in walk(*arguments, **options):
                yield one

        monkeypatch.setattr(tree_counts, "walk", slow)


@memory_only
@pytest.mark.parametrize("is_large", [False, True])
async def test_callers_share_a_reading_but_a_small_tree_stays_exact(queue, monkeypatch, is_large):
    """S23.11: a caller who is cancelled does not end the reading for the others."""
    monkeypatch.setattr(tree_counts, "EXACT_UP_TO", 0 if is_large else 1)
    readings, root = Readings(queue, monkeypatch), await queue.enqueue(leaf.bind())
    first = asyncio.ensure_future(queue.counts(tree=root))
    await pass_turns(5)
    await queue.cancel(root)
    later = asyncio.gather(*(queue.counts(tree=root) for _ in range(3)))
    await pass_turns(5)
    first.cancel()
    readings.may_go_on.set()

    assert list(map(found, await later)) == [{"pending" if is_large else "cancelled": 1}] * 3
    assert readings.count == (1 if is_large else 2)


@memory_only
async def test_the_answer_about_a_large_tree_is_reused_for_a_while(queue, monkeypatch):
    """S23.11: for twenty times as long as it took, and only for some trees."""
    monkeypatch.setattr(tree_counts, "EXACT_UP_TO", 0)
    monkeypatch.setattr(tree_counts, "MOST_KEPT", 1)
    readings, root = Readings(queue, monkeypatch), await queue.enqueue(leaf.bind())
    readings.may_go_on.set()
    (await queue.counts(tree=root)).clear()
    await queue.cancel(root)

    readings.clock.advance(20)
    assert found(await queue.counts(tree=root)) == {"pending": 1}
    readings.clock.advance(0.1)
    assert found(await queue.counts(tree=root)) == {"cancelled": 1}
    await queue.counts(tree=await queue.enqueue(leaf.bind()))
    assert root not in engine_of(queue).tree_counts._kept
