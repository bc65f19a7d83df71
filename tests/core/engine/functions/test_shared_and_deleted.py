"""Where trees meet keys, other groups and deleted tasks."""

import pytest

from durable_queue import DependencyCycleError, TaskStateError
from tests.core.engine.common import HOUR, atomic_only, delete_completed
from tests.core.engine.functions.samples import broken, crawl, echo, fetch, returning, run, statuses_of, total


@atomic_only
async def test_cancel_leaves_the_input_of_an_input_of_a_child_with_a_key(queue):
    """S23.7: although the parent has returned its output too."""
    page = fetch.bind("a").options(delay=HOUR)
    shared = echo.bind(total.bind([page.output]).output).options(key="k")
    root = await run(queue, returning(lambda: [shared.output, page.output]))

    await queue.cancel(root.id)

    assert await statuses_of(queue, fetch) == ["pending"]
    assert await statuses_of(queue, echo) == ["waiting"]


@atomic_only
async def test_cancel_group_reaches_the_children_of_a_member_that_has_failed(queue):
    """S23.7."""
    broken.add("x")
    elsewhere = echo.bind(1).options(delay=HOUR, group="other")
    await run(queue, returning(lambda: [fetch.bind("x").output, elsewhere.output]), group="g")

    assert await queue.cancel_group("g") == 0

    assert await statuses_of(queue, echo) == ["cancelled"]


@atomic_only
@pytest.mark.parametrize("fresh", [False, True])
async def test_a_refused_retry_names_the_keyed_child_that_lacks_an_output(queue, fresh):
    """S23.6: a new call of the handler would get the same child."""
    broken.add("x")
    root = await run(queue, returning(lambda: crawl.bind(["a", "x"]).options(key="k").output))
    broken.clear()
    await delete_completed(queue)

    with pytest.raises(TaskStateError, match=f"retry '{root.depends_on[0]}' with fresh=True"):
        await queue.retry(root.id, fresh=fresh)

    await queue.retry(root.depends_on[0], fresh=True)
    assert await queue.result(root.id) == 2


@atomic_only
async def test_a_keyed_join_that_lacks_an_output_has_to_be_deleted(queue):
    """S22.6: its key would give the same task."""
    broken.add("x")
    call = total.bind([fetch.bind("a").output, fetch.bind("x").output])
    join = await run(queue, call, key="k")
    broken.clear()
    await delete_completed(queue)

    with pytest.raises(TaskStateError, match=f"delete '{join.id}' and enqueue it again"):
        await queue.retry(join.id, causes=True)

    await queue.delete(join.id)
    assert (await run(queue, call, key="k")).result == 2


async def test_a_key_that_is_used_again_cannot_close_a_cycle(queue):
    """S2.6, S22.6: after a retry the two would wait for each other."""
    broken.add("x")
    first = await run(queue, fetch.bind("x"), key="k")
    second = await run(queue, echo.bind(1), depends_on=[first.id])
    await queue.delete(first.id)

    with pytest.raises(DependencyCycleError):
        await queue.enqueue(fetch.bind("x"), key="k", depends_on=[second.id])

    assert await statuses_of(queue, fetch) == []


@atomic_only
async def test_a_deleted_dependency_still_counts_as_completed_after_a_wait(queue):
    """S6.7, S22.10: a task that has started before waits for a tolerated input that was reopened."""
    broken.add("x")
    before = await run(queue, echo.bind(1))
    untyped = returning(lambda: 1 / 0)
    join = await run(queue, fetch.bind(untyped.output_or("x")), depends_on=[before.id])
    await queue.delete(before.id)
    await queue.pause()
    await queue.retry(join.depends_on[1])
    await queue.retry(join.id)

    await queue.resume()
    await queue.drain()

    assert (await queue.get_task(join.id)).last_failure.error_type == "ConnectionError"
