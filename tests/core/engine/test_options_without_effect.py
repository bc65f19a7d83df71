"""Warnings about options and calls that would otherwise do nothing, in silence."""

import math

import pytest

from durable_queue.testing import advance
from tests.core.engine.common import HOUR, MINUTE, memory_only, run_all, tries
from tests.core.engine.handlers import fail
from tests.helpers.support import Work


def warnings(caplog, words):
    return [message for message in caplog.messages if words in message]


@memory_only
@pytest.mark.parametrize(
    ("attempts", "options", "count"),
    [
        (math.inf, {"expires_in": HOUR}, 1),
        (9, {"expires_in": HOUR, "group": "chat", "in_order": "skip_failed"}, 1),
        (9, {"expires_in": HOUR}, 0),
        (math.inf, {"expires_in": 9 * HOUR, "group": "chat", "in_order": "skip_failed"}, 0),
        (math.inf, {"expires_in": HOUR, "try_for": 9 * HOUR}, 0),
        (math.inf, {}, 0),
    ],
)
async def test_a_retry_after_the_deadline_gets_one_warning_if_it_can_be_far_later(
    make_queue, clock, caplog, attempts, options, count
):
    """S8.1."""
    queue = make_queue(work=fail)
    task_id = await queue.enqueue(Work(), retry_policy=tries(attempts, 40 * MINUTE), **options)
    await run_all(queue)

    await advance(queue, clock, 50 * MINUTE)
    assert warnings(caplog, "after its deadline") == []
    await advance(queue, clock, 2 * HOUR)

    assert (await queue.get_task(task_id)).attempts == 5
    assert len(warnings(caplog, "after its deadline")) == count
