"""Deep and wide graphs: no recursion, no limit of the database, one release, and a loop that is never held long."""

import asyncio
import sqlite3
from collections import Counter
from contextlib import asynccontextmanager
from itertools import pairwise
from unittest.mock import patch

import pytest

from durable_queue import (
    Capability,
    DurableQueue,
    FakeQueueClock,
    MemoryQueueStorage,
    TaskCancelled,
    TaskGraph,
    TaskStarted,
    TaskStatus,
)
from durable_queue.testing import collect_events
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.common import CANCEL, RUN, counted_calls, run_all
from tests.core.engine.handlers import Script
from tests.helpers.support import Work

pytestmark = pytest.mark.slow

MANY = 1200  # above Python's recursion limit, and above the 999 variables that some builds of SQLite allow


@asynccontextmanager
async def counted_turns(measure=lambda: None):
    """Give a list that gets the value of `measure` at each turn of the event loop."""
    turns = []

    async def count():
        while True:
            turns.append(measure())
            await asyncio.sleep(0)

    counting = asyncio.create_task(count())
    try:
        yield turns
    finally:
        counting.cancel()


def fan(width):
    graph = TaskGraph()
    graph.add(Work(0), name="root")
    for n in range(1, width + 1):
        graph.add(Work(n), depends_on=["root"])
    return graph


async def test_a_deep_chain_is_cancelled_and_retried_without_recursion(make_queue, storage):
    """S2.6, S4.6, S6.3, S4.9: it ends in one cascade and comes back whole; the loop has a turn at every level."""
    queue = make_queue(work=Script([0]))
    ids = await queue.enqueue_chain([Work(n) for n in range(MANY + 1)])
    with collect_events(queue, TaskCancelled) as events:
        async with counted_turns() as turns:
            await run_all(queue)
    assert [event.task_id for event in events] == ids[1:]
    assert len(turns) >= MANY
    assert (await queue.get_task(ids[-1])).last_failure.cause_task_id == ids[0]

    await queue.pause()
    if Capability.ATOMIC not in storage.capabilities:
        # Thirteen methods scan all tasks for the dependents of each, so they get a shorter chain.
        await queue.purge(statuses=[TaskStatus.CANCELLED])
        ids[1:] = await queue.enqueue_chain([Work(1)] * 100, depends_on=ids[:1])
    async with counted_turns() as turns:
        await queue.retry(ids[0], dependents=True)
    counts = await queue.counts()
    assert (counts[TaskStatus.PENDING], counts[TaskStatus.WAITING]) == (1, len(ids) - 1)
    assert len(turns) >= len(ids)


@pytest.mark.parametrize("behind", [False, True], ids=["beside each other", "one behind the other"])
async def test_a_join_of_many_branches_is_read_once_when_they_come_back(make_queue, storage, flaky, behind):
    """S6.3, S4.9: what retry reads grows with the edges, not with those of the join times its branches."""
    width = 150 if Capability.ATOMIC in storage.capabilities else 40
    graph = TaskGraph()
    graph.add(Work(0), name="root")
    branches = [f"b{n}" for n in range(width)]
    for n, name in enumerate(branches, 1):
        graph.add(Work(n), name=name, depends_on=[f"b{n - 2}" if behind and n > 1 else "root"])
    graph.add(Work(width + 1), name="join", depends_on=branches)
    queue = make_queue(work=Script([0]), max_concurrent_tasks=64, storage=flaky)
    ids = await queue.enqueue_graph(graph)
    await run_all(queue)
    await queue.pause()
    flaky.calls.clear()
    with patch.object(storage, "get_many", wraps=storage.get_many) as get_many:
        await queue.retry(ids["root"], dependents=True)
    read = Counter(task_id for call in get_many.call_args_list for task_id in call.args[0])
    assert (await queue.counts())[TaskStatus.WAITING] == width + 1
    assert read[ids["join"]] == 1
    assert flaky.calls["get_dependents"] == 0
    assert flaky.calls["get_dependent_ids"] <= (width + 2 if behind else width // 64 + 3)


async def test_ten_thousand_dependents_end_with_their_dependency(make_queue, storage):
    """S4.6, S4.9: all are cancelled in one cascade, and no turn of the loop makes over 50 calls a task."""
    width = 10_000 if isinstance(storage, MemoryQueueStorage) else MANY
    queue = make_queue(work=Script([0]), max_concurrent_tasks=64)
    ids = await queue.enqueue_graph(fan(width))
    await queue.start(paused=True)
    with counted_calls() as calls:
        async with counted_turns(calls) as turns:
            await queue.resume()
            await queue.wait(ids["root"])
    counts = await queue.counts()
    assert (counts[TaskStatus.FAILED], counts[TaskStatus.CANCELLED]) == (1, width)
    assert len(turns) >= width / 64
    assert max(after - before for before, after in pairwise(turns)) <= 50 * width


async def test_many_dependents_are_released_by_their_dependency(make_queue, script):
    """S4.2, S4.9: all dependents become pending in the step that completes their dependency."""
    script.hold(0)
    queue = make_queue(work=script, max_concurrent_tasks=64)
    ids = await queue.enqueue_graph(fan(MANY))
    await queue.start()
    await script.reached(0)
    await queue.pause()
    async with counted_turns() as turns:
        script.let_go(0)
        await queue.wait(ids["root"])
    counts = await queue.counts()
    assert (counts[TaskStatus.PENDING], counts[TaskStatus.WAITING]) == (MANY, 0)
    assert len(turns) >= MANY / 64


@pytest.mark.parametrize("policy", [CANCEL, RUN])
async def test_a_join_of_thousands_starts_once_after_the_last(make_queue, storage, policy):
    """S4.2, S4.6, S4.9: the child of very many parents, each named twice, starts once, after all of them."""
    # Thirteen methods look at every parent each time one ends.
    width = {MemoryQueueStorage: 3000, SqliteQueueStorage: MANY}.get(type(storage), 100)
    script = Script([7] if policy is RUN else [])
    queue = make_queue(work=script, max_concurrent_tasks=64)
    parents = await queue.enqueue_all([Work(n) for n in range(width)])
    join = await queue.enqueue(Work(width), depends_on=parents * 2, on_dependency_failure=policy)
    with collect_events(queue, TaskStarted) as events:
        await run_all(queue)
    assert len(events) == width + 1
    assert events[-1].task_id == join
    assert len(script.results[width]) == width - (policy is RUN)


async def test_wide_graphs_pass_a_sqlite_that_allows_few_variables(tmp_path, monkeypatch):
    """S4.6: no statement has one variable per task, so a build that allows 999 of them does as well."""
    connect = sqlite3.connect
    limited = []

    def connect_limited(*args, **options):
        connection = connect(*args, **options)
        connection.setlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER, 999)
        limited.append(connection)
        return connection

    monkeypatch.setattr(sqlite3, "connect", connect_limited)
    script = Script([0])
    async with SqliteQueueStorage(tmp_path / "queue.db") as storage:
        queue = DurableQueue(storage, clock=FakeQueueClock(), max_concurrent_tasks=64)
        queue.register(Work, script)
        graph = fan(1200)
        graph.add(
            Work(-1), name="join", depends_on=[f"#{n}" for n in range(2, 1201)], on_dependency_failure=RUN
        )
        ids = await queue.enqueue_graph(graph)
        async with queue:
            await queue.wait(ids["join"])
            assert (await queue.counts())[TaskStatus.CANCELLED] == 1200
            assert await queue.retry(ids["root"], dependents=True)
            await queue.drain()
            assert (await queue.counts())[TaskStatus.COMPLETED] == 1202
    assert limited
