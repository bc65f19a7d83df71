"""`get_tasks` with a tree, and with the word of a status."""

import pytest

from durable_queue import TaskNotFoundError, task
from tests.core.engine.common import memory_only


@task
async def leaf(number: int) -> int:
    return 1 // number


@task
async def parent(first: int) -> list[int]:
    return [leaf.bind(number).options(name=f"child {number}").output_or(0) for number in range(3)]


@pytest.fixture
async def tree(make_queue):
    queue = make_queue(tasks=[leaf, parent])
    await queue.enqueue(leaf.bind(0), name="outside")
    job = await queue.enqueue(
        parent.bind(leaf.bind(1).options(name="input", key="shared").output), name="job"
    )
    await queue.start()
    await queue.wait(job)
    return queue, job


@memory_only
async def test_a_tree_lists_what_it_counts_with_filters_and_pages(tree):
    """S23.11."""
    queue, job = tree

    async def names(**options):
        return [one.name for one in await queue.get_tasks(tree=job, **options)]

    assert await names() == ["job", "input", "child 0", "child 1", "child 2"]
    assert sum((await queue.counts(tree=job)).values()) == 5
    assert await names(status="failed") == ["child 0"]
    assert await names(status=["completed"], type=leaf) == ["input", "child 1", "child 2"]
    assert await names(group="other") == []
    [middle] = await queue.get_tasks(tree=job, name="child 0")
    assert await names(after=middle, limit=1) == ["child 1"]
    assert await names(after=middle, newest_first=True) == ["input", "job"]
    with pytest.raises(TaskNotFoundError):
        await queue.get_tasks(tree="missing")


async def test_a_word_selects_its_status_and_a_wrong_word_lists_the_right_ones(make_queue):
    """S1.2."""
    queue = make_queue(tasks=[leaf])
    ids = await queue.enqueue_all([leaf.bind(1), leaf.bind(2)])
    await queue.cancel(ids[1])
    assert [one.id for one in await queue.get_tasks(status="cancelled")] == ids[1:]
    with pytest.raises(ValueError, match=r"no status 'retrying'; use one of .*'retryScheduled'"):
        await queue.get_tasks(status=["failed", "retrying"])
