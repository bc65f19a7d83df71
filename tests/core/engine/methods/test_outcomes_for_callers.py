"""How a program learns what became of its tasks: results, waits, lists and events."""

import asyncio
import json
import pickle

import pytest

from durable_queue import TaskCompleted, TaskEvent, TaskFailedError, TaskNotFoundError, TaskStatus
from durable_queue._core.engine.queue_base import engine_of
from tests.core.engine.common import (
    HOUR,
    RUN,
    SECOND,
    memory_only,
    settle,
    submit,
    task_in,
    tries,
)
from tests.core.engine.handlers import Failing, fail, returning
from tests.helpers.support import Anything, Other, Work
from tests.helpers.waiting import eventually


@pytest.fixture
async def running(make_queue):
    queue = make_queue(work=returning({"n": 1}), other=fail)
    await queue.start()
    return queue


async def test_a_result_is_returned(running):
    assert await running.result(await running.enqueue(Work())) == {"n": 1}


@pytest.mark.parametrize(("state", "reason"), [("failed", "RuntimeError"), ("expired", "TaskExpiredError")])
async def test_any_other_end_raises(running, clock, state, reason):
    task_id = await task_in(state, running, clock)
    with pytest.raises(TaskFailedError, match=reason) as raised:
        await running.result(task_id)
    assert pickle.loads(pickle.dumps(raised.value)).task == await running.get_task(task_id)


@pytest.mark.parametrize("state", ["pending", "running", "handed off", "cancelled", "completed", "failed"])
async def test_cancel_says_whether_it_came_in_time(running, clock, state):
    assert await running.cancel(await task_in(state, running, clock)) is (
        state not in ("completed", "failed")
    )


async def test_wait_all_keeps_the_order_and_records_that_are_purged_meanwhile(running, clock):
    late, soon = await running.enqueue(Other(), delay=HOUR), await running.enqueue(Work(), delay=SECOND)
    waiting = asyncio.create_task(running.wait_all(iter([late, soon, late])))
    await settle()
    clock.advance(SECOND)
    await running.wait(soon)
    assert await running.purge() == 1
    clock.advance(HOUR)
    assert [str(task.status) for task in await waiting] == ["failed", "completed", "failed"]


async def test_wait_all_takes_the_members_of_a_group_as_they_are(running, clock):
    ids = await running.enqueue_all([Work(), Other()], group="g", delay=SECOND)
    waiting = asyncio.create_task(running.wait_all(group="g"))
    await eventually(lambda: engine_of(running).notifier.waits)
    await running.enqueue(Work(), group="g", delay=HOUR)
    clock.advance(SECOND)
    assert [task.id for task in await waiting] == ids
    assert await running.wait_all([]) == await running.wait_all(group="none") == []


async def test_wait_all_names_what_is_wrong(running):
    done, late = await running.enqueue(Work()), await running.enqueue(Work(), delay=HOUR)
    await running.wait(done)
    with pytest.raises(TimeoutError, match=late):
        await running.wait_all([done, late], timeout=0 * SECOND)
    with pytest.raises(TaskNotFoundError, match="unknown"):
        await running.wait_all([late, "unknown"])
    for wrong in (None, done, {"name": done}):
        with pytest.raises(TypeError, match="ids"):
            await running.wait_all(wrong)
    assert engine_of(running).notifier.waits == {}


@pytest.mark.parametrize("obstacle", [None, "hold", "gate"])
async def test_drain_can_wait_for_retries(queue, network, clock, obstacle):
    """S7.8: but not for planned tasks, nor for a retry that cannot start."""
    handler = Failing(1)
    task_id = await submit(queue, handler, retry_policy=tries(2, SECOND), requires=["network"])
    await queue.enqueue(Work(), delay=HOUR)
    draining = asyncio.create_task(queue.drain(retries=True))
    await queue.drain()
    for _ in range(3):
        await queue.drain()
        await settle()
    assert not draining.done()
    if obstacle == "hold":
        await queue.hold(task_id)
    elif obstacle == "gate":
        network.close()
    clock.advance(SECOND)
    await draining
    assert handler.starts == (1 if obstacle else 2)


async def test_a_handler_sees_its_dependencies_however_they_ended(running):
    async def report(task, context):
        return [str(one.status) for one in await context.dependencies()]

    running.register(Anything, report)
    good, bad = await running.enqueue_all([Work(), Other()])
    task_id = await running.enqueue(Anything(), depends_on=[bad, good], on_dependency_failure=RUN)
    assert await running.result(task_id) == ["failed", "completed"]


async def test_tasks_are_listed_by_filters_in_both_directions(running):
    a, b, c = await running.enqueue_all([Work(), Other(), Work()], group="g")
    d = await running.enqueue(Work(), delay=HOUR, name="d")
    await running.drain()

    async def listed(**options):
        return [task.id for task in await running.get_tasks(**options)]

    assert await listed(newest_first=True, limit=2) == [d, c]
    assert await listed(newest_first=True, after=await running.get_task(c)) == [b, a]
    assert await listed(status={TaskStatus.FAILED, TaskStatus.PENDING}) == [b, d]
    assert (
        await listed(type=Work, group="g") == await listed(type="work", status=TaskStatus.COMPLETED) == [a, c]
    )
    assert (await listed(name="d"), await listed(status=[]), await listed(type="foreign")) == ([d], [], [])
    with pytest.raises(TypeError, match="TaskStatus"):
        await listed(status=[3])


@memory_only
async def test_events_are_json(running):
    with running.subscribe(TaskEvent) as subscription:
        task_id, _ = await running.enqueue_all([Work(), Other()], retry_policy=tries(2))
        await running.drain()
        events = subscription.take()
    data = {one["event"]: one for one in json.loads(json.dumps([event.to_json() for event in events]))}

    assert data["TaskCompleted"] == {
        "event": "TaskCompleted",
        "at": "2030-01-01T00:00:00.000000+00:00",
        "taskId": task_id,
        "taskType": "work",
        "attempt": 1,
        "durationSeconds": 0,
        "result": {"n": 1},
        "skipped": False,
    }
    assert data["TaskRetryScheduled"]["failure"]["errorType"] == "RuntimeError"
    assert [event.result for event in events if isinstance(event, TaskCompleted)] == [{"n": 1}]
