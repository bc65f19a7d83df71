"""The tasks of a group start one at a time, in the order of their enqueues."""

import asyncio

import pytest

from durable_queue import FakeQueueClock, TaskContext, TaskStatus, task
from durable_queue.testing import FAKE_START
from tests.core.engine.common import HOUR, MINUTE, atomic_only, leave_running, tries

pytestmark = atomic_only


async def test_a_change_does_not_overtake_a_retry(outbox, clock):
    """S32.1, S32.2."""
    outbox.failing = {"a"}
    await outbox.add("a", retry_policy=tries(2, HOUR))
    await outbox.add("b", priority=9)
    await outbox.add("x", group="other")
    await outbox.add("y", in_order=False)
    await outbox.add("c", priority=99)
    assert await outbox.sent() == "axy"

    clock.advance(HOUR)

    assert await outbox.sent() == "axyabc"


@pytest.mark.parametrize("cause", ["delay", "hold", "dependency"])
async def test_later_changes_wait_with_the_first(idle_outbox, clock, cause):
    """S32.2: they were all stored before the start."""
    outbox, queue = idle_outbox, idle_outbox.queue
    other = await queue.enqueue(outbox.send.bind(""), delay=HOUR)
    options = {"delay": {"delay": HOUR}, "hold": {}, "dependency": {"depends_on": [other]}}[cause]
    first = await outbox.add("a", **options)
    await queue.enqueue_all(map(outbox.send.bind, "bc"), group="item", in_order="skip_failed")
    if cause == "hold":
        await queue.hold(first)
    await queue.start()
    assert await outbox.sent() == ""

    clock.advance(HOUR)
    await queue.release(first)

    assert await outbox.sent() == "abc"


@pytest.mark.parametrize("end", ["cancel", "expiry", "dependency", "old dependency"])
async def test_the_end_of_a_change_in_the_middle_lets_none_overtake(outbox, clock, end):
    """S32.1."""
    other = await outbox.queue.enqueue(outbox.send.bind("x"), delay=9 * HOUR)
    if end == "old dependency":
        await outbox.queue.cancel(other)
    await outbox.add("a", delay=2 * HOUR)
    calls = [outbox.send.bind("b").options(depends_on=[other], expires_in=HOUR), outbox.send.bind("c")]
    middle, _ = await outbox.queue.enqueue_all(calls, group="item", in_order="skip_failed")
    if end != "expiry":
        await outbox.queue.cancel(middle if end == "cancel" else other)
    clock.advance(HOUR)
    assert await outbox.sent() == ""

    clock.advance(HOUR)

    assert await outbox.sent() == "ac"


async def test_a_failure_ends_a_chain_but_not_the_order(outbox):
    """S32.2."""
    outbox.failing = {"a"}
    await outbox.queue.enqueue_chain(map(outbox.send.bind, "ab"), group="item", in_order="skip_failed")
    await outbox.add("c")

    assert await outbox.sent() == "ac"


async def test_calls_in_one_write_keep_their_order(outbox, clock):
    """S32.1, S32.3: a repeated key keeps its first place."""
    await asyncio.gather(outbox.add("a", delay=HOUR), *(outbox.add(text, key=text) for text in "bcbd"))
    assert await outbox.sent() == ""

    clock.advance(HOUR)

    assert await outbox.sent() == "abcd"


async def test_the_order_outlives_a_crash_and_a_clock_that_is_set_back(outbox, storage):
    """S32.1: the cancel makes the next task look for its place."""
    await outbox.queue.pause()
    ids = [await outbox.add(text) for text in "abx"]
    await outbox.queue.stop()
    await leave_running(storage, ids[0])
    outbox.queue = outbox.make_queue(clock=FakeQueueClock(FAKE_START - HOUR))
    await asyncio.gather(*map(outbox.add, "cdefgh"))
    await outbox.queue.cancel(ids[2])

    await outbox.queue.start()

    assert await outbox.sent() == "abcdefgh"


async def test_new_members_get_the_time_of_a_clock_that_was_ahead(idle_outbox, clock):
    """S32.1: until no member with that time is stored."""
    outbox, queue, future = idle_outbox, idle_outbox.queue, FAKE_START + HOUR
    ahead = outbox.make_queue(clock=FakeQueueClock(future))
    await queue.cancel(await ahead.enqueue(outbox.send.bind("a"), group="item", in_order="skip_failed"))

    assert (await queue.get_task(await outbox.add("b"))).created_at == future
    clock.advance(MINUTE)
    health = await queue.health()
    assert (health.ready, health.oldest_ready_age.total_seconds()) == (1, 0)
    await outbox.add("x", group="other")
    await queue.start()
    assert await outbox.sent() == "xb"

    await queue.purge(statuses=[TaskStatus.COMPLETED, TaskStatus.CANCELLED])
    assert (await queue.get_task(await outbox.add("c"))).created_at == clock.now()


@pytest.mark.parametrize("end", ["success", "failure", "tolerated failure", "keyed failure", "cancel"])
@pytest.mark.parametrize("is_early", [True, False])
async def test_the_next_change_waits_for_the_last_child(outbox, end, is_early):
    """S32.1, S32.3: the children run side by side, and one of them goes on although it is asked to stop."""
    queue, go_on = outbox.queue, outbox.stall("a")
    outbox.failing = {"b"} if "failure" in end else set()
    call = (
        outbox.try_all.bind(["a", "b"], 1)
        if "tolerated" in end
        else outbox.send_all.bind(["a", "b"], "keyed" in end)
    )
    parent = await outbox.add(call)
    if is_early:
        await outbox.add("c")
    await outbox.began["b"].wait()
    if "cancel" in end:
        await (queue.cancel(parent, force=False) if is_early else queue.cancel_group("item", force=False))
    if not is_early:
        await outbox.add("c")
    assert await outbox.sent_so_far() == "ab"

    go_on.set()

    assert await outbox.sent() == "abc"


async def test_a_spawned_change_joins_the_end(outbox):
    """S32.3: the handler sees nothing of the order."""
    seen = []

    @task
    async def follow_up(text: str) -> None:
        context = TaskContext.current()
        seen.append(
            (context.deduplication_key, context.record.deduplication_key, await context.dependencies())
        )
        context.spawn(outbox.send.bind(text), group="item", in_order="skip_failed")

    outbox.queue.register(follow_up)
    calls = [outbox.send.bind("a"), follow_up.bind("c"), outbox.send.bind("b")]
    await outbox.queue.enqueue_all(calls, group="item", in_order="skip_failed")
    assert await outbox.sent() == "abc"
    await outbox.add(follow_up.bind("d"))

    assert (await outbox.sent(), seen) == ("abcd", [(None, None, [])] * 2)


async def test_a_cancel_spares_no_child_that_another_task_needs(outbox):
    """S32.1."""
    queue, go_on = outbox.queue, outbox.stall("a")
    parent = await outbox.add(outbox.send_all.bind(["a"]))
    await outbox.add("b")
    await outbox.began["a"].wait()
    await queue.enqueue(outbox.send.bind(""), depends_on=(await queue.get_task(parent)).output_ids)

    await queue.cancel(parent, force=False)

    assert await outbox.sent_so_far() == "a"
    go_on.set()
    assert await outbox.sent() == "ab"
