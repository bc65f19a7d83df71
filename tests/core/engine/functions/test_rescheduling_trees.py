"""What `reschedule` does to the inputs and children of a task."""

import asyncio

import attrs
import pytest

from durable_queue import MemoryQueueStorage, TaskStateError, task
from durable_queue.testing import advance
from tests.core.engine.common import DAY, HOUR, TICK, atomic_only, memory_only
from tests.core.engine.functions.samples import (
    ALL,
    calls,
    echo,
    fetch,
    gated,
    gates,
    later,
    returning,
    run,
    spawn,
    total,
)
from tests.helpers.waiting import eventually


def report(*pages):
    return echo.bind(total.bind([page.output for page in pages or [fetch.bind("a")]]).output)


@pytest.mark.parametrize("before", [0, 2])
@pytest.mark.parametrize("after", [1, 3])
async def test_the_inputs_move_with_their_task(queue, clock, before, after):
    """S6.12."""
    await queue.pause()
    root = await queue.enqueue(report(), delay=before * HOUR)

    await queue.reschedule(root, delay=DAY)
    await queue.reschedule(root, delay=after * HOUR)
    await queue.resume()
    await advance(queue, clock, after * HOUR - TICK)
    assert calls == []

    await advance(queue, clock, TICK)
    assert (await queue.get_task(root)).result == 1


async def test_a_time_at_which_an_input_has_expired_is_refused(queue):
    """S6.12: the whole job would be cancelled before its start."""
    root = await queue.enqueue(report(fetch.bind("a").options(expires_in=2 * HOUR)), delay=HOUR)
    before = await queue.get_tasks()

    with pytest.raises(TaskStateError, match="expires at"):
        await queue.reschedule(root, delay=3 * HOUR)

    assert await queue.get_tasks() == before


async def test_an_input_with_a_time_of_its_own_stays(queue, clock):
    """S6.12: it may have that time from its options, or from `reschedule`."""
    root = await run(queue, report(fetch.bind("a"), later("b"), fetch.bind("c").options(name="c")), delay=60)
    await queue.reschedule((await queue.get_tasks(name="c"))[0].id, delay=2 * HOUR)

    await queue.reschedule(root.id, delay=0)
    await queue.drain()
    assert calls == ["a"]

    await queue.reschedule(root.id, delay=DAY)
    await advance(queue, clock, 2 * HOUR)
    assert calls == ["a", "b", "c"]


async def test_an_input_that_another_task_needs_moves_only_forward(queue, clock):
    """S6.12: and so do the inputs of that input."""
    shared = total.bind([fetch.bind("a").output])
    first, second = await queue.enqueue_all(
        [echo.bind(shared.output), echo.bind([shared.output])], delay=2 * HOUR
    )

    await queue.reschedule(first, delay=HOUR)
    await queue.reschedule(first, delay=DAY)
    await advance(queue, clock, 2 * HOUR)

    assert (await queue.get_task(second)).result == [1]
    assert (await queue.get_task(first)).status.value == "pending"


@pytest.mark.parametrize("is_asked_for", [False, True])
async def test_an_input_with_a_key_moves_until_somebody_asks_for_it(queue, clock, is_asked_for):
    """S6.12."""
    await queue.pause()
    root = await queue.enqueue(report(fetch.bind("a").options(key="a")), delay=HOUR)
    if is_asked_for:
        await queue.enqueue(fetch.bind("a"), key="a")

    await queue.reschedule(root, delay=DAY)
    await queue.resume()
    await advance(queue, clock, 2 * HOUR)
    assert calls == ["a"] * is_asked_for

    await queue.reschedule(root, delay=0)
    assert await queue.result(root) == 1


async def test_an_enqueued_task_is_no_input(queue):
    """S6.12, S6.13."""
    await queue.pause()
    page = fetch.bind("a")
    own, root = await queue.enqueue_all([page, total.bind([page.output])])
    before = await queue.get_task(own)

    await queue.reschedule(root, delay=HOUR, priority=1)

    assert await queue.get_task(own) == before


@atomic_only
async def test_the_work_of_an_input_that_has_started_goes_on(queue):
    """S6.12."""
    parent = returning(lambda: [gated.bind("x").output, fetch.bind("child").output])
    root = await queue.enqueue(echo.bind([fetch.bind("done").output, parent.output, report().output]))
    await eventually(lambda: "x" in calls or "total" in calls)

    await queue.reschedule(root, delay=HOUR)
    gates["x"].set()
    await queue.drain()

    assert calls[-2:] == ["x ended", "child"]


@atomic_only
async def test_a_parent_takes_only_a_priority_which_goes_to_its_tree(queue):
    """S6.12, S6.13: not to a task that has ended, has another priority or has a key."""

    def parts():
        pages = [fetch.bind("done"), later("same"), later("other", priority=1), later("keyed", key="k")]
        return total.bind([page.output for page in pages]).output

    root = await run(queue, returning(parts), priority=2)
    with pytest.raises(TaskStateError, match="waits for its children"):
        await queue.reschedule(root.id, delay=0, priority=5)

    await queue.reschedule(root.id, priority=9)

    found = {task.payload.get("url", task.type): task.priority for task in await queue.get_tasks()}
    assert found == {"given": 9, "total": 9, "same": 9, "done": 2, "other": 1, "keyed": 2}


@atomic_only
@pytest.mark.parametrize(("old", "new"), [(0, 9), (2, 0)])
async def test_the_tasks_that_a_running_attempt_adds_get_the_new_priority(queue, old, new):
    """S6.13."""
    moved = asyncio.Event()

    async def parts():
        spawn(later("spawned"))
        await moved.wait()
        return total.bind([later("same").output, later("other", priority=1).output]).output

    root = await queue.enqueue(returning(parts), priority=old)
    await eventually(lambda: calls)

    await queue.reschedule(root, priority=new)
    moved.set()
    await queue.drain()

    found = {task.payload.get("url", task.type): task.priority for task in await queue.get_tasks()}
    assert found == {"given": new, "total": new, "same": new, "spawned": new, "other": 1}


@atomic_only
async def test_a_task_whose_limit_key_is_not_known_yet_follows_the_new_order(make_queue):
    """S6.13: a key that comes from an output is computed only when its task is ready."""

    @task(max_concurrent=1, limit_by=lambda host: host)
    async def visit(host: str, n: int) -> None:
        calls.append(n)

    queue = make_queue(tasks=[*ALL, visit])
    host = echo.bind("a")
    ids = await queue.enqueue_all([host, gated.bind("x"), *(visit.bind(host.output, n) for n in range(4))])
    async with queue:
        await eventually(lambda: calls)
        await queue.reschedule(ids[2], priority=-1)
        await queue.reschedule(ids[5], priority=1)
        gates["x"].set()
        await queue.drain()

    assert calls[2:] == [3, 1, 2, 0]


@atomic_only
async def test_a_cached_call_completes_at_its_new_time(make_queue, clock):
    """S6.12."""

    @task(cache_by=lambda n: n)
    async def known(n: int) -> None: ...

    async with make_queue(tasks=[*ALL, known]) as queue:
        await run(queue, known.bind(1))
        _, stays, moves = await queue.enqueue_all([gated.bind("x"), known.bind(1), known.bind(1)])
        await eventually(lambda: calls)
        await queue.reschedule(moves, delay=HOUR)
        gates["x"].set()
        await advance(queue, clock, DAY)

        first, second = await queue.wait_all([stays, moves])
    assert (second.skipped, second.updated_at - first.updated_at) == (True, HOUR)


class DropsFactsOfCalls(MemoryQueueStorage):
    async def apply(self, changes):
        dropped = {"call_form": None, "is_input": False, "has_turn_time": False}
        await super().apply([attrs.evolve(one, task=attrs.evolve(one.task, **dropped)) for one in changes])


@memory_only
async def test_delayed_inputs_move_on_an_adapter_that_drops_their_marks(make_queue):
    """S6.12."""
    async with make_queue(storage=DropsFactsOfCalls(), tasks=ALL) as queue:
        root = await queue.enqueue(report(fetch.bind("a"), later("b")), delay=60)

        await queue.reschedule(root, delay=DAY)
        await queue.reschedule(root, delay=0)
        await queue.drain()

    assert calls == ["a"]


@pytest.mark.parametrize(("of_input", "of_task"), [(HOUR, DAY), (DAY, HOUR)])
async def test_an_input_with_a_delay_stays_at_the_later_of_the_two_times(queue, clock, of_input, of_task):
    """S6.12."""
    root = await run(queue, report(fetch.bind("a").options(name="a", delay=of_input)), delay=of_task)

    await queue.reschedule(root.id, delay=0)

    [found] = await queue.get_tasks(name="a")
    assert found.next_attempt_at == clock.now() + DAY
