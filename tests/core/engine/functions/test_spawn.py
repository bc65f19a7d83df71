"""Tasks that a handler adds and nobody waits for, and waiting for their group."""

import asyncio

import pytest

from durable_queue import QueueStateError, TaskContext, TaskStateError, TaskStatus, task
from durable_queue._core.engine.queue_base import engine_of
from durable_queue.testing import advance
from tests.core.engine.common import HOUR, SECOND, assert_task, atomic_only, memory_only, tries
from tests.core.engine.functions.samples import ALL, calls, echo, fetch, returning, run, spawn, statuses_of
from tests.core.engine.handlers import succeed
from tests.helpers.support import Work
from tests.helpers.waiting import eventually

pytestmark = pytest.mark.medium

SITE = {"a": "bc", "b": "acd", "c": "ca", "d": "b"}


@task
async def visit(url: str) -> None:
    calls.append(url)
    for link in SITE[url]:
        spawn(visit.bind(link), key=link, delay=HOUR if link == "d" else None)


@atomic_only
async def test_a_crawl_visits_each_page_once_although_pages_are_purged(make_queue, clock):
    """S23.3, S23.8, S23.9, S23.10."""
    async with make_queue(tasks=[visit], retention=SECOND) as queue:
        first = await queue.enqueue(visit.bind("a"), key="a", group="site")
        waiting = asyncio.ensure_future(queue.wait_group("site"))
        await advance(queue, clock, HOUR / 2)
        assert await queue.purge() == 0
        with pytest.raises(TaskStateError, match="of its group is still active"):
            await queue.delete(first)
        assert not waiting.done()

        await advance(queue, clock, HOUR / 2)

        assert calls == list("abcd")
        assert not any(count for status, count in (await waiting).items() if not status.is_terminal)
        for _ in range(3):
            await advance(queue, clock, HOUR)
        await eventually(queue.get_tasks, lambda tasks: not tasks)


@memory_only
async def test_retention_deletes_keyed_tasks_however_their_group_ends(make_queue, clock):
    """S23.9."""
    async with make_queue(tasks=ALL, retention=SECOND) as queue:
        await queue.enqueue(fetch.bind("a"), key="a", group="site")
        last = await queue.enqueue(fetch.bind("b"), group="site", delay=100 * HOUR)
        await advance(queue, clock, HOUR)
        await eventually(lambda: engine_of(queue).consumer.lifecycle.retention._sweep.start)
        await queue.cancel(last)

        await advance(queue, clock, 2 * HOUR)

        await eventually(lambda: statuses_of(queue, fetch), lambda statuses: statuses == ["cancelled"])


@atomic_only
async def test_a_task_is_spawned_only_by_the_attempt_that_returns(queue):
    """S23.8: as it was when it was spawned, and also after its parent."""
    queue.register(Work, succeed)

    def parent():
        context, value = TaskContext.current(), [1]
        spawn(echo.bind(value), depends_on=[context.task_id])
        spawn(Work(context.attempt))
        value.clear()
        return 1 / (context.attempt - 1)

    assert_task(await run(queue, returning(parent), retry_policy=tries(2)), "completed", result=1)
    assert [(task.status.value, task.payload) for task in (await queue.get_tasks())[1:]] == [
        ("completed", {"value": [1]}),
        ("completed", {"n": 2}),
    ]


@atomic_only
@pytest.mark.parametrize(
    ("leave", "status"),
    [(lambda context: context.postpone(delay=HOUR), "retryScheduled"), (TaskContext.hand_off, "running")],
)
async def test_an_attempt_that_goes_on_later_may_spawn_but_not_return_outputs(queue, leave, status):
    """S23.8."""
    spawning = returning(lambda: [leave(TaskContext.current()), spawn(echo.bind(1))], "spawning")
    parent = returning(lambda: [leave(TaskContext.current()), echo.bind(2).output])

    assert_task(await run(queue, spawning), status)
    assert_task(await run(queue, parent), "failed", error_type="TaskStateError")
    assert [task.result for task in await queue.get_tasks(type=echo)] == [1]


@memory_only
async def test_a_spawn_that_would_be_lost_is_refused(queue):
    """S23.8: in a step, and after the return."""
    contexts = []

    def parent():
        contexts.append(TaskContext.current())
        return contexts[0].step("step", spawn, echo.bind(1))

    failed = await run(queue, returning(parent))

    assert "a step cannot spawn" in failed.last_failure.error
    with pytest.raises(TaskStateError, match="has ended"):
        contexts[0].spawn(echo.bind(1))


@atomic_only
async def test_a_spawned_call_whose_output_is_returned_is_one_task(queue):
    """S22.9."""

    def parent():
        spawn(call := fetch.bind("a"))
        return call.output

    assert_task(await run(queue, returning(parent)), "completed")
    assert await statuses_of(queue, fetch) == ["completed"]


async def test_wait_group_counts_and_times_out(queue, clock):
    """S7.7, S23.10."""
    assert set((await queue.wait_group("empty")).values()) == {0}
    await queue.enqueue(fetch.bind("a"), group="g", delay=HOUR)
    with pytest.raises(TimeoutError, match="active members"):
        await queue.wait_group("g", timeout=0)
    inside = await run(queue, returning(lambda: queue.wait_group("g")))
    assert_task(inside, "failed", error_type=QueueStateError.__name__)

    clock.advance(HOUR)

    assert (await queue.wait_group("g"))[TaskStatus.COMPLETED] == 1


async def test_another_program_waits_for_later_members_too(programs):
    """S23.10."""
    queue, other = [await programs.open(tasks=[*ALL, visit]) for _ in range(2)]
    await other.enqueue(visit.bind("a"), key="a", group="site")
    await queue.start()
    waiting = asyncio.ensure_future(other.wait_group("site"))
    await eventually(lambda: len(calls) == 3)
    await advance(queue, programs.clock, HOUR)

    assert (await waiting)[TaskStatus.COMPLETED] == 4
