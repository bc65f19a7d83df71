"""Limits of time in a tree and over a retry, in cases that the walks have found (S8.5 to S8.8)."""

import pytest

from tests.core.engine.common import HOUR, MINUTE, assert_task, atomic_only
from tests.core.engine.functions.samples import calls, echo, fetch, gated, gates, given, returning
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
