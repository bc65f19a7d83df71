"""The children of retried parents with one deduplication key take turns."""

import asyncio
from collections import defaultdict

import pytest

from durable_queue import TaskStateError, TaskStatus, task
from durable_queue._operator.change import Change
from durable_queue._operator.changing import change_many
from durable_queue._operator.selection import Selection
from tests.core.engine.common import atomic_only, statuses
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

        self.back_up = back_up
        self.queue = make_queue(tasks=[copy, back_up], max_concurrent_tasks=8)

    async def let_fail(self, clock, versions, *, as_successors):
        options = {"deduplication_key": "backup", "deduplicate_running": False, "group": "backups"}
        await self.queue.start()
        ids = []
        for version in versions:
            if not as_successors:
                await self._let_children_fail(clock)
            ids.append(await self.queue.enqueue(self.back_up.bind(version), **options))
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


@pytest.mark.parametrize("as_successors", [True, False])
async def test_the_children_that_an_operator_retries_take_turns(backups, clock, as_successors):
    """S23.6."""
    await backups.let_fail(clock, "ab", as_successors=as_successors)
    [newest] = await backups.queue.get_tasks(newest_first=True, limit=1)

    await change_many(backups.queue, Change("retry"), Selection(TaskStatus.FAILED, "copy"), newest)

    assert await backups.turns() == ["aa", "bb"]


@pytest.mark.parametrize("as_successors", [True, False])
async def test_children_wait_for_the_handlers_of_a_cancelled_predecessor(backups, clock, as_successors):
    """S2.15, S23.6."""
    first, _ = await backups.let_fail(clock, "ab", as_successors=as_successors)
    await backups.queue.retry_group("backups")
    await settle()

    await backups.queue.cancel(first, force=False)

    assert await backups.turns() == ["aa", "bb"]


@pytest.mark.parametrize("way", ["retry_group", "retry"])
async def test_the_later_parent_becomes_a_successor_and_keeps_the_key(backups, clock, way, caplog):
    """S23.6: so a new call cannot start beside its children."""
    ids = await backups.let_fail(clock, "ab", as_successors=False)
    caplog.clear()
    if way == "retry_group":
        assert await backups.queue.retry_group("backups") == 6
    for task_id in ids if way == "retry" else ():
        await backups.queue.retry(task_id)
    backups.may_end["a"].set()
    await settle()

    assert backups.running == ["b", "b"]
    assert await backups.queue.enqueue(backups.back_up.bind("b"), deduplication_key="backup") == ids[1]

    assert await backups.turns() == ["bb"]
    assert await statuses(backups.queue, ids) == ["completed", "completed"]
    assert caplog.messages == []


async def test_two_parents_that_fell_with_one_task_are_reopened_in_their_order(make_queue):
    """S23.6: although the later parent is nearer to that task."""
    attempts = []

    @task
    async def fetch() -> str:
        attempts.append("fetch")
        if len(attempts) == 1:
            raise OSError
        return "data"

    @task
    async def convert(text: str) -> str:
        return text.upper()

    @task
    async def job(converts: bool) -> str:
        fetched = fetch.bind().options(key="shared").output
        return convert.bind(fetched).output if converts else fetched

    queue, ids = make_queue(tasks=[fetch, convert, job]), []
    await queue.start()
    for converts in (True, False):
        ids.append(await queue.enqueue(job.bind(converts), deduplication_key="job"))
        await queue.drain()
    [shared] = [one for one in await queue.get_tasks() if one.key]

    await queue.retry(shared.id, dependents=True)

    assert [await queue.result(one) for one in ids] == ["DATA", "data"]


async def test_a_parent_does_not_become_the_successor_of_a_later_task(backups, clock, caplog):
    """S6.3, S23.6: `retry_group` runs its children all the same, and says so."""
    [old] = await backups.let_fail(clock, "a", as_successors=False)
    new = await backups.queue.enqueue(backups.back_up.bind("b"), deduplication_key="backup", delay=3600)
    caplog.clear()

    with pytest.raises(TaskStateError, match="holds its deduplication key"):
        await backups.queue.retry(old)
    assert await backups.queue.retry_group("backups") == 2

    assert await backups.turns() == ["aa"]
    [warning] = caplog.messages
    assert f"task {old!r} itself is not retried, because the later task {new!r} holds" in warning


async def test_a_parent_can_be_retried_once_the_later_task_has_ended(backups, clock):
    """S23.6: the refused retry starts no child, so the two trees stay apart."""
    [old] = await backups.let_fail(clock, "a", as_successors=False)
    new = await backups.queue.enqueue(backups.back_up.bind("b"), deduplication_key="backup")
    await backups.queue.drain()
    clock.advance(1)
    with pytest.raises(TaskStateError, match="holds its deduplication key"):
        await backups.queue.retry(old)
    assert await backups.turns() == ["bb"]

    await backups.queue.retry(old)

    assert await backups.turns() == ["aa"]
    assert await statuses(backups.queue, [old, new]) == ["completed", "completed"]


@pytest.mark.parametrize("as_successors", [True, False])
async def test_the_last_tree_waits_for_the_first_if_the_middle_one_is_cancelled(
    backups, clock, as_successors
):
    """S23.6."""
    _, middle, _ = await backups.let_fail(clock, "abc", as_successors=as_successors)
    await backups.queue.retry_group("backups")
    await settle()

    await backups.queue.cancel(middle)

    assert await backups.turns() == ["aa", "cc"]


async def test_a_child_that_a_fresh_retry_has_dropped_stays_cancelled_when_its_input_is_retried(make_queue):
    """S23.6."""
    outages, sent = [ConnectionError(), ConnectionError()], []

    @task
    async def log_in() -> str:
        if outages:
            raise outages.pop()
        return "token"

    @task
    async def send(token: str) -> None:
        sent.append(token)

    @task
    async def campaign() -> None:
        return send.bind(log_in.bind().options(key="account").output).output

    queue = make_queue(tasks=[log_in, send, campaign])
    await queue.start()
    await queue.wait(root := await queue.enqueue(campaign.bind()))

    for fresh in True, False:
        await queue.retry(root, fresh=fresh)
        await queue.drain()

    assert sent == ["token"]
