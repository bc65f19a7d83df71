"""The limit of `try_for` in a tree (S8.6)."""

import pytest

from durable_queue import TaskFailedError
from durable_queue.testing import advance
from tests.core.engine.common import HOUR, MINUTE, assert_task, atomic_only, tries
from tests.core.engine.functions.samples import (
    broken,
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

pytestmark = atomic_only

LIMIT = 10 * MINUTE


def failing(url, **options):
    broken.add(url)
    return fetch.bind(url).options(retry_policy=tries(9, HOUR), **options)


async def test_only_children_without_a_key_get_the_limit(queue, clock):
    """S8.6: an input of a child with a key works for that child's other users too."""

    def grow():
        spawn(later("spawned"))
        children = [
            later("child"),
            later("longer", try_for=2 * HOUR),
            fetch.bind("shorter").options(try_for=MINUTE),
            later("key", key="k"),
            later("deduplicated", deduplication_key="d"),
            echo.bind(later("input").output).options(key="e"),
        ]
        return [child.output for child in children]

    began = clock.now()
    await run(queue, returning(grow), try_for=LIMIT)

    limits = {one.payload["url"]: one.try_until for one in await queue.get_tasks(type=fetch)}
    assert {url: limit - began for url, limit in limits.items() if limit} == {
        "child": LIMIT,
        "longer": LIMIT,
        "shorter": MINUTE,
    }


async def test_a_parent_expires_with_the_error_of_its_grandchild_and_can_be_retried(queue, clock):
    """S8.6, S8.7."""
    child = returning(lambda: failing("a").output, "child")
    parent = await run(queue, returning(lambda: child.output), try_for=LIMIT)

    await advance(queue, clock, LIMIT)

    assert_task(await queue.get_task(parent.id), "cancelled", error_type="TaskExpiredError")
    with pytest.raises(TaskFailedError, match="TaskExpiredError, after ConnectionError on attempt 1"):
        await queue.result(parent.id)
    broken.clear()
    await queue.retry(parent.id)
    assert (await queue.result(parent.id)).url == "a"


async def test_a_parent_gets_the_default_for_an_expired_child(queue, clock):
    """S8.6, S22.10."""
    parent = await run(queue, returning(lambda: [failing("a").output_or("none")]), try_for=LIMIT)

    await advance(queue, clock, LIMIT)

    assert_task(await queue.get_task(parent.id), "completed", result=["none"])


async def test_the_inputs_of_an_expired_task_are_cancelled(queue, clock):
    """S8.6, S23.7."""
    await run(queue, total.bind([failing("a").output]), try_for=LIMIT)

    await advance(queue, clock, LIMIT)

    assert await statuses_of(queue, fetch) == await statuses_of(queue, total) == ["cancelled"]


async def test_nothing_starts_of_what_an_attempt_returns_after_the_limit(queue, clock):
    """S8.5, S8.6."""

    async def grow():
        await gates["late"].wait()
        return total.bind([fetch.bind("input").output]).output

    parent = await queue.enqueue(returning(grow), try_for=LIMIT)
    await eventually(lambda: calls)
    clock.advance(LIMIT)
    gates["late"].set()

    assert_task(await queue.wait(parent), "cancelled")
    assert (calls, await statuses_of(queue, fetch)) == (["parent"], ["cancelled"])
