"""A deduplication key is held by work that is still to be done."""

import pytest

from durable_queue import TaskContext, TaskStatus
from durable_queue.testing import advance
from tests.core.engine.common import HOUR, assert_task, atomic_only, settle, statuses
from tests.core.engine.functions.samples import (
    ALL,
    broken,
    calls,
    echo,
    fetch,
    gated,
    gates,
    later,
    returning,
    run,
    spawn,
    statuses_of,
    total,
)

pytestmark = pytest.mark.medium


def tree(name, *others, is_parent):
    """Return a call that has a gated leaf two levels below it, and perhaps further outputs."""

    def outputs():
        return [echo.bind([gated.bind(name).output, *(one.output for one in others)]).output]

    return returning(outputs, "parent") if is_parent else echo.bind(outputs())


def of_leaves():
    return [call for call in calls if call.startswith(("old", "new"))]


async def let_old_end_first(queue, new):
    await settle()
    assert of_leaves() == ["old"]
    gates["old"].set()
    gates["new"].set()
    assert_task(await queue.wait(new), "completed")
    assert of_leaves() == ["old", "old ended", "new", "new ended"]


@atomic_only
@pytest.mark.parametrize("by_child", [False, True])
async def test_a_task_spawns_its_successor_under_its_own_key(queue, by_child):
    """S2.10: itself, or through a task of its tree."""

    def page(number):
        def go_on():
            return spawn(page(number + 1), deduplication_key="feed") if number < 3 else None

        return returning((lambda: returning(go_on, f"{number}b").output) if by_child else go_on, str(number))

    await run(queue, page(1), deduplication_key="feed")

    assert calls == (["1", "1b", "2", "2b", "3", "3b"] if by_child else ["1", "2", "3"])


async def test_a_task_that_is_being_cancelled_deduplicates_nothing(wide_queue):
    """S2.10: its successor does."""
    old = await wide_queue.enqueue(gated.bind("old"), deduplication_key="export")
    await settle()
    await wide_queue.cancel(old, force=False)

    new = await wide_queue.enqueue(gated.bind("new"), deduplication_key="export")

    assert await wide_queue.enqueue(gated.bind("newer"), deduplication_key="export") == new != old
    await let_old_end_first(wide_queue, new)


@atomic_only
async def test_a_change_while_an_input_runs_is_not_lost(wide_queue):
    """S2.10: and one before that is still deduplicated."""

    def on_save(name):
        return wide_queue.enqueue(
            tree(name, is_parent=False), deduplication_key="page", deduplicate_running=False
        )

    await wide_queue.pause()
    old = await on_save("old")
    assert await on_save("old") == old
    await wide_queue.resume()
    await settle()

    new = await on_save("new")

    assert await on_save("newer") == new != old
    await let_old_end_first(wide_queue, new)


@atomic_only
@pytest.mark.parametrize("is_parent", [False, True])
async def test_a_failing_tree_keeps_its_key_until_it_has_ended(wide_queue, is_parent):
    """S23.4, S2.10: the next one does the work instead of sharing the failure."""
    broken.add("broken")
    old = await wide_queue.enqueue(
        tree("old", fetch.bind("broken"), is_parent=is_parent), deduplication_key="night"
    )
    await settle()
    assert await statuses(wide_queue, [old]) == ["waiting"]

    new = await wide_queue.enqueue(tree("new", is_parent=is_parent), deduplication_key="night")

    await let_old_end_first(wide_queue, new)
    [leaf] = await wide_queue.get_tasks(type=fetch)
    assert (await wide_queue.get_task(old)).last_failure.cause_task_id == leaf.id


@atomic_only
async def test_a_failing_tree_completes_if_its_leaf_is_repaired_in_time(queue, clock):
    """S23.4."""
    broken.add("a")
    root = await run(
        queue, total.bind([fetch.bind("a").output, later("bb").output]), deduplication_key="night"
    )
    broken.clear()

    await queue.retry((await queue.get_tasks(status=TaskStatus.FAILED))[0].id)
    await advance(queue, clock, HOUR)

    assert await queue.result(root.id) == 3


@atomic_only
async def test_a_failed_successor_is_retried_without_its_predecessor(wide_queue):
    """S2.10, S23.6."""
    old = await wide_queue.enqueue(echo.bind(gated.bind("old").output), deduplication_key="k")
    await settle()
    broken.add("a")
    new = await wide_queue.enqueue(
        total.bind([fetch.bind("a").output]), deduplication_key="k", deduplicate_running=False
    )
    await wide_queue.cancel(old)
    gates["old"].set()
    await wide_queue.wait(new)
    broken.clear()

    await wide_queue.retry(new)

    assert await wide_queue.result(new) == 1


@atomic_only
async def test_a_fresh_retry_waits_for_the_old_children(wide_queue):
    """S23.6."""
    broken.add("broken")
    root = await wide_queue.enqueue(tree("old", fetch.bind("broken"), is_parent=True))
    await wide_queue.wait(root)
    tree("new", is_parent=True)

    await wide_queue.retry(root, fresh=True)

    await let_old_end_first(wide_queue, root)


@atomic_only
@pytest.mark.parametrize("by_group", [False, True])
@pytest.mark.parametrize("is_parent", [False, True])
async def test_a_successor_waits_for_the_handlers_of_a_cancelled_tree(wide_queue, is_parent, by_group):
    """S2.15: other tasks do not."""
    old = await wide_queue.enqueue(tree("old", is_parent=is_parent), deduplication_key="k", group="g")
    await settle()
    await (wide_queue.cancel_group("g", force=False) if by_group else wide_queue.cancel(old, force=False))
    assert await statuses(wide_queue, [old]) == ["cancelled"]

    new = await wide_queue.enqueue(tree("new", is_parent=is_parent), deduplication_key="k")

    await wide_queue.wait(await wide_queue.enqueue(fetch.bind("other")))
    await let_old_end_first(wide_queue, new)
    assert await statuses_of(wide_queue, gated) == ["completed"] * 2


@atomic_only
async def test_a_successor_from_another_queue_waits_too(wide_queue, make_queue):
    """S2.15."""
    old = await wide_queue.enqueue(tree("old", is_parent=False), deduplication_key="k")
    await settle()
    await wide_queue.cancel(old, force=False)

    other = make_queue(tasks=ALL)
    new = await other.enqueue(tree("new", is_parent=False), deduplication_key="k")
    control = await other.enqueue(fetch.bind("other"))

    await wide_queue.wait(control)
    await let_old_end_first(wide_queue, new)


@atomic_only
@pytest.mark.parametrize("is_parent", [False, True])
@pytest.mark.parametrize("has_default", [False, True])
async def test_a_holder_that_needs_a_stopping_task_deduplicates_nothing(wide_queue, is_parent, has_default):
    """S2.10: with a default for that task it still does the work."""

    async def stop_late():
        context = TaskContext.current()
        await gates["old"].wait()
        context.raise_if_cancelled()

    def outputs():
        leaf = returning(stop_late, "old").options(group="leaf")
        return [echo.bind(leaf.output_or(None) if has_default else leaf.output).output]

    call = returning(outputs) if is_parent else echo.bind(outputs())
    again = returning(lambda: [None], "again") if is_parent else echo.bind([None])
    old = await wide_queue.enqueue(call, deduplication_key="export")
    await settle()
    [leaf] = await wide_queue.get_tasks(group="leaf")
    await wide_queue.cancel(leaf.id, force=False)

    new = await wide_queue.enqueue(again, deduplication_key="export")
    gates["old"].set()

    assert (new == old, await wide_queue.result(new)) == (has_default, [None])
