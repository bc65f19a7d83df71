"""The order holds, and no task is forgotten, when writes cross each other or are repeated."""

import asyncio

import pytest

from durable_queue import TaskStarted
from durable_queue.testing import FlakyStorage, collect_events
from tests.core.engine.common import HOUR, atomic_only, memory_only, statuses


@atomic_only
async def test_two_enqueues_that_find_an_empty_group_run_one_at_a_time(idle_outbox, storage):
    """S32.1."""
    outbox, flaky = idle_outbox, FlakyStorage(storage)
    gate, slow = flaky.gate("apply"), outbox.make_queue(storage=flaky)
    adding = asyncio.ensure_future(
        slow.enqueue(outbox.send.bind("a"), group="item", in_order="skip_failed", delay=HOUR)
    )
    await gate.reached()
    other = await outbox.add("b", delay=HOUR)
    gate.release()
    ids = [await adding, other]

    await outbox.queue.start()
    await outbox.queue.drain()

    assert sorted(await statuses(outbox.queue, ids)) == ["pending", "waiting"]


@atomic_only
@pytest.mark.parametrize(
    ("ours", "theirs", "sent"), [("a", "a", "a"), ("ab", "ab", "ab"), ("a", "ab", "ab"), ("ab", "a", "ab")]
)
async def test_two_enqueues_with_the_same_key_store_it_once(idle_outbox, storage, ours, theirs, sent):
    """S32.3: the other enqueue comes after the lookup of the keys, and before that of the group's last member."""
    outbox, flaky = idle_outbox, FlakyStorage(storage)

    def changes(texts):
        return [
            outbox.send.bind(text).options(key=text, group="item", in_order="skip_failed") for text in texts
        ]

    lookup, slow = flaky.gate("get_matching"), outbox.make_queue(storage=flaky)
    adding = asyncio.ensure_future(slow.enqueue_all(changes(ours)))
    await lookup.reached()
    stored = await outbox.queue.enqueue_all(changes(theirs))
    lookup.release()

    assert (await adding)[0] == stored[0]
    await outbox.queue.start()
    assert await outbox.sent() == sent


@atomic_only
async def test_a_change_that_is_stored_behind_an_ended_one_is_not_forgotten(idle_outbox, storage):
    """S32.2: that task has ended since it was read, and no queue is started."""
    outbox, flaky = idle_outbox, FlakyStorage(storage)
    outbox.queue, client = outbox.make_queue(storage=flaky), outbox.make_queue(storage=flaky)
    first, write = await outbox.add("a"), flaky.gate("apply")
    adding = asyncio.ensure_future(
        client.enqueue(outbox.send.bind("b"), group="item", in_order="skip_failed")
    )
    await write.reached()
    await outbox.queue.cancel(first)

    write.release()
    await adding
    await outbox.queue.start()

    assert await outbox.sent() == "b"


@memory_only
async def test_a_change_that_another_queue_stores_during_the_start_is_not_forgotten(idle_outbox, storage):
    """S32.2: the start has already looked for tasks with `in_order`."""
    outbox, flaky = idle_outbox, FlakyStorage(storage)
    consumer, client = outbox.make_queue(storage=flaky), outbox.make_queue(storage=flaky)
    search = flaky.gate("get_groups", after_commit=True)
    starting = asyncio.ensure_future(consumer.start())
    await search.reached()
    await client.enqueue(outbox.send.bind("a"), group="item", in_order="skip_failed")

    search.release()
    await starting
    await consumer.drain()

    assert outbox.calls == ["a"]


@atomic_only
async def test_a_write_that_an_adapter_repeats_does_not_conflict_with_its_own_front(
    idle_outbox, storage, monkeypatch
):
    """C9.5: an adapter may send a write again if the reply was lost."""
    outbox, apply = idle_outbox, storage.apply

    async def twice(changes):
        await apply(changes)
        await apply(changes)

    ids = [await outbox.add(text) for text in "ab"]
    monkeypatch.setattr(storage, "apply", twice)
    with collect_events(outbox.queue) as events:
        await outbox.queue.start()
        assert await outbox.sent() == "ab"

    assert [event.task_id for event in events if isinstance(event, TaskStarted)] == ids


@atomic_only
async def test_a_change_that_is_stored_behind_a_key_which_was_taken_over_does_not_wait_for_it(
    idle_outbox, storage
):
    """S22.6, S32.2: the call that has the id now comes later, and waits for that change."""
    outbox, flaky = idle_outbox, FlakyStorage(storage)
    outbox.queue, client = outbox.make_queue(storage=flaky), outbox.make_queue(storage=flaky)
    first, write = await outbox.add("a", key="k"), flaky.gate("apply")
    adding = asyncio.ensure_future(
        client.enqueue(outbox.send.bind("b"), group="item", in_order="skip_failed")
    )
    await write.reached()
    await outbox.queue.cancel(first)
    blocker = await outbox.add("never", delay=HOUR)
    await outbox.add("c", key="k")

    write.release()
    await adding
    await outbox.queue.start()
    await outbox.queue.cancel(blocker)

    assert await outbox.sent() == "bc"


@atomic_only
@pytest.mark.parametrize("old", ["skip_failed", False])
@pytest.mark.parametrize("new", ["skip_failed", False])
async def test_a_cancel_and_the_takeover_of_its_key_may_share_a_write(outbox, old, new):
    """S22.6: the old and the new task have one id, but each has its own place, or none."""
    blocker = await outbox.add("never", delay=HOUR)
    first = await outbox.add("a", key="k", in_order=old, delay=HOUR)

    await asyncio.gather(
        outbox.queue.cancel_group("item"), outbox.add("b", key="k", in_order=new), outbox.add("c")
    )

    assert await outbox.sent() == "bc"
    assert await statuses(outbox.queue, [blocker, first]) == ["cancelled", "completed"]


@atomic_only
@pytest.mark.parametrize("has_other_member", [False, True])
async def test_a_change_that_waits_for_a_dependency_does_not_wait_for_the_call_that_took_over_a_key(
    outbox, has_other_member
):
    """S22.6, S32.3: it came right after the cancelled task, and that call now waits for it."""
    dependency = await outbox.add("x", group="other", delay=HOUR)
    first = await outbox.add("a", key="k", delay=HOUR)
    await outbox.add("b", depends_on=[dependency])
    if has_other_member:
        await outbox.add("never", in_order=False, delay=HOUR)
    await outbox.queue.cancel(first)

    await outbox.add("c", key="k")
    await outbox.queue.reschedule(dependency, delay=0)

    assert await outbox.sent() == "xbc"


@atomic_only
@pytest.mark.parametrize("is_deleted", [False, True])
async def test_a_change_does_not_wait_for_a_member_that_leaves_the_group_in_the_same_write(
    outbox, is_deleted
):
    """S32.2."""
    queue, first = outbox.queue, await outbox.add("a", key=None if is_deleted else "k", delay=HOUR)
    leaving = queue.delete(first) if is_deleted else outbox.add("b", key="k", group="other", delay=HOUR)

    await asyncio.gather(queue.cancel(first), leaving, outbox.add("c"))

    assert await outbox.sent() == "c"
