"""Limits of time in a tree and over a retry, in cases that the walks have found (S8.5 to S8.8)."""

import pytest

from durable_queue.testing import advance
from tests.core.engine.common import HOUR, MINUTE, assert_task, atomic_only
from tests.core.engine.functions.samples import calls, echo, fetch, gated, gates, given, later, returning, run
from tests.helpers.waiting import eventually

pytestmark = atomic_only


@pytest.mark.parametrize("takes_output", [False, True])
async def test_a_running_child_goes_on_when_its_parent_expires(queue, clock, takes_output):
    """S8.5, S8.6."""
    parent = returning(lambda: [gated.bind("slow").output, fetch.bind("late").options(delay=HOUR).output])
    if takes_output:
        parent = given.bind(echo.bind("parent").output)
    parent_id = await queue.enqueue(parent, try_for=MINUTE)
    await eventually(lambda: "slow" in calls)

    clock.advance(MINUTE)

    assert_task(await queue.wait(parent_id), "cancelled", error_type="TaskExpiredError")
    [slow] = await queue.get_tasks(type=gated)
    gates["slow"].set()
    assert not slow.cancel_requested


@pytest.mark.parametrize(
    "options", [{}, {"deduplication_key": "key", "replace": True}], ids=["new", "replacing"]
)
async def test_a_limit_that_was_set_after_the_clock_went_back_keeps_its_length(queue, clock, options):
    """S1.9, S8.7: the time of creation does not go back with the clock, but the limit counts from the clock."""
    await queue.pause()
    await queue.enqueue(fetch.bind("first"), **options)
    clock.set(clock.now() - HOUR)
    task_id = await queue.enqueue(fetch.bind("second"), try_for=MINUTE, **options)
    await queue.cancel(task_id)
    clock.advance(MINUTE)

    await queue.retry(task_id)

    assert (await queue.get_task(task_id)).try_until == clock.now() + MINUTE


async def test_the_retry_of_a_group_resumes_no_late_child_for_its_parent(queue, clock):
    """S8.8."""
    parent = await run(queue, returning(lambda: later("code", expires_in=2 * HOUR).output), group="logins")
    await queue.cancel_group("logins")
    await advance(queue, clock, 2 * HOUR)

    assert await queue.retry_group("logins") == 0

    await queue.retry(parent.id)
    assert (await queue.wait(parent.id)).status == "completed"
