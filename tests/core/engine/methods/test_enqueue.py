"""Enqueue: what is stored, when, and what a caller that leaves early leaves behind (S2.1, S2.4-S2.7)."""

import asyncio
from datetime import UTC, timezone
from itertools import pairwise
from uuid import UUID

import pytest

from durable_queue import RetryPolicy, TaskCancelled, TaskEnqueued, TaskFailed, TaskNotFoundError, TaskStatus
from durable_queue.testing import FAKE_START, advance, collect_events
from tests.core.engine.common import (
    ENDS,
    FAIL,
    HOUR,
    NOW,
    POLICIES,
    RUN,
    TICK,
    everything,
    memory_only,
    pass_turns,
    settle,
    started,
    statuses,
    task_in,
    told,
    tries,
)
from tests.core.engine.handlers import fail, succeed
from tests.helpers.support import Other, Work


@pytest.fixture
def queue(make_queue):
    return make_queue(work=succeed, other=fail)


async def test_the_record_is_stored_when_enqueue_returns(queue, storage):
    """S2.1, S1.5, S1.7: it has every option, each dependency once and in order, and instants in UTC."""
    a, b = await queue.enqueue_all([Work(), Work()])
    at = (FAKE_START + HOUR + 7 * TICK).astimezone(timezone(-6 * HOUR))
    task_id = await queue.enqueue(
        Work(7),
        retry_policy=tries(3, HOUR),
        deduplication_key="key",
        idempotency_key="once",
        priority=-5,
        depends_on=[b, a, b, a],
        on_dependency_failure=RUN,
        group="g",
        run_at=at,
        expires_at=at + HOUR,
    )
    task = await storage.get(task_id)
    assert task.payload == {"n": 7}
    assert (task.type, task.status, task.attempts) == ("work", TaskStatus.WAITING, 0)
    assert task.retry_policy == tries(3, HOUR)
    assert (task.deduplication_key, task.idempotency_key, task.group) == ("key", "once", "g")
    assert (task.priority, task.depends_on) == (-5, (b, a))
    assert task.on_dependency_failure is RUN
    assert (task.next_attempt_at, task.expires_at) == (at, at + HOUR)
    assert task.next_attempt_at.tzinfo is UTC
    assert task.created_at == task.updated_at == FAKE_START


async def test_the_ids_of_one_call_are_neighbours(queue):
    """The 62 bits that count may wrap around once."""
    ids = await queue.enqueue_all([Work(number) for number in range(600)])

    assert {UUID(task_id).version for task_id in ids} == {7}
    assert sum(later <= earlier for earlier, later in pairwise(ids)) <= 1


async def test_the_policy_of_the_type_is_stored(make_queue):
    """S2.1: without a policy of its own a task takes that of its type, and none without that."""
    policy = tries(4, HOUR)
    queue = make_queue()
    queue.register(Work, succeed, retry_policy=policy)
    queue.register(Other, succeed)
    first = await queue.get_task(await queue.enqueue(Work()))
    second = await queue.get_task(await queue.enqueue(Other()))
    assert first.retry_policy == policy
    assert second.retry_policy == RetryPolicy.none()


@memory_only
@pytest.mark.parametrize("make", [list, tuple, set, iter, lambda ids: (one for one in ids)])
async def test_dependencies_may_come_from_any_iterable(queue, make):
    """S2.4: an iterable that can be walked only once loses no dependency, neither alone nor shared by several tasks."""
    first = await queue.enqueue(Work())
    ids = [await queue.enqueue(Work(), depends_on=make([first]))]
    ids += await queue.enqueue_all([Work(), Work()], depends_on=make([first]))
    ids += (await queue.enqueue_chain([Work(), Work()], depends_on=make([first])))[:1]
    for task_id in ids:
        task = await queue.get_task(task_id)
        assert task.depends_on == (first,)
        assert task.status is TaskStatus.WAITING


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("ending", ["completed", "failed", "cancelled", "expired"])
async def test_depending_on_something_that_has_ended(queue, clock, policy, ending):
    """S2.4: a dependency that has ended is judged in the step of the insert, and further dependents follow."""
    await queue.start()
    parent = await task_in(ending, queue, clock)
    with collect_events(queue, TaskEnqueued, TaskFailed, TaskCancelled) as events:
        child = await queue.enqueue(Work(), depends_on=[parent], on_dependency_failure=policy)
        behind = [await queue.enqueue(Work(), depends_on=[child], on_dependency_failure=p) for p in POLICIES]
        await queue.drain()

    task = await queue.get_task(child)
    if ending == "completed" or policy is RUN:
        assert await statuses(queue, [child, *behind]) == ["completed"] * 4
        assert (task.attempts, told(events)[0]) == (1, ("TaskEnqueued", child))
        return
    assert await statuses(queue, [child, *behind]) == [ENDS[policy], "cancelled", "failed", "completed"]
    assert (task.attempts, task.last_failure.error_type) == (0, "DependencyFailedError")
    assert parent in task.last_failure.error
    for task_id in (child, behind[0]):
        assert (await queue.get_task(task_id)).last_failure.cause_task_id == parent
    assert told(events)[::2] == [("TaskEnqueued", task_id) for task_id in (child, *behind)]
    end = "TaskFailed" if policy is FAIL else "TaskCancelled"
    assert told(events)[1::2] == [(end, child), ("TaskCancelled", behind[0]), ("TaskFailed", behind[1])]


async def test_depending_on_something_that_is_not_stored(queue, clock):
    """S2.4: a deleted or unknown dependency is refused under every policy."""
    await queue.start()
    stored = await queue.enqueue(Work(), delay=HOUR)
    for missing in (await task_in("deleted", queue, clock), "never-was"):
        for policy in POLICIES:
            with pytest.raises(TaskNotFoundError, match=repr(missing)) as caught:
                await queue.enqueue(Work(), depends_on=[stored, missing], on_dependency_failure=policy)
            assert caught.value.task_id == missing
    assert list(await everything(queue)) == [stored]


async def test_the_earliest_start_is_kept(make_queue, clock, script):
    """S2.1, S2.5: no task starts before `start`, its `run_at` or its `delay`; a time that is past means now."""
    queue = make_queue(work=script)
    await queue.enqueue(Work(2), run_at=FAKE_START + 2 * HOUR)
    await queue.enqueue(Work(1), delay=HOUR)
    past = await queue.enqueue(Work(0), run_at=FAKE_START - HOUR)
    assert (await queue.get_task(past)).next_attempt_at is None
    await settle()
    assert (await statuses(queue, [past]), script.started) == (["pending"], [])
    await queue.start()
    for step, order in (NOW, [0]), (HOUR - TICK, [0]), (TICK, [0, 1]), (HOUR, [0, 1, 2]):
        clock.advance(step)
        await queue.drain()
        assert script.started == order


@pytest.mark.parametrize("time_first", [True, False])
async def test_the_later_of_time_and_dependency_decides(make_queue, clock, handler, time_first):
    """S2.5, S4.2: with dependencies a task starts when both its time and they have come."""
    queue = make_queue()
    child = await queue.enqueue(Work(), depends_on=[await started(queue, handler)], delay=HOUR)
    if time_first:
        clock.advance(HOUR)
        assert await statuses(queue, [child]) == ["waiting"]
        handler.released.set()
    else:
        handler.released.set()
        assert (await queue.drain()).scheduled == 1
        await advance(queue, clock, HOUR - TICK)
        assert await statuses(queue, [child]) == ["pending"]
        clock.advance(TICK)
    await queue.drain()
    assert await statuses(queue, [child]) == ["completed"]


@pytest.mark.parametrize("after_commit", [True, False])
async def test_a_caller_cancelled_during_the_write_leaves_all(make_queue, flaky, after_commit):
    """S2.7: a caller that is cancelled during the write stops waiting; its tasks are stored, announced and run."""
    queue = make_queue(storage=flaky, work=succeed)
    await queue.start()
    gate = flaky.gate("apply", after_commit=after_commit)
    with collect_events(queue, TaskEnqueued) as events:
        call = asyncio.ensure_future(queue.enqueue_chain([Work(n) for n in range(5)]))
        await gate.reached()
        call.cancel()
        with pytest.raises(asyncio.CancelledError):
            await call
        gate.release()
        await queue.drain()
    assert len(events) == 5
    assert [task.status for task in await queue.get_tasks()] == [TaskStatus.COMPLETED] * 5


async def test_a_caller_cancelled_before_its_turn_leaves_nothing(make_queue, flaky):
    """S2.7: a call that was still in line when its caller left stores nothing."""
    queue = make_queue(storage=flaky, work=succeed)
    gate = flaky.gate("apply")
    first = asyncio.ensure_future(queue.enqueue(Work(1)))
    await gate.reached()
    second = asyncio.ensure_future(queue.enqueue_all([Work(2), Work(3)]))
    await pass_turns(3)
    second.cancel()
    gate.release()
    await first
    await asyncio.gather(second, return_exceptions=True)
    await queue.enqueue(Work(4))
    assert [task.payload["n"] for task in await queue.get_tasks()] == [1, 4]


async def test_ids_that_repeat_are_refused(make_queue):
    """S2.6: an id generator that repeats itself costs the call, never a task that is stored or on its way."""
    ids = iter("aabbacc")
    queue = make_queue(id_generator=lambda: next(ids), work=succeed)
    assert await queue.enqueue(Work(1)) == "a"
    with pytest.raises(ValueError, match="'a' is already stored"):
        await queue.enqueue(Work(2))
    with pytest.raises(ValueError, match="'b'"):
        await queue.enqueue_all([Work(3), Work(4)])
    answers = await asyncio.gather(*(queue.enqueue(Work(n)) for n in (5, 6, 7)), return_exceptions=True)
    assert [isinstance(answer, ValueError) for answer in answers] == [True, False, True]
    assert answers[1] == "c"
    assert [(task.id, task.payload["n"]) for task in await queue.get_tasks()] == [("a", 1), ("c", 6)]


@memory_only
async def test_a_large_batch_lets_others_go_on(queue):
    """S4.9: while a thousand tasks are checked and decided the event loop has many turns for others."""
    turns = 0
    call = asyncio.ensure_future(queue.enqueue_all([Work(n) for n in range(1000)]))
    while not call.done():
        turns += 1
        await asyncio.sleep(0)
    assert turns > 2 * 1000 / 64
    assert len(await call) == 1000
