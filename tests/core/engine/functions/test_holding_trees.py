"""`hold` and `release` mean a call with everything below it."""

import attrs
import pytest

from durable_queue.testing import advance
from tests.core.engine.common import HOUR, atomic_only, memory_only, settle
from tests.core.engine.functions.samples import (
    calls,
    echo,
    fetch,
    gates,
    later,
    returning,
    run,
    spawn,
    statuses_of,
    total,
)
from tests.helpers.waiting import eventually

pytestmark = pytest.mark.medium


def join():
    return total.bind([later("a").output, later("bb").output])


async def held(queue):
    return [task.payload.get("url", task.type) for task in await queue.get_tasks() if task.held]


@atomic_only
@pytest.mark.parametrize("is_parent", [False, True])
async def test_nothing_of_a_held_tree_starts_until_it_is_released(queue, clock, is_parent):
    """S23.12, S14.7: also after a restart."""
    root = await run(queue, returning(lambda: join().output) if is_parent else join())
    calls.clear()

    assert await queue.hold(root.id) == 3 + is_parent
    await queue.stop()
    await queue.start()
    await advance(queue, clock, HOUR)
    assert calls == []

    assert await queue.release(root.id) == 3 + is_parent
    assert await queue.result(root.id) == 3


@pytest.mark.parametrize("is_first", [False, True])
async def test_a_hold_by_its_own_id_stays_with_all_below_it(queue, is_first):
    """S23.12: whichever hold came first."""
    root = await queue.enqueue(echo.bind([join().output, later("free").output]))
    [inner] = await queue.get_tasks(type=total)
    for task_id in (inner.id, root) if is_first else (root, inner.id):
        await queue.hold(task_id)

    assert await queue.release(root) == 2
    assert await held(queue) == ["total", "a", "bb"]


async def test_an_input_of_two_joins_is_held_only_while_both_are(queue):
    """S23.12."""
    shared = later("a")
    first, second = await queue.enqueue_all([total.bind([shared.output]), echo.bind(shared.output)])

    await queue.hold(first)
    assert await held(queue) == ["total"]
    await queue.hold(second)
    assert await held(queue) == ["total", "echo", "a"]
    await queue.release(first)
    assert await held(queue) == ["echo"]


@atomic_only
@pytest.mark.parametrize("by_group", [False, True])
@pytest.mark.parametrize("returns_outputs", [False, True])
async def test_what_a_held_task_adds_is_held_with_it(queue, by_group, returns_outputs):
    """S23.12: and released with it, even after it has ended."""

    async def visit():
        await gates["visit"].wait()
        spawn(total.bind([fetch.bind("spawned").output]), key="next")
        return fetch.bind("child").options(key="child").output if returns_outputs else None

    root = await queue.enqueue(returning(visit), group="crawl")
    await settle()
    chosen = {"group": "crawl"} if by_group else {"task_id": root}
    await queue.hold(**chosen)
    gates["visit"].set()
    await queue.drain()
    assert calls == ["parent"]

    await queue.release(**chosen)
    await queue.wait_group("crawl")
    assert set(calls) - {"child"} == {"parent", "spawned", "total"}


@atomic_only
async def test_a_held_group_keeps_no_other_task_from_a_shared_child(queue, clock):
    """S23.12, S23.14: the other task may come before the hold, or after it."""

    def report(*urls):
        return total.bind([later(url, key=url).output for url in urls])

    await queue.enqueue(report("a", "bb", "own"), group="ada")
    before = await queue.enqueue(report("a"))
    await queue.hold(group="ada")
    after = await queue.enqueue(report("bb"))
    await advance(queue, clock, HOUR)

    assert await statuses_of(queue, fetch) == ["completed", "completed", "pending"]
    assert (await queue.result(before), await queue.result(after)) == (1, 2)


async def test_release_of_a_group_leaves_an_input_that_was_held_by_its_id(queue):
    """S23.12: it has only inherited the group."""
    await queue.enqueue(join(), group="g")
    await queue.hold((await queue.get_tasks(type=fetch))[0].id)
    await queue.hold(group="g")

    assert (await queue.release(group="g"), await held(queue)) == (2, ["a"])


@atomic_only
async def test_a_held_spawn_can_be_freed_by_its_spawner_and_by_its_key(queue):
    """S23.9, S23.14: a purge keeps the spawner, and an enqueue does not vanish behind the hold."""

    async def visit():
        await gates["visit"].wait()
        spawn(fetch.bind("a"))
        spawn(fetch.bind("b"), deduplication_key="b")

    root = await queue.enqueue(returning(visit))
    await settle()
    await queue.hold(root)
    gates["visit"].set()
    await queue.drain()
    assert await queue.purge() == 0

    await run(queue, fetch.bind("b"), deduplication_key="b")
    assert calls == ["parent", "b"]
    assert await queue.release(root) == 1


@atomic_only
async def test_a_release_frees_the_spawn_of_a_child_that_a_fresh_retry_has_dropped(queue):
    """S23.12, S23.9: and nothing keeps the root from a purge afterwards."""

    async def visit():
        await gates["visit"].wait()
        spawn(fetch.bind("spawned"))

    root = await queue.enqueue(returning(lambda: [returning(visit, "child").output, later("late").output]))
    await eventually(lambda: "child" in calls)
    await queue.hold(root)
    gates["visit"].set()
    await queue.drain()
    [late] = [task for task in await queue.get_tasks(type=fetch) if task.parent_id == root]
    await queue.cancel(late.id)
    returning(lambda: "nothing")
    await queue.retry(root, fresh=True)
    await queue.drain()
    assert "spawned" not in calls

    await queue.release(root)
    await queue.drain()

    assert (await queue.result(root), calls.count("spawned")) == ("nothing", 1)
    await queue.purge()
    assert [task.id for task in await queue.get_tasks()] == [late.id]


@memory_only
async def test_release_undoes_hold_on_an_adapter_that_drops_the_facts(queue, storage):
    """S23.12, C2.12."""
    root = await run(queue, returning(lambda: join().output))
    await queue.hold(root.id)
    await queue.stop()
    for task in await storage.get_all():
        await storage.update(attrs.evolve(task, call_form=None, held_with_owner=False))

    assert (await queue.release(root.id), await held(queue)) == (4, [])
