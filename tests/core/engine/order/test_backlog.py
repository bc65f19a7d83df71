"""A long line is explained by its first task, and costs no more than a short one."""

import pytest

from durable_queue import task
from durable_queue._operator.reading import survey_of
from durable_queue.testing import crash
from tests.core.engine.common import HOUR, atomic_only, counted_calls, memory_only, tries


async def fill(outbox, count, group="item"):
    return await outbox.queue.enqueue_all(
        map(outbox.send.bind, "b" * count), group=group, in_order="skip_failed"
    )


@atomic_only
async def test_the_last_task_names_the_front_and_its_reason(outbox):
    """S32.8."""
    outbox.failing = {"a"}
    front = await outbox.add("a", retry_policy=tries(2, HOUR))
    *_, last = await fill(outbox, 120)
    await outbox.queue.drain()

    explanation = await outbox.queue.explain(last)

    assert (explanation.reasons[0].task_ids, explanation.short) == ((front,), "Retrying in 60 min")
    assert f"the front of its group: task {front!r} (send), which waits until" in str(explanation)


@atomic_only
async def test_without_a_front_it_names_what_the_first_task_depends_on(outbox):
    """S32.8."""
    needed = await outbox.queue.enqueue(outbox.send.bind("x"), delay=HOUR)
    first = await outbox.add("a", depends_on=[needed])
    *_, last = await fill(outbox, 3)

    explanation = await outbox.queue.explain(last)

    assert (explanation.reasons[0].task_ids, explanation.short) == ((first, needed), "Due in 60 min")


@atomic_only
async def test_before_the_start_all_wait_for_the_queue(idle_outbox):
    """S32.8."""
    ids = await fill(idle_outbox, 3)

    assert {(await idle_outbox.queue.explain(one)).short for one in ids} == {"Waiting for the queue to start"}


@memory_only
@pytest.mark.medium
async def test_the_work_does_not_grow_with_the_line(outbox):
    """S32.9."""
    queue = outbox.queue

    async def work_with(count):
        group = str(count)
        front = await outbox.add("a", group=group, delay=HOUR)
        ids = await fill(outbox, count, group)
        await queue.hold(ids[3])
        await queue.cancel(ids[5])
        with counted_calls() as calls:
            await queue.explain(await outbox.add("c", group=group))
            await queue.cancel(ids[-5])
            await queue.cancel(front)
            await queue.drain()
            return calls()

    await work_with(20)
    assert await work_with(2000) < 1.2 * await work_with(100)


@memory_only
@pytest.mark.medium
async def test_the_retry_of_a_whole_line_is_linear(outbox):
    """S32.9."""
    await outbox.queue.pause()

    async def work_with(count):
        await fill(outbox, count, str(count))
        with counted_calls() as calls:
            assert (
                await outbox.queue.cancel_group(str(count))
                == await outbox.queue.retry_group(str(count))
                == count
            )
            return calls()

    assert await work_with(800) < 10 * await work_with(100)


@memory_only
@pytest.mark.medium
@pytest.mark.parametrize("shape", ["parents", "inputs"])
async def test_the_purge_of_a_deep_tree_is_linear(outbox, shape):
    """S32.7."""

    @task
    async def fold(depth: int) -> list[str]:
        text = "a"
        for _ in range(depth):
            text = outbox.send.bind(text).output
        # The delayed child keeps this task stored.
        return [text, outbox.send.bind("b").options(delay=HOUR).output]

    async def work_with(depth):
        call = fold.bind(depth) if shape == "inputs" else outbox.try_all.bind(["a"], depth)
        await outbox.add(call, group=str(depth))
        await outbox.queue.drain()
        with counted_calls() as calls:
            assert await outbox.queue.purge() >= depth - 1
            return calls()

    outbox.queue.register(fold)

    assert await work_with(1200) < 6 * await work_with(300)


@atomic_only
async def test_without_a_consumer_the_first_task_ages_as_a_ready_one(idle_outbox, clock):
    """S32.8."""
    await fill(idle_outbox, 3)
    await idle_outbox.add("a", group="later", delay=2 * HOUR)
    clock.advance(HOUR)

    health = await idle_outbox.queue.health()

    assert (health.ready, health.oldest_ready_age) == (1, HOUR)


@pytest.mark.parametrize(
    "storage", ["sqlite", pytest.param("postgres", marks=pytest.mark.postgres)], indirect=True
)
async def test_the_task_behind_a_running_front_is_ready_only_once_the_consumer_has_died(outbox, clock):
    """S32.8."""
    outbox.stall("a")
    await outbox.add("a")
    await fill(outbox, 3)
    await outbox.began["a"].wait()
    assert (await survey_of(outbox.queue, clock.now())).ready == 0

    await crash(outbox.queue)

    assert (await outbox.make_queue().health()).ready == 1
