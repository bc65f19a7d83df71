"""Finishing a task without dependents costs no read, and dependents that are added later are found (S3.7)."""

import asyncio
from datetime import timedelta

import attrs
import pytest

from durable_queue import DependencyFailurePolicy, DurableQueue, RetryPolicy, TaskGraph, TaskStatus
from durable_queue._core.engine.queue_base import engine_of
from durable_queue.testing import run_until_idle
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.common import HOUR, SECOND, settle, status_of
from tests.core.engine.handlers import Counting, Handler, succeed
from tests.helpers.support import Other, Work

pytestmark = pytest.mark.medium

RUN = DependencyFailurePolicy.RUN
AGAIN = RetryPolicy.fixed(max_attempts=3, delay=timedelta(0))


@pytest.fixture(params=["memory", "sqlite"])
def storage(storage):
    """The storages that implement `read_ahead`."""
    return storage


def dependent_reads(flaky):
    """Return how often the storage was asked for dependents."""
    return sum(
        flaky.calls[name] for name in ("get_judgeable", "get_waiting_dependents_of", "get_waiting_dependents")
    )


@attrs.frozen
class Scene:
    """A queue in which a task, `parent`, runs until `handler` is released, with another one read ahead behind it.

    Attributes:
        queue: the queue, with one slot.
        handler: the handler of the parent.
        parent: its id; nothing depended on it when it was claimed.
        next: the id of the task that is read ahead.
    """

    queue: DurableQueue
    handler: Handler
    parent: str
    next: str


@pytest.fixture
async def scene(make_queue, handler):
    """The scene, with nothing stored but these two tasks."""
    queue = make_queue(max_concurrent_tasks=1, other=handler, work=succeed)
    parent, behind = await queue.enqueue_all([Other(), Work()])
    await queue.start()
    await handler.began.wait()
    await settle()
    yield Scene(queue, handler, parent, behind)
    handler.released.set()


@pytest.fixture
async def remote(make_queue, tmp_path):
    """A producer with its own connection to the same file."""
    async with SqliteQueueStorage(tmp_path / "queue.db") as other:
        queue = make_queue(storage=other)
        queue.register(Work)
        yield queue


@pytest.mark.parametrize("way", ["enqueue", "graph"])
@pytest.mark.parametrize("of", ["parent", "next"])
@pytest.mark.parametrize("producer", ["itself", "another queue"])
async def test_a_dependent_that_comes_later_is_released(scene, make_queue, of, producer, way):
    """S4.2, S3.7, S7.14: a dependent of a task that runs, or is read ahead, without any is released by its end."""
    queue = scene.queue
    if producer == "another queue":
        queue = make_queue()
        queue.register(Work)
    parents = [scene.parent if of == "parent" else scene.next]
    if way == "enqueue":
        child = await queue.enqueue(Work(1), depends_on=parents)
    else:
        graph = TaskGraph()
        graph.add(Work(1), name="child", depends_on=parents)
        child = (await queue.enqueue_graph(graph))["child"]
    # The end of another task first: what is known must not be forgotten by it.
    await settle()
    scene.handler.released.set()
    assert (await scene.queue.wait(child)).status is TaskStatus.COMPLETED


@pytest.mark.parametrize("storage", ["sqlite"], indirect=True)
@pytest.mark.parametrize("noticed", [True, False])
@pytest.mark.parametrize("of", ["parent", "next"])
async def test_a_dependent_of_another_storage_object_is_released(scene, remote, clock, of, noticed):
    """S7.9, S7.14: one that came through the file is released, whether the end or the poll comes first."""
    parent = scene.parent if of == "parent" else scene.next
    child = await remote.enqueue(Work(1), depends_on=[parent])
    if noticed:
        clock.advance(SECOND)
        await settle()
    scene.handler.released.set()
    assert (await scene.queue.wait(parent)).status is TaskStatus.COMPLETED
    if not noticed:
        await settle()
        clock.advance(SECOND)
    assert (await scene.queue.wait(child)).status is TaskStatus.COMPLETED


@pytest.mark.parametrize("storage", ["sqlite"], indirect=True)
async def test_a_better_task_of_another_storage_object_goes_first(scene, remote, clock):
    """S3.1, S7.9, S3.7: what came through the file has its place in the order once it is noticed."""
    order = []
    better = await remote.enqueue(Work(1), priority=1)
    clock.advance(SECOND)
    await settle()
    scene.handler.released.set()
    waits = {asyncio.create_task(scene.queue.wait(task_id)): task_id for task_id in (better, scene.next)}
    for wait in waits:
        wait.add_done_callback(lambda ended: order.append(waits[ended]))
    await asyncio.wait(waits)
    assert order == [better, scene.next]


@pytest.mark.parametrize("by", ["policy", "hand"])
async def test_a_task_that_is_ready_again_still_has_its_dependents(make_queue, clock, by, handler):
    """S4.2, S3.7: a parent that is retried, by its policy or by hand, releases its dependents when it completes."""
    parents = Counting({1: 1})
    queue = make_queue(max_concurrent_tasks=2, other=handler, work=parents)
    await queue.start()
    first = await queue.enqueue(Other())
    await handler.began.wait()
    parent = await queue.enqueue(Work(1), retry_policy=AGAIN if by == "policy" else None, delay=SECOND)
    child = await queue.enqueue(Work(2), depends_on=[parent, first], on_dependency_failure=RUN)
    clock.advance(SECOND)
    if by == "hand":
        assert (await queue.wait(parent)).status is TaskStatus.FAILED
        await queue.retry(parent)
    handler.released.set()
    assert (await queue.wait(parent)).status is TaskStatus.COMPLETED
    assert (await queue.wait(child)).status is TaskStatus.COMPLETED
    assert parents.starts == [1, 1, 2]


async def test_dependents_that_are_stored_are_known_when_a_task_is_read_ahead(make_queue, flaky):
    """S4.2, S3.7: of many tasks read together, those with dependents release them, and few others are asked about."""
    queue = make_queue(storage=flaky, max_concurrent_tasks=1, work=succeed)
    parents = await queue.enqueue_all([Work(n) for n in range(150)])
    for n in (3, 70, 149):
        await queue.enqueue(Work(1000 + n), depends_on=[parents[n]])
    await queue.start()
    await run_until_idle(queue)
    assert (await queue.counts())[TaskStatus.COMPLETED] == 153
    # For each parent, and for a dependent that was released into what had been read before.
    assert 3 <= dependent_reads(flaky) <= 6


@pytest.mark.parametrize("slots", [1, 4])
async def test_ends_without_dependents_ask_nothing(make_queue, slots, flaky, handler):
    """S3.7: tasks that nothing depends on end without a question, those too that run while others are read."""
    queue = make_queue(storage=flaky, max_concurrent_tasks=slots + 1, work=succeed, other=handler)
    await queue.enqueue(Other(), priority=9)
    await queue.enqueue_all([Work(n) for n in range(200)])
    await queue.start()
    # Some that are taken up as they come, and some that are read later.
    late = [await queue.enqueue(Work(n), priority=priority) for priority in (1, -1) for n in range(10)]
    await queue.wait(late[-1])
    handler.released.set()
    await run_until_idle(queue)
    assert (await queue.counts())[TaskStatus.COMPLETED] == 221
    assert dependent_reads(flaky) == 0


async def test_a_queue_that_is_never_idle_keeps_nothing_of_what_has_ended(make_queue, clock, handler):
    """S3.7: however long one task runs, nothing is kept of others that have ended or wait for a retry."""
    failing = Counting({9: 10})
    queue = make_queue(max_concurrent_tasks=2, other=handler)
    queue.register(Work, failing, retry_policy=RetryPolicy.fixed(max_attempts=2, delay=HOUR))
    running = await queue.enqueue(Other())
    await queue.start()
    await handler.began.wait()
    delayed = await queue.enqueue(Work(1), delay=SECOND)
    cancelled = [await queue.enqueue(Work(1), delay=HOUR) for _ in range(10)]
    retried = [await queue.enqueue(Work(9)) for _ in range(10)]
    ended = [await queue.enqueue(Work(2)) for _ in range(300)]
    for task_id in cancelled:
        await queue.cancel(task_id)
    await queue.wait(ended[-1])
    assert await status_of(queue, retried[-1]) is TaskStatus.RETRY_SCHEDULED
    # Its time has come: the order is read anew.
    clock.advance(SECOND)
    await queue.wait(delayed)
    await settle()
    ahead = engine_of(queue).consumer.ready.cache
    assert ahead.childless == {running}
    assert (ahead._order, ahead._by_id) == ([], {})
    handler.released.set()
    await queue.wait(running)
