"""However a hand-off ends, it counts once in throughput and durations (S15.5)."""

import pytest

from durable_queue import AdaptiveConcurrency, AttemptDurations
from durable_queue.testing import FAKE_START
from tests.core.engine.common import SECOND, memory_only, tries
from tests.helpers.support import Work


async def hand_off(task, context):
    context.hand_off("job", deadline=FAKE_START + 10 * SECOND)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("end", "attempts", "seconds"), [("complete", 1, 3), ("fail", 1, 3), ("fail", 2, 3), ("deadline", 1, 10)]
)
async def test_a_hand_off_counts_from_its_claim(make_queue, clock, end, attempts, seconds, restarts):
    queue = make_queue(work=hand_off)
    task_id = await queue.enqueue(Work(), retry_policy=tries(attempts))
    await queue.start()
    await queue.drain()
    assert (await queue.health()).throughput == 0
    if restarts:
        await queue.close()
        await (queue := make_queue(work=hand_off)).start()
    await queue.pause()
    clock.advance(seconds * SECOND)
    if end == "complete":
        await queue.complete_hand_off(task_id, reference="job")
    elif end == "fail":
        await queue.fail_hand_off(task_id, reference="job", error="no")
    else:
        await queue.wait(task_id)
    # Neither is the end of an attempt.
    if end != "complete":
        await queue.retry(task_id)
        await queue.cancel(task_id)

    health, took = await queue.health(), seconds * SECOND
    assert health.throughput == 1
    assert health.durations == {
        "work": AttemptDurations(attempts=1, failed=int(end != "complete"), p50=took, p95=took)
    }


async def test_a_report_before_the_return_counts_once(make_queue):
    async def report_at_once(task, context):
        await hand_off(task, context)
        await queue.complete_hand_off(context.task_id, reference="job")

    async with make_queue(work=report_at_once) as queue:
        await queue.result(await queue.enqueue(Work()))
        assert (await queue.health()).durations["work"].attempts == 1


@memory_only
async def test_hand_offs_do_not_change_the_number_of_slots(make_queue, clock):
    slots = AdaptiveConcurrency(min=1, max=8, every=SECOND)
    async with make_queue(work=hand_off, max_concurrent_tasks=slots) as queue:
        task_id = await queue.enqueue(Work())
        await queue.drain()
        await queue.complete_hand_off(task_id, reference="job")
        clock.advance(SECOND)
        assert (await queue.health()).slots_allowed == 1
