"""A function that calls `hand_off` first, and then starts the outside work (S9.1, S9.5)."""

import asyncio

import pytest

from durable_queue import HandOffError, TaskContext, task
from tests.core.engine.common import assert_task, settle, tries
from tests.helpers.waiting import eventually, until


def paying(place, start):
    """Return a task function that gives its reference to `start`, and waits until that returns True."""

    async def in_coroutine() -> None:
        reference = TaskContext.current().hand_off()
        await eventually(lambda: start(reference))

    def in_thread() -> None:
        reference = TaskContext.current().hand_off()
        until(lambda: start(reference))

    return task(in_coroutine if place == "coroutine" else in_thread, type="pay", retry_policy=tries(2, 0))


pytestmark = pytest.mark.parametrize("place", ["coroutine", "thread"])


async def test_a_start_that_raises_is_retried_under_a_new_reference(make_queue, place):
    """S9.1, S9.3."""
    references = []

    def start(reference):
        references.append(reference)
        if len(references) == 1:
            raise ConnectionError
        return True

    pay = paying(place, start)
    queue = make_queue(tasks=[pay])
    await queue.start()
    task_id = await queue.enqueue(pay.bind())
    await queue.drain()
    void, current = references

    with pytest.raises(HandOffError, match="another reference"):
        await queue.complete_hand_off(task_id, reference=void)
    assert (await queue.get_task(task_id)).last_failure.error_type == "ConnectionError"
    assert await queue.complete_hand_off(task_id, reference=current)
    assert_task(await queue.get_task(task_id), "completed", attempts=2)


async def test_a_report_during_the_start_completes_the_task(make_queue, place):
    """S9.5."""
    references, has_answered = set(), False

    def start(reference):
        references.add(reference)
        return has_answered

    pay = paying(place, start)
    queue = make_queue(tasks=[pay])
    await queue.start()
    task_id = await queue.enqueue(pay.bind())
    await eventually(lambda: references)
    [reference] = references
    report = asyncio.ensure_future(queue.complete_hand_off(task_id, reference=reference))
    await settle()
    has_answered = True

    assert await report
    assert_task(await queue.get_task(task_id), "completed", attempts=1)
