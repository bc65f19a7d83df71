"""Warnings about options and calls that would otherwise do nothing, in silence."""

import asyncio
import inspect
import math
import sqlite3
from contextlib import closing
from unittest import mock

import pytest

from durable_queue import BlockingQueue, DurableQueue, MemoryQueueStorage, RateLimit, TaskGraph, run, task
from durable_queue.testing import advance
from durable_queue_sqlite import SqliteEnqueuer
from tests.core.engine.common import HOUR, MINUTE, atomic_only, memory_only, run_all, settle, tries
from tests.core.engine.handlers import fail, succeed
from tests.helpers.support import Other, Work
from tests.helpers.waiting import eventually


def warnings(caplog, words):
    return [message for message in caplog.messages if words in message]


@task
async def pay(cents: int) -> None:
    pass


# `rerun_interrupted` of the queue


@pytest.mark.parametrize(
    ("of_queue", "of_function", "count"),
    [
        ({"rerun_interrupted": False}, {}, 1),
        ({"rerun_interrupted": False}, {"rerun_interrupted": None}, 1),
        ({"rerun_interrupted": False}, {"rerun_interrupted": False}, 0),
        ({"rerun_interrupted": False}, {"rerun_interrupted": True}, 0),
        ({"rerun_interrupted": True}, {}, 0),
        ({}, {}, 0),
    ],
)
@pytest.mark.parametrize("kind", [DurableQueue, BlockingQueue])
def test_a_function_that_ignores_the_option_of_the_queue_gets_a_warning(
    caplog, kind, of_queue, of_function, count
):
    """S7.10."""
    queue = kind(MemoryQueueStorage(), **of_queue)
    queue.register(pay, **of_function)
    queue.register(Work, succeed)

    assert len(caplog.messages) == len(warnings(caplog, "'pay' runs again after a crash")) == count


def test_run_does_not_warn_of_its_own_function_for_a_list(caplog):
    """S7.10."""
    run([pay.bind(1)], MemoryQueueStorage(), tasks=[pay], rerun_interrupted=False)

    assert [message.split()[0] for message in caplog.messages] == ["'pay'"]


def test_the_signature_has_the_plain_defaults():
    parameters = inspect.signature(DurableQueue).parameters

    assert (parameters["rerun_interrupted"].default, parameters["max_concurrent_tasks"].default) == (False, 1)


# `max_concurrent` in the default slot


@pytest.fixture
def script(script, make_queue, clock, monkeypatch):
    """A handler that holds its tasks until the test ends. It needs `make_queue` to let go before the queues close."""
    # The queue is to take this clock for a real one, under which somebody waits.
    monkeypatch.setattr(clock, "is_simulated", False)
    script.hold(*range(3))
    yield script
    script.let_go(*range(3))


async def start_first_of(queue, script, tasks):
    await queue.enqueue_all(tasks)
    await queue.start()
    await script.reached(0)
    await settle()


@atomic_only
@pytest.mark.parametrize("arrives_later", [False, True])
async def test_a_task_that_waits_only_for_the_default_slot_gets_one_warning(
    queue, script, caplog, arrives_later
):
    """S14.1."""
    queue.register(Work, script, max_concurrent=8)
    await start_first_of(queue, script, [Work(0)] if arrives_later else [Work(0), Work(1)])
    if arrives_later:
        assert caplog.messages == []
        await queue.enqueue(Work(1))
    await eventually(lambda: caplog.messages)

    await queue.enqueue(Work(2))
    await settle()

    assert len(warnings(caplog, "give the queue a higher max_concurrent_tasks")) == 1


@memory_only
async def test_the_default_slot_gets_no_warning_under_a_simulated_clock(queue, script, clock, caplog):
    clock.is_simulated = True
    queue.register(Work, script, max_concurrent=8)

    await start_first_of(queue, script, [Work(0), Work(1)])

    assert caplog.messages == []


@memory_only
@pytest.mark.parametrize(
    "cause", ["given", "set", "one at a time", "no limit", "rate", "shared limit", "other type", "delay"]
)
async def test_a_wait_that_is_chosen_or_has_another_cause_gets_no_warning(make_queue, script, caplog, cause):
    """S14.1."""
    queue = make_queue(other=succeed, **({"max_concurrent_tasks": 1} if cause == "given" else {}))
    queue.register(
        Work,
        script,
        max_concurrent={"one at a time": 1, "no limit": None}.get(cause, 8),
        rate_limit=RateLimit(1, per=HOUR) if cause == "rate" else None,
    )
    if cause == "set":
        queue.set_max_concurrent_tasks(1)
    if cause == "shared limit":
        queue.add_concurrency_limit("gpu", 1, types=[Work])
    await start_first_of(queue, script, [Work(0)])

    await queue.enqueue(
        Other() if cause == "other type" else Work(1), delay=HOUR if cause == "delay" else None
    )
    await settle()

    assert caplog.messages == []


@memory_only
@pytest.mark.parametrize(("second_key", "count"), [("first", 0), ("second", 1)])
async def test_a_deduplication_key_explains_the_wait_only_if_it_is_the_same(
    queue, script, caplog, second_key, count
):
    """S14.1."""
    queue.register(Work, script, max_concurrent=8)
    await queue.enqueue(Work(0), deduplication_key="first")
    await start_first_of(queue, script, [])

    await queue.enqueue(Work(1), deduplication_key=second_key, deduplicate_running=False)
    await settle()

    assert len(caplog.messages) == count


@memory_only
async def test_looking_for_a_task_that_waits_for_the_slot_costs_no_read(queue, storage, script, caplog):
    """S14.1."""
    queue.register(Work, script, max_concurrent=8)
    await start_first_of(queue, script, [Work(0)])

    with mock.patch.object(storage, "get_ready", wraps=storage.get_ready) as get_ready:
        await queue.enqueue(Work(1), delay=HOUR)
        await settle()

    assert (get_ready.call_count, caplog.messages) == (0, [])


# A `cancel` that a coroutine never sees


@memory_only
@pytest.mark.parametrize(
    ("seconds", "how", "count"),
    [
        (6, "cancel", 1),
        (6, "cancel twice", 1),
        (4, "cancel", 0),
        (6, "read", 0),
        (6, "read before", 0),
        (6, "force", 0),
        (6, "group", 0),
    ],
)
async def test_a_coroutine_that_completes_long_after_a_cancel_gets_a_warning(
    queue, clock, caplog, seconds, how, count
):
    """S6.1."""
    has_begun, may_end = asyncio.Event(), asyncio.Event()

    async def transcode(task, context):
        if how == "read before":
            context.raise_if_cancelled()
        has_begun.set()
        await may_end.wait()
        return how == "read" and context.cancellation_requested

    queue.register(Work, transcode)
    task_id = await queue.enqueue(Work(), group="films")
    await queue.start()
    await has_begun.wait()
    await (queue.cancel_group("films") if how == "group" else queue.cancel(task_id, force=how == "force"))
    clock.advance(seconds)
    if how == "cancel twice":
        await queue.cancel(task_id)
    may_end.set()

    assert (await queue.wait(task_id)).status == ("cancelled" if how == "force" else "completed")
    assert len(warnings(caplog, "force=True")) == count


# A retry after the deadline


@memory_only
@pytest.mark.parametrize(
    ("attempts", "options", "count"),
    [
        (math.inf, {"expires_in": HOUR}, 1),
        (9, {"expires_in": HOUR, "group": "chat", "in_order": "skip_failed"}, 1),
        (9, {"expires_in": HOUR}, 0),
        (math.inf, {"expires_in": 9 * HOUR, "group": "chat", "in_order": "skip_failed"}, 0),
        (math.inf, {"expires_in": HOUR, "try_for": 9 * HOUR}, 0),
        (math.inf, {}, 0),
    ],
)
async def test_a_retry_after_the_deadline_gets_one_warning_if_it_can_be_far_later(
    make_queue, clock, caplog, attempts, options, count
):
    """S8.1."""
    queue = make_queue(work=fail)
    task_id = await queue.enqueue(Work(), retry_policy=tries(attempts, 40 * MINUTE), **options)
    await run_all(queue)

    await advance(queue, clock, 50 * MINUTE)
    assert warnings(caplog, "after its deadline") == []
    await advance(queue, clock, 2 * HOUR)

    assert (await queue.get_task(task_id)).attempts == 5
    assert len(warnings(caplog, "after its deadline")) == count


# An edited graph


def graph_of(*names, is_chain=True):
    graph = TaskGraph()
    for index, name in enumerate(names):
        graph.add(Work(), name=name, depends_on=names[:index][-1:] if is_chain else ())
    return graph


async def test_nodes_that_are_added_under_an_old_key_are_named_once(make_queue, caplog):
    """S2.13."""
    queue = make_queue(work=succeed)
    for _ in range(2):
        await queue.enqueue_graph(graph_of("fetch", "publish"), key="edition")
    assert caplog.messages == []

    for _ in range(2):
        ids = await queue.enqueue_graph(graph_of("check", "fetch", "publish", "announce"), key="edition")

    [warning] = caplog.messages
    assert "nodes of 'work' get an id but no task ('check', 'announce')" in warning
    assert "edition" not in warning
    assert await queue.get_task(ids["announce"]) is None


@memory_only
async def test_nodes_that_a_purge_has_deleted_get_no_warning(make_queue, caplog):
    """S2.13."""
    queue = make_queue(work=succeed, other=fail)
    graph = graph_of("fetch", "check")
    graph.add(Other(), name="publish", depends_on=["check"])
    ids = await queue.enqueue_graph(graph, key="edition")
    await run_all(queue)
    assert await queue.purge() == 2

    assert await queue.enqueue_graph(graph, key="edition") == ids
    assert warnings(caplog, "no task") == []


@memory_only
async def test_the_warning_is_true_of_a_deleted_node_that_looks_like_an_added_one(make_queue, caplog):
    """S2.13."""
    queue = make_queue(work=succeed, other=fail)
    graph = graph_of("north")
    graph.add(Other(), name="south")
    await queue.enqueue_graph(graph, key="edition")
    await run_all(queue)
    await queue.purge()

    await queue.enqueue_graph(graph, key="edition")

    [warning] = warnings(caplog, "no task ('north'); they were deleted, or added since")
    assert "If they have never run" in warning


@memory_only
async def test_nodes_that_the_retention_has_deleted_get_no_warning(make_queue, clock, caplog):
    """S2.13."""
    queue = make_queue(work=succeed, retention=HOUR)
    graph = graph_of("north", "south", is_chain=False)
    ids = await queue.enqueue_graph(graph, key="edition")
    await queue.hold(ids["south"])
    await run_all(queue)
    await advance(queue, clock, 3 * HOUR)
    assert await queue.get_task(ids["north"]) is None

    assert await queue.enqueue_graph(graph, key="edition") == ids
    assert caplog.messages == []


@pytest.mark.medium
def test_an_enqueuer_names_the_added_nodes_too(tmp_path, caplog):
    """S2.13."""
    with (
        BlockingQueue(tmp_path / "queue.db", start=False),
        closing(sqlite3.connect(tmp_path / "queue.db")) as db,
    ):
        enqueuer = SqliteEnqueuer(db)
        enqueuer.register(Work)
        for names in ["fetch"], ["fetch"], ["fetch", "announce"]:
            with db:
                db.execute("BEGIN IMMEDIATE")
                enqueuer.enqueue_graph(graph_of(*names), key="edition")

    assert len(caplog.messages) == len(warnings(caplog, "no task ('announce')")) == 1


@pytest.mark.integration
@memory_only
async def test_an_encrypted_queue_only_counts_the_added_nodes(make_queue, caplog):
    """S2.13."""
    from durable_queue.encryption import Keys, new_key  # noqa: PLC0415 - it needs an extra

    queue = make_queue(work=succeed, encryption=Keys([new_key()]))
    await queue.enqueue_graph(graph_of("fetch"), key="edition")
    await queue.enqueue_graph(graph_of("fetch", "SECRET"), key="edition")

    assert (len(warnings(caplog, "no task (1)")), warnings(caplog, "SECRET")) == (1, [])
