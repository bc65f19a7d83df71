"""Names of tasks, and graphs whose ids are made from them."""

import asyncio
import sqlite3
from contextlib import closing

import pytest

from durable_queue import TaskGraph
from durable_queue_sqlite import SqliteEnqueuer
from tests.core.engine.common import in_graph, registered, run_all
from tests.core.engine.handlers import fail
from tests.helpers.support import Work


def pair():
    graph = TaskGraph()
    graph.add(Work(), name="send", depends_on=[graph.add(Work(), name="pack", group="own")])
    return graph


@pytest.mark.parametrize(
    ("given", "stored"),
    [("é" * 201, "é" * 200), ("a\0\udcff", "a\\x00\\udcff"), ("0", "0"), ("", None)],
    ids=["long", "no UTF-8", "zero", "empty"],
)
async def test_any_text_is_a_name(queue, given, stored):
    """S2.14."""
    task_id = await registered(queue).enqueue(Work(), name=given)
    await run_all(queue)
    assert (await queue.get_task(task_id)).name == stored


async def test_the_library_never_says_a_name(queue, caplog):
    """S2.14."""
    task_id = await registered(queue, fail).enqueue(Work(), name="Dr. Meyer")
    await run_all(queue)
    said = [caplog.text, repr(await queue.get_task(task_id)), repr(await queue.explain(task_id))]
    assert all(task_id in text and "Meyer" not in text for text in said)


async def test_a_graph_with_a_key_is_stored_once(queue):
    """S2.13: while any of its tasks is stored, whatever its status."""
    registered(queue)
    ids, again = await asyncio.gather(*(queue.enqueue_graph(pair(), key="k", group="g") for _ in range(2)))
    assert ids == again == {"pack": "d2933bc3630e1550e3388d2cc7a1ef2e", "send": ids["send"]}
    assert [(task.name, task.group) for task in await queue.get_tasks()] == [("pack", "own"), ("send", "g")]
    await run_all(queue)
    for deleted, left in ("pack", 1), ("send", 2):
        await queue.delete(ids[deleted])
        assert await queue.enqueue_graph(pair(), key="k") == ids
        assert len(await queue.get_tasks()) == left
    assert set((await queue.enqueue_graph(pair(), key="other")).values()).isdisjoint(ids.values())


async def test_two_programs_race_with_one_key(programs):
    """S2.13."""
    queue = registered(await programs.open())
    gate = queue.flaky.gate("apply")
    slow = asyncio.create_task(queue.enqueue_graph(pair(), key="k"))
    await gate.reached()
    with closing(sqlite3.connect(programs.path)) as database, database:
        ids = SqliteEnqueuer(database, queue).enqueue_graph(pair(), key="k", group="first")
    gate.release()
    assert await slow == ids
    assert [task.group for task in await queue.get_tasks()] == ["own", "first"]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({}, "needs a name"),
        ({"name": "a", "deduplication_key": "d"}, "drop"),
        ({"name": "a", "key": "k"}, "drop"),
    ],
)
async def test_a_key_needs_ids_that_it_can_fix(queue, options, text):
    """S2.13."""
    with pytest.raises(ValueError, match=text):
        await registered(queue).enqueue_graph(in_graph(**options), key="k")
    assert await queue.get_tasks() == []
