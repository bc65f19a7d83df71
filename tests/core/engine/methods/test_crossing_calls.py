"""A call that another queue overtakes between its reads and its write ends as if it had come second (S7.14)."""

import asyncio
import sqlite3
from contextlib import AsyncExitStack, closing

import attrs
import pytest

from durable_queue import (
    DurableQueue,
    MemoryQueueStorage,
    QueueStorageFailure,
    TaskCompleted,
    TaskEnqueued,
    TaskGraph,
    TaskNotFoundError,
    TaskStateError,
    TaskStatus,
    task,
)
from durable_queue.storage import WriteConflictError
from durable_queue.testing import FlakyStorage, collect_events
from durable_queue_sqlite import SqliteEnqueuer, SqliteQueueStorage
from tests.core.engine.common import HOUR, SECOND
from tests.core.engine.handlers import Handler, succeed
from tests.helpers.support import Work
from tests.sqlite.support import execute

pytestmark = pytest.mark.medium

on_a_file = pytest.mark.parametrize("open_queue", ["file"], indirect=True)


@pytest.fixture(params=["memory", "file", "shared file"])
async def open_queue(request, tmp_path, clock):
    """Opens queues on one store; the `flaky` of each is its storage."""
    memory = MemoryQueueStorage()

    async def open_queue(work=succeed, **options):
        file = SqliteQueueStorage(tmp_path / "q.db", synchronous="NORMAL", shared=request.param != "file")
        storage = FlakyStorage(await stack.enter_async_context(memory if request.param == "memory" else file))
        queue = DurableQueue(storage, clock=clock, **options)
        queue.flaky = storage
        queue.register(Work, work)
        stack.push_async_callback(queue.close, grace=0 * SECOND)
        return queue

    async with AsyncExitStack() as stack:
        yield open_queue


@pytest.fixture
async def consumer(open_queue):
    queue = await open_queue()
    await queue.start(paused=True)
    with collect_events(queue) as events:
        yield queue
        assert not [event for event in events if isinstance(event, QueueStorageFailure)]


@pytest.fixture
async def client(open_queue):
    return await open_queue()


async def overtaken(queue, call, by, at="apply", **where):
    """Return the answers of a call of a queue, and of another that is made just before its write."""
    gate = queue.flaky.gate(at, **where)
    calling = asyncio.ensure_future(call)
    await gate.reached()
    try:
        other = await by
    finally:
        gate.release()
    return await calling, other


async def with_key(queue, **options):
    return await queue.enqueue(Work(), deduplication_key="key", **options)


async def as_follower(queue):
    return await with_key(queue, deduplicate_running=False)


async def replacing(queue):
    return await with_key(queue, replace=True)


async def in_graph(queue):
    graph = TaskGraph()
    graph.add(Work(), name="keyed", deduplication_key="key")
    graph.add(Work(), name="next", depends_on=["keyed"])
    ids = await queue.enqueue_graph(graph)
    assert (await queue.get_task(ids["next"])).depends_on == (ids["keyed"],)
    return ids["keyed"]


async def in_transaction(queue):
    with closing(sqlite3.connect(queue.flaky.inner.path)) as database, database:
        return SqliteEnqueuer(database, queue).enqueue(Work(), deduplication_key="key")


async def holders(queue):
    return [
        task.id for task in await queue.get_tasks() if task.deduplication_key and not task.status.is_terminal
    ]


async def cancelled(queue, **options):
    await queue.cancel(task_id := await queue.enqueue(Work(), **options))
    return task_id


@pytest.mark.parametrize("call", [with_key, as_follower, in_graph])
@pytest.mark.parametrize("is_consumer_late", [True, False])
async def test_one_task_for_a_key(consumer, client, call, is_consumer_late):
    late, early = (consumer, client) if is_consumer_late else (client, consumer)
    first, second = await overtaken(late, call(late), call(early))
    assert [first] == [second] == await holders(client)


@on_a_file
async def test_an_enqueue_in_a_transaction_takes_the_key_first(consumer):
    first, second = await overtaken(consumer, with_key(consumer), in_transaction(consumer))
    assert [first] == [second] == await holders(consumer)


async def test_an_enqueue_is_folded_onto_a_task_that_was_just_retried(consumer, client):
    old = await cancelled(consumer, deduplication_key="key")
    assert await overtaken(client, with_key(client), consumer.retry(old)) == (old, old)


@pytest.mark.parametrize("fresh", [True, False])
async def test_a_retry_is_refused_for_a_key_that_was_just_taken(open_queue, client, fresh):
    operator = await open_queue()
    old = await cancelled(operator, deduplication_key="key")
    with pytest.raises(TaskStateError, match="holds its deduplication key"):
        await overtaken(
            operator, operator.retry(old, fresh=fresh), with_key(client), {"apply", "forget_steps"}
        )
    assert len(await holders(client)) == 1


async def test_a_retry_of_a_group_leaves_out_a_key_that_was_just_taken(consumer, client):
    await cancelled(consumer, deduplication_key="key", group="g")
    await cancelled(consumer, group="g")
    count, new = await overtaken(consumer, consumer.retry_group("g"), with_key(client))
    assert (count, await holders(client)) == (1, [new])


async def after_key_lookup(queue, call, by):
    """Do what `overtaken` does, but make the other call just after the queue has looked for the holder of a key."""
    return await overtaken(queue, call, by, "find_active_by_deduplication_key", after_commit=True)


async def with_key_and_id(open_queue, task_id):
    return await with_key(await open_queue(id_generator=lambda: task_id))


@pytest.mark.parametrize("call", [with_key, as_follower, in_graph, replacing])
@pytest.mark.parametrize(("change", "options"), [("hold", {}), ("reschedule", {"priority": 1})])
async def test_a_change_of_a_new_holder_does_not_hide_it_from_an_enqueue_in_the_same_write(
    open_queue, consumer, call, change, options
):
    together = asyncio.gather(call(consumer), getattr(consumer, change)("new", **options))
    (answer, _), _ = await after_key_lookup(consumer, together, with_key_and_id(open_queue, "new"))
    assert await holders(consumer) == [answer] == ["new"]


async def test_a_change_of_a_new_holder_does_not_hide_it_from_a_retry_in_the_same_write(open_queue, consumer):
    old = await cancelled(consumer, deduplication_key="key")
    together = asyncio.gather(consumer.retry(old), consumer.hold("new"), return_exceptions=True)
    (refusal, held), _ = await after_key_lookup(consumer, together, with_key_and_id(open_queue, "new"))
    assert (await holders(consumer), type(refusal), held) == (["new"], TaskStateError, 1)


async def test_the_claim_of_a_new_holder_does_not_hide_it_from_a_spawn_in_the_same_write(open_queue, client):
    calls = []

    async def spawn_once(task, context):
        calls.append(context.task_id)
        if len(calls) == 1:
            context.spawn(Work(), deduplication_key="key")

    consumer = await open_queue(spawn_once, max_concurrent_tasks=2)
    spawner = await consumer.enqueue(Work())
    _, holder = await after_key_lookup(consumer, consumer.start(), with_key(client))
    await consumer.drain()
    assert calls == [spawner, holder]


@on_a_file
async def test_a_successor_that_arrives_during_a_claim_is_no_storage_failure(consumer, client, clock):
    """S2.15: the claim looks for the holder again after it has parked a task, and gets another answer."""
    began, released = asyncio.Event(), asyncio.Event()

    @task
    async def child() -> None:
        began.set()
        await released.wait()

    @task
    async def parent() -> None:
        return child.bind().output

    for function in (child, parent):
        consumer.register(function)
    first = await consumer.enqueue(parent.bind(), deduplication_key="key")
    consumer.set_max_concurrent_tasks(2)
    await consumer.resume()
    await began.wait()
    await consumer.pause()
    await consumer.cancel(first, force=False)
    other = await consumer.get_task(await consumer.enqueue(Work()))
    await client.flaky.save(attrs.evolve(other, id="to park", type="unknown", priority=1, sequence=9))
    with consumer.subscribe(TaskCompleted, QueueStorageFailure) as events:
        _, successor = await after_key_lookup(consumer, consumer.resume(), with_key(client))
        event = await anext(events)
    status = (await consumer.get_task(successor)).status
    released.set()
    clock.advance(HOUR)
    await consumer.drain()
    assert (type(event), status) == (TaskCompleted, TaskStatus.WAITING)
    assert (await consumer.get_task(successor)).status is TaskStatus.COMPLETED


async def test_a_write_that_an_adapter_repeats_does_not_conflict_with_itself(consumer, monkeypatch):
    """C9.5: an adapter may send a write again if the reply was lost."""
    apply = consumer.flaky.inner.apply

    async def twice(changes):
        await apply(changes)
        await apply(changes)

    monkeypatch.setattr(consumer.flaky.inner, "apply", twice)
    with collect_events(consumer) as events:
        old = await cancelled(consumer, deduplication_key="key")
        assert [event.task_id for event in events if isinstance(event, TaskEnqueued)] == [old]
    assert await consumer.retry(old) == old


async def test_a_running_task_gets_one_follower(open_queue, client):
    consumer = await open_queue(handler := Handler())
    running = await with_key(consumer)
    await consumer.start()
    await handler.began.wait()
    first, second = await overtaken(client, as_follower(client), as_follower(consumer))
    assert await holders(client) == [running, first] == [running, second]


@pytest.mark.parametrize("is_purged", [True, False])
async def test_a_follower_runs_although_the_running_task_has_just_ended(open_queue, client, clock, is_purged):
    consumer = await open_queue(handler := Handler())
    running = await with_key(consumer)
    await consumer.start()
    await handler.began.wait()

    async def end():
        await consumer.cancel(running, force=True)
        await consumer.wait(running)
        if is_purged:
            await consumer.delete(running)

    follower, _ = await overtaken(client, as_follower(client), end(), "get_waiting_dependents_of")
    handler.released.set()
    clock.advance(SECOND)
    assert (await consumer.wait(follower)).status is TaskStatus.COMPLETED


@on_a_file
@pytest.mark.parametrize("call", [with_key, in_transaction])
async def test_an_expired_task_does_not_hide_the_next_holder(open_queue, client, clock, call):
    """S8.3: while the consumer has not cancelled it yet."""
    await (await open_queue()).flaky.acquire_consumer()
    await with_key(client, expires_at=clock.now() + SECOND)
    clock.advance(HOUR)
    assert await call(client) == await call(client)


async def test_a_second_holder_that_an_earlier_release_has_stored_keeps_the_key(consumer):
    first = await consumer.get_task(await with_key(consumer))
    await consumer.flaky.save(attrs.evolve(first, id="second", sequence=9))
    assert await asyncio.gather(consumer.cancel(first.id), with_key(consumer)) == [True, "second"]


async def test_a_second_holder_that_the_same_write_has_cancelled_is_no_conflict(consumer):
    first = await consumer.get_task(await with_key(consumer))
    await consumer.flaky.save(attrs.evolve(first, id="second", sequence=9))
    *_, new = await asyncio.gather(consumer.cancel(first.id), consumer.cancel("second"), with_key(consumer))
    assert await holders(consumer) == [new]


@on_a_file
async def test_an_unreadable_holder_is_no_conflict(client):
    damaged = await with_key(client)
    execute(client.flaky.inner.path, "UPDATE tasks SET retry_policy = 'damaged'")
    assert await with_key(client) != damaged


async def test_a_keyed_graph_is_stored_once(consumer, client):
    """S2.13."""
    graph = TaskGraph()
    graph.add(Work(), name="a")
    larger = TaskGraph()
    larger.add(Work(), name="a")
    larger.add(Work(), name="b")
    with pytest.raises(TaskStateError, match="has no task for the node 'b'"):
        await overtaken(
            consumer, consumer.enqueue_graph(larger, key="k"), client.enqueue_graph(graph, key="k")
        )
    assert [task.name for task in await client.get_tasks()] == ["a"]


async def test_a_dependency_that_was_just_deleted_is_refused(consumer, client):
    old = await cancelled(consumer)
    with pytest.raises(TaskNotFoundError):
        await overtaken(client, client.enqueue(Work(), depends_on=[old]), consumer.delete(old))
    assert await client.get_tasks() == []


async def test_a_dependency_that_was_just_retried_is_waited_for(consumer, client):
    old = await cancelled(consumer)
    new, _ = await overtaken(client, client.enqueue(Work(), depends_on=[old]), consumer.retry(old))
    assert (await client.get_task(new)).status is TaskStatus.WAITING


@pytest.mark.parametrize("how", ["delete", "purge", "retention"])
async def test_a_task_that_has_just_got_a_dependent_is_kept(open_queue, client, clock, how):
    consumer = await open_queue(retention=HOUR if how == "retention" else None)
    done, later = await consumer.enqueue(Work()), await consumer.enqueue(Work(), delay=9 * HOUR)
    await consumer.start()
    await consumer.drain()
    dependent = client.enqueue(Work(), depends_on=[done, later])

    async def pass_time():
        while not await client.get_tasks(status=TaskStatus.WAITING):
            clock.advance(HOUR / 10)
            await consumer.drain()

    if how == "delete":
        with pytest.raises(TaskStateError, match="waits for it"):
            await overtaken(consumer, consumer.delete(done), dependent)
    else:
        await overtaken(consumer, consumer.purge() if how == "purge" else pass_time(), dependent)
    await consumer.pause()
    assert await client.get_task(done) is not None


async def test_a_conflict_costs_the_rest_of_its_write_nothing(open_queue, client):
    """The outcome, the claim and the other call that share the write are neither lost nor repeated."""
    calls = []

    async def enqueue_and_end(task, context):
        if not calls:
            calls.append(asyncio.gather(with_key(consumer), consumer.enqueue(Work())))

    consumer = await open_queue(enqueue_and_end, max_concurrent_tasks=1)
    ids = await consumer.enqueue_all([Work(), Work()])
    with collect_events(consumer) as events:
        # The first write is the claim.
        _, holder = await overtaken(consumer, consumer.start(), with_key(client, delay=HOUR), nth=2)
        folded, other = await calls[0]
        assert [task.attempts for task in await consumer.wait_all([*ids, other])] == [1, 1, 1]
        assert not [event for event in events if isinstance(event, QueueStorageFailure)]
    assert folded == holder


@on_a_file
async def test_a_storage_that_always_conflicts_fails_the_call(client):
    client.flaky.fail_until_cleared("apply", error=WriteConflictError(task_ids=["other"]))
    with pytest.raises(WriteConflictError, match="nothing was changed"):
        await with_key(client)
