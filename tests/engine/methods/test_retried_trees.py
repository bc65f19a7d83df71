"""The children of retried parents with one deduplication key take turns."""

import asyncio
from collections import defaultdict

import pytest

from durable_queue import TaskStatus, task
from durable_queue._operator.change import Change
from durable_queue._operator.changing import change_many
from durable_queue._operator.selection import Selection
from tests.engine.common import atomic_only
from tests.helpers.settling import settle

pytestmark = atomic_only


class Backups:
    """Each backup has two children. They fail until the program is online, and then wait for the test."""

    def __init__(self, make_queue):
        self.is_online, self.running, self.may_end = False, [], defaultdict(asyncio.Event)

        @task
        async def copy(version: str) -> None:
            if not self.is_online:
                raise ConnectionError
            self.running.append(version)
            await self.may_end[version].wait()
            self.running.remove(version)

        @task
        async def back_up(version: str) -> list[None]:
            return [copy.bind(version).options(delay=1).output for _ in range(2)]

        self._back_up = back_up
        self.queue = make_queue(tasks=[copy, back_up], max_concurrent_tasks=8)

    async def let_fail(self, clock, versions, *, as_successors):
        options = {"deduplication_key": "backup", "deduplicate_running": False, "group": "backups"}
        await self.queue.start()
        ids = []
        for version in versions:
            if not as_successors:
                await self._let_children_fail(clock)
            ids.append(await self.queue.enqueue(self._back_up.bind(version), **options))
            if as_successors and ids[1:]:
                await self._let_children_fail(clock)
            await self.queue.drain()
        await self._let_children_fail(clock)
        self.is_online = True
        return ids

    async def _let_children_fail(self, clock):
        clock.advance(1)
        await self.queue.drain()

    async def turns(self):
        """Let the children end, and return which of them have run together."""
        turns = []
        await settle()
        while self.running:
            turns.append("".join(self.running))
            self.may_end[self.running[0]].set()
            await settle()
        return turns


@pytest.fixture
def backups(make_queue):
    return Backups(make_queue)


@pytest.mark.parametrize("as_successors", [True, False])
async def test_after_retry_group_all_children_run_and_the_newest_run_last(backups, clock, as_successors):
    """S23.6."""
    await backups.let_fail(clock, "abc", as_successors=as_successors)

    await backups.queue.retry_group("backups")

    assert await backups.turns() == ["aa", "bb", "cc"]


async def test_separate_retries_of_two_parents_take_turns(backups, clock):
    """S23.6."""
    for task_id in await backups.let_fail(clock, "ab", as_successors=True):
        await backups.queue.retry(task_id)

    assert await backups.turns() == ["aa", "bb"]


@pytest.mark.parametrize(("as_successors", "turns"), [(True, ["aa", "bb"]), (False, ["aa", "b"])])
async def test_the_children_that_an_operator_retries_take_turns(backups, clock, as_successors, turns):
    """S23.6: the retry of the last child is refused if it would reopen a parent that cannot have the key."""
    await backups.let_fail(clock, "ab", as_successors=as_successors)
    [newest] = await backups.queue.get_tasks(newest_first=True, limit=1)

    await change_many(backups.queue, Change("retry"), Selection(TaskStatus.FAILED, "copy"), newest)

    assert await backups.turns() == turns


@pytest.mark.parametrize("as_successors", [True, False])
async def test_children_wait_for_the_handlers_of_a_cancelled_predecessor(backups, clock, as_successors):
    """S2.15, S23.6."""
    first, _ = await backups.let_fail(clock, "ab", as_successors=as_successors)
    await backups.queue.retry_group("backups")
    await settle()

    await backups.queue.cancel(first)

    assert await backups.turns() == ["aa", "bb"]
