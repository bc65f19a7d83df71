"""What the error of a wait says about a hold and about retention (S7.16)."""

import asyncio

import pytest

from durable_queue import StorageError, TaskNotFoundError
from durable_queue._core.engine.methods import waits
from durable_queue.testing import advance
from tests.core.engine.common import HOUR, SECOND, memory_only, run_all
from tests.core.engine.handlers import succeed
from tests.helpers.support import Work

pytestmark = memory_only

WAITS = {
    "result": lambda queue, task_id: queue.result(task_id, timeout=SECOND),
    "wait_group": lambda queue, _: queue.wait_group("group", timeout=SECOND),
    "as_completed": lambda queue, task_id: anext(queue.as_completed([task_id], timeout=SECOND)),
}


async def message_of(waiting, clock, before_timeout=lambda: None):
    timers = clock.next_timer_at()
    waiting = asyncio.ensure_future(waiting)
    while clock.next_timer_at() == timers:  # noqa: ASYNC110 - a fake clock announces no timer
        await asyncio.sleep(0)
    before_timeout()
    clock.advance(SECOND)
    with pytest.raises(TimeoutError) as caught:
        await waiting
    return str(caught.value)


@pytest.mark.parametrize("wait", WAITS.values(), ids=WAITS)
@pytest.mark.parametrize("depth", [0, 2])
async def test_a_timeout_names_the_held_task(make_queue, clock, wait, depth):
    queue = make_queue(work=succeed)
    last = held = await queue.enqueue(Work(), group="group")
    for _ in range(depth):
        last = await queue.enqueue(Work(), depends_on=[last], group="group")
    await queue.hold(held)
    await run_all(queue)

    message = await message_of(wait(queue, last), clock)

    assert message.endswith(f" is held. To let it go on: queue.release({held!r})")


async def test_a_hold_of_another_task_is_not_named(make_queue, clock):
    queue = make_queue(work=succeed)
    await queue.hold(await queue.enqueue(Work()))
    late = await queue.enqueue(Work(), depends_on=[await queue.enqueue(Work(), delay=HOUR)])
    await run_all(queue)

    message = await message_of(queue.wait(late, timeout=SECOND), clock)

    assert message == f"task {late!r} had not ended within 0:00:01"


@pytest.mark.parametrize("stalls", [True, False])
async def test_a_storage_that_stalls_or_fails_does_not_keep_the_timeout_back(
    make_queue, flaky, clock, stalls, monkeypatch
):
    monkeypatch.setattr(waits, "MIN_READ_SECONDS", 0.01)
    queue = make_queue(storage=flaky, work=succeed)
    held = await queue.enqueue(Work())
    await queue.hold(held)
    await run_all(queue)

    def spoil():
        return flaky.gate("get_many") if stalls else flaky.fail("get_many", error=StorageError("away"))

    message = await message_of(queue.wait(held, timeout=SECOND), clock, spoil)

    assert message == f"task {held!r} had not ended within 0:00:01"


async def test_the_error_for_a_task_that_is_gone_names_retention(make_queue, clock):
    queue = make_queue(work=succeed, retention=SECOND)
    task_id = await queue.enqueue(Work())
    await run_all(queue)
    await advance(queue, clock, 3 * SECOND)

    with pytest.raises(TaskNotFoundError, match="retention"):
        await queue.result(task_id)
