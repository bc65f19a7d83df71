"""Deleting tasks, one or many, and never one that is still needed (S6.4)."""

import asyncio
import logging
from datetime import datetime, timedelta

import pytest

from durable_queue import HandOffError, StorageError, TaskNotFoundError, TaskStateError, TaskStatus
from durable_queue.testing import FAKE_START
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.common import (
    HOUR,
    RUN,
    everything,
    memory_only,
    pass_turns,
    run_all,
    settle,
    submit,
    task_in,
)
from tests.core.engine.handlers import HandsOff, fail, succeed
from tests.helpers.support import Other, Work

ALL_ENDED = {TaskStatus.COMPLETED, TaskStatus.FAILED, TaskStatus.CANCELLED}


@pytest.fixture
def queue(make_queue):
    return make_queue(work=succeed, other=fail)


async def test_terminal_tasks_are_deleted(queue, clock):
    """S6.4: a task of each terminal status is deleted, once; then it is not found."""
    await queue.start()
    for status in ALL_ENDED:
        task_id = await task_in(status.value, queue, clock)
        await queue.delete(task_id)
        assert await queue.get_task(task_id) is None
        with pytest.raises(TaskNotFoundError, match=task_id):
            await queue.delete(task_id)
    assert await queue.get_tasks() == []


@pytest.mark.parametrize("status", ["pending", "waiting", "retryScheduled", "handed off"])
async def test_active_tasks_are_not_deleted(queue, clock, status):
    """S6.4: a task that is not terminal is refused, with its status, and left as it is."""
    await queue.start()
    target = await task_in(status, queue, clock)
    before = await queue.get_tasks()
    with pytest.raises(TaskStateError, match="running" if status == "handed off" else status):
        await queue.delete(target)
    assert await queue.get_tasks() == before


async def test_what_others_wait_for_is_not_deleted(make_queue):
    """S6.4: a task that a waiting one depends on is refused, also when it has ended itself; afterwards it goes."""
    queue = make_queue(work=succeed, other=succeed)
    first = await queue.enqueue(Work())
    second = await queue.enqueue(Other(), delay=HOUR)
    waiting = await queue.enqueue(Work(), depends_on=[first, second], on_dependency_failure=RUN)
    with pytest.raises(TaskStateError, match="pending"):
        await queue.delete(first)
    await queue.start()
    await queue.wait(first)
    with pytest.raises(TaskStateError, match=waiting):
        await queue.delete(first)
    assert await queue.get_task(first) is not None
    await queue.cancel(second)
    assert (await queue.wait(waiting)).status is TaskStatus.COMPLETED
    await queue.delete(first)
    await queue.delete(second)


async def test_deleting_a_dependent_does_not_disturb_its_parent(make_queue, handler, caplog):
    """S6.4: a running parent cannot be deleted, its dependent only once cancelled; the parent ends as usual."""
    queue = make_queue(work=handler, other=succeed)
    await queue.start()
    parent = await queue.enqueue(Work())
    gone = await queue.enqueue(Other(), depends_on=[parent])
    kept = await queue.enqueue(Other(), depends_on=[parent])
    await handler.began.wait()
    for task_id, status in (parent, "running"), (gone, "waiting"):
        with pytest.raises(TaskStateError, match=status):
            await queue.delete(task_id)
    await queue.cancel(gone)
    await queue.delete(gone)
    with caplog.at_level(logging.WARNING):
        handler.released.set()
        assert (await queue.wait(parent)).status is TaskStatus.COMPLETED
        assert (await queue.wait(kept)).status is TaskStatus.COMPLETED
    assert (caplog.records, handler.starts) == ([], 1)


async def test_the_last_of_a_group(queue):
    """S6.4: a group whose last member was deleted is an empty list, and can be cancelled and filled again."""
    task_id = await queue.enqueue(Work(), group="g")
    await queue.cancel(task_id)
    await queue.delete(task_id)
    assert await queue.get_tasks(group="g") == []
    assert await queue.cancel_group("g") == 0
    task_id = await queue.enqueue(Work(), group="g")
    assert [task.id for task in await queue.get_tasks(group="g")] == [task_id]


@pytest.mark.parametrize("how", ["delete", "purge"])
@pytest.mark.parametrize("reopened", [False, True])
async def test_an_id_does_not_come_back(make_queue, storage, how, reopened):
    """S6.4: after a deletion, also of everything and over a restart, every call with an old id finds nothing."""
    queue = make_queue(work=succeed, other=HandsOff("r"))
    await queue.start()
    old = [await queue.enqueue(Work()), await queue.enqueue(Work()), await queue.enqueue(Other())]
    await queue.drain()
    await queue.complete_hand_off(old[2], reference="r")
    if how == "delete":
        await queue.delete(old[2])
    else:
        assert await queue.purge() == 3
    if reopened:
        await queue.close()
        if isinstance(storage, SqliteQueueStorage):
            await storage.close()
            await storage.__aenter__()
        queue = make_queue(work=succeed, other=HandsOff("r"))
        await queue.start()
    new = await queue.enqueue(Other())
    await queue.drain()
    assert new not in old
    before = await queue.get_task(new)
    assert await queue.get_task(old[2]) is None
    for call in (
        queue.cancel(old[2]),
        queue.retry(old[2]),
        queue.delete(old[2]),
        queue.wait(old[2]),
        queue.complete_hand_off(old[2], reference="r"),
        queue.fail_hand_off(old[2], "no", reference="r"),
        queue.enqueue(Work(), depends_on=[old[2]]),
    ):
        with pytest.raises(TaskNotFoundError, match=old[2]):
            await call
    with pytest.raises(HandOffError):
        await queue.complete_hand_off(new, reference="another")
    assert await queue.get_task(new) == before


async def test_purge_takes_completed_tasks_unless_told_otherwise(queue, clock):
    """S6.4: completed tasks by default, any terminal statuses on demand, and it says how many."""
    await queue.start()
    ids = {status: await task_in(status.value, queue, clock) for status in ALL_ENDED}
    active = await queue.enqueue(Work(), delay=HOUR)
    assert await queue.purge() == 1
    assert await queue.get_task(ids[TaskStatus.COMPLETED]) is None
    assert await queue.purge(statuses=set()) == 0
    assert await queue.purge(statuses=[TaskStatus.FAILED, TaskStatus.CANCELLED]) == 2
    assert [task.id for task in await queue.get_tasks()] == [active]


@memory_only
async def test_purge_refuses_statuses_that_are_not_terminal(queue):
    """S6.4: only terminal statuses can be purged; nothing is deleted when one of them is not."""
    await queue.enqueue(Work())
    await run_all(queue)
    for status in [*set(TaskStatus) - ALL_ENDED, "pending", "done"]:
        with pytest.raises(ValueError, match="terminal"):
            await queue.purge(statuses=[TaskStatus.COMPLETED, status])
    assert len(await queue.get_tasks()) == 1


async def test_purge_takes_the_value_of_a_status(queue):
    """S6.4."""
    await queue.enqueue(Work())
    await run_all(queue)
    assert await queue.purge(statuses={"failed"}) == 0
    assert await queue.purge(statuses={"completed"}) == 1


async def test_purge_by_age(queue, clock):
    """S6.4: `older_than` counts from the end of a task, as a span or as an instant."""
    await queue.start()
    for _ in range(4):
        # Each is created an hour before it ends.
        await queue.enqueue(Work(), delay=HOUR)
        clock.advance(HOUR)
        await queue.drain()
    assert await queue.purge(older_than=4 * HOUR) == 0
    assert await queue.purge(older_than=2.5 * HOUR) == 1
    assert await queue.purge(older_than=FAKE_START + 2.5 * HOUR) == 1
    assert await queue.purge(older_than=timedelta(0)) == 2
    for wrong in (-HOUR, timedelta(days=366), datetime(2030, 1, 1), "3600"):  # noqa: DTZ001 - a naive one is refused
        with pytest.raises((ValueError, TypeError), match="older_than"):
            await queue.purge(older_than=wrong)


@pytest.mark.parametrize("state", ["waiting", "pending", "running", "handed off"])
async def test_purge_keeps_what_active_tasks_depend_on(queue, clock, state):
    """S6.4: a dependency of any active task is needed; with that task's end it no longer is."""
    needed, second, free = await queue.enqueue_all([Work(), Work(), Work()])
    last = await queue.enqueue(Work(), depends_on=[second])
    await run_all(queue)
    target = await task_in(state, queue, clock, depends_on=[needed])
    assert await queue.purge(statuses=ALL_ENDED) == 3
    assert (await everything(queue)).keys() & {needed, second, free, last} == {needed}

    await (queue.complete_hand_off(target, reference="r") if state == "handed off" else queue.cancel(target))
    await queue.wait(target)
    assert await queue.purge(statuses=ALL_ENDED) == 2
    assert await queue.get_task(needed) is None


@memory_only
async def test_purge_works_in_bounded_batches(make_queue, flaky):
    """S6.4: many tasks go in several writes, and other calls come in between."""
    queue = make_queue(storage=flaky, max_concurrent_tasks=64, work=succeed)
    await queue.start()
    ids = await queue.enqueue_all([Work(n) for n in range(350)])
    await queue.drain()
    before = flaky.calls["apply"]
    gate = flaky.gate("apply", nth=2)
    purge = asyncio.ensure_future(queue.purge())
    await gate.reached()
    # It is decided after the batch that is being written, and before the last ones.
    late = asyncio.ensure_future(queue.enqueue(Work(), depends_on=[ids[-1]], delay=HOUR))
    await pass_turns(5)
    gate.release()
    assert await purge == 349
    assert flaky.calls["apply"] - before >= 4
    assert {task.id for task in await queue.get_tasks()} == {ids[-1], await late}


async def test_purges_at_once_do_not_hinder_each_other(make_queue):
    """S6.4: of two purges at once each goes to the end, and every task is counted once."""
    queue = make_queue(max_concurrent_tasks=64, work=succeed)
    await queue.start()
    await queue.enqueue_all([Work(n) for n in range(120)])
    await queue.drain()
    counts = await asyncio.gather(queue.purge(), queue.purge(), queue.purge(older_than=HOUR))
    assert sum(counts) == 120
    assert await queue.get_tasks() == []


async def test_an_idle_queue_deletes_and_purges(make_queue):
    """S7.13: an idle queue takes the claim of the consumer for the call and gives it back."""
    queue = make_queue(work=succeed)
    first, second = await queue.enqueue_all([Work(), Work()])
    await queue.cancel(first)
    await queue.cancel(second)
    await queue.delete(first)
    assert await queue.purge(statuses={TaskStatus.CANCELLED}) == 1
    other = make_queue()
    await other.start()


async def test_the_claim_is_back_before_the_answer(make_queue, flaky):
    """S7.13: who has its answer can start another consumer at once, also when the call was refused."""
    queue = make_queue(storage=flaky, work=succeed)
    task_id = await queue.enqueue(Work())
    for call in (queue.cancel(task_id), queue.delete("unknown")):
        giving_back = flaky.gate("release_consumer")
        calling = asyncio.create_task(call)
        await giving_back.reached()
        await settle()
        assert not calling.done()
        giving_back.release()
        await asyncio.gather(calling, return_exceptions=True)
        other = make_queue()
        await other.start()
        await other.stop()


async def test_a_deletion_that_is_not_written_deletes_nothing(make_queue, flaky):
    """S6.4: when the storage fails, delete and purge raise, and what they were about is still there."""
    queue = make_queue(storage=flaky)
    task_id = await submit(queue, succeed)
    await queue.drain()
    for call in (queue.delete(task_id), queue.purge()):
        flaky.fail("apply")
        with pytest.raises(StorageError):
            await call
        assert await queue.get_task(task_id) is not None
    assert await queue.purge() == 1
