"""`metadata=` and `capture=`."""

import sqlite3
import threading
from contextlib import closing
from enum import StrEnum

import pytest

from durable_queue import BlockingQueue, MemoryQueueStorage, StoredTask, TaskContext, TaskGraph, task
from durable_queue.testing import make_context
from durable_queue_sqlite import SqliteEnqueuer
from tests.core.engine.common import HOUR, atomic_only, memory_only, run_all, sqlite_only
from tests.core.engine.handlers import fail, succeed
from tests.helpers.support import Work


@task
def same(value: int) -> int:
    return value


@task
def parent() -> int:
    TaskContext.current().spawn(same.bind(1), name="spawned", metadata={"a": "spawn"})
    return (
        same.bind(same.bind(2).options(name="input").output)
        .options(name="child", metadata={"c": "own"})
        .output
    )


async def metadata_by_name(queue):
    return {task.name: task.metadata for task in await queue.get_tasks()}


@atomic_only
async def test_metadata_adds_up_and_the_nearest_wins(make_queue):
    """S25.5, S25.6: `capture` is not called for children, since their caller has returned."""
    captured = iter([{"a": "captured", "b": "captured", "c": "captured"}])
    queue = make_queue(tasks=[same, parent], capture=lambda: next(captured))

    call = parent.bind().options(name="parent", metadata={"a": "call", "b": "call"})
    await queue.enqueue(call, metadata={"b": "enqueue"})
    await run_all(queue)

    given = {"a": "call", "b": "enqueue", "c": "captured"}
    assert await metadata_by_name(queue) == {
        "parent": given,
        "spawned": given | {"a": "spawn"},
        "child": given | {"c": "own"},
        "input": given | {"c": "own"},
    }


@atomic_only
async def test_capture_is_called_once_for_each_call_but_not_for_a_schedule(make_queue):
    """S25.6."""
    numbers = iter("123")
    queue = make_queue(work=succeed, capture=lambda: {"n": next(numbers)})
    graph = TaskGraph()
    graph.add(Work(), name="a")
    graph.add(Work(), name="b", metadata={"own": ""})

    await queue.enqueue_all([Work(), Work()])
    await queue.enqueue_chain([Work(), Work()])
    await queue.enqueue_graph(graph)
    await queue.schedule("hourly", Work(), every=HOUR)

    assert [task.metadata for task in await queue.get_tasks() if task.schedule is None] == [
        *[{"n": "1"}] * 2,
        *[{"n": "2"}] * 2,
        {"n": "3"},
        {"n": "3", "own": ""},
    ]
    assert [task.metadata for task in await queue.get_tasks() if task.schedule] == [{}]


def test_a_blocking_queue_captures_in_the_thread_of_its_caller():
    """S25.6."""
    local = threading.local()
    local.request = "r1"
    with BlockingQueue(
        MemoryQueueStorage(), tasks=[same], capture=lambda: {"request": local.request}
    ) as queue:
        assert queue.get_task(queue.enqueue(same.bind(1))).metadata == {"request": "r1"}


@sqlite_only
async def test_an_enqueuer_captures_too(make_queue, storage):
    """S25.6."""
    queue = make_queue(work=succeed, capture=lambda: {"a": "1"})
    with closing(sqlite3.connect(storage.path)) as database, database:
        task_id = SqliteEnqueuer(database, queue).enqueue(Work(), metadata={"b": "2"})

    assert (await queue.get_task(task_id)).metadata == {"a": "1", "b": "2"}


@atomic_only
async def test_metadata_is_copied_and_outlasts_a_failure_and_a_retry(make_queue):
    """S25.4."""
    queue = make_queue(work=fail)
    given = {"text": "\0 'ü' \U0001f600", "": StrEnum("Kind", "red").red}
    wanted = dict(given)
    task_id = await queue.enqueue(Work(), metadata=given)
    given.clear()

    await run_all(queue)
    await queue.retry(task_id)

    record = await queue.get_task(task_id)
    record.metadata.clear()
    assert record.metadata == StoredTask.from_json(record.to_json()).metadata == wanted


@memory_only
@pytest.mark.parametrize(
    ("options", "captured", "error", "message"),
    [
        ({"metadata": ["a"]}, None, TypeError, "metadata must be a dict of strings, not list"),
        ({"metadata": {1: "a"}}, None, TypeError, "the keys of metadata must be strings"),
        ({"metadata": {"user": 7}}, None, TypeError, "that of 'user' is int"),
        ({"metadata": {"a": "\ud800"}}, None, ValueError, "the metadata cannot be stored"),
        (
            {"metadata": {"a": "ü" * 4093}},
            None,
            ValueError,
            "8194 bytes of JSON, more than the limit of 8192",
        ),
        ({"metadata": {"a": "x" * 5000}}, {"b": "x" * 5000}, ValueError, "more than the limit"),
        ({}, {"request": None}, TypeError, "what capture returns must be strings, but that of 'request'"),
    ],
)
async def test_wrong_metadata_stores_nothing(make_queue, options, captured, error, message):
    """S25.4, S25.6."""
    queue = make_queue(work=succeed, capture=lambda: captured)

    with pytest.raises(error, match=message):
        await queue.enqueue(Work(), **options)
    assert await queue.get_tasks() == []


@pytest.mark.parametrize("storage", ["thirteen"], indirect=True)
async def test_a_storage_that_would_drop_metadata_refuses_it(make_queue):
    """S25.4."""
    queue = make_queue(work=succeed)

    with pytest.raises(NotImplementedError, match=r"Capability\.METADATA"):
        await queue.enqueue(Work(), metadata={"a": "1"})
    task_id = await queue.enqueue(Work(), metadata={})
    assert [task.id for task in await queue.get_tasks()] == [task_id]


def test_a_handler_cannot_change_the_metadata_that_its_children_get():
    """S25.4."""
    context = make_context(metadata={"a": "1"})

    with pytest.raises(TypeError):
        context.metadata["a"] = "2"
    assert context.metadata == {"a": "1"}
