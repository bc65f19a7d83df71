"""`set_max_concurrent_tasks`; `tests/processes/every_place` has it in each place of a handler."""

import threading
from contextlib import closing
from unittest.mock import patch

import pytest

from durable_queue import (
    AdaptiveConcurrency,
    BlockingQueue,
    MemoryQueueStorage,
    QueueClosedError,
    RunState,
    SystemLoad,
)
from durable_queue.testing import advance
from tests.core.engine.common import HOUR, MINUTE, SECOND, memory_only, settle
from tests.core.engine.handlers import succeed
from tests.core.engine.limits.test_adaptive_concurrency import Rounds
from tests.helpers.support import Work
from tests.helpers.waiting import eventually


async def enqueue_held(queue, script, count):
    script.hold(*range(count))
    return await queue.enqueue_all([Work(n) for n in range(count)])


async def test_a_lower_number_starts_nothing_until_enough_tasks_have_ended(make_queue, script):
    """S3.9."""
    queue = make_queue(work=script, max_concurrent_tasks=3)
    ids = await enqueue_held(queue, script, 5)
    await queue.start()
    await script.reached(0, 1, 2)

    queue.set_max_concurrent_tasks(1)

    health = await queue.health()
    assert (health.slots_used, health.slots_allowed) == (3, 1)
    assert "all 3 are taken" in str(await queue.explain(ids[3]))
    script.let_go(0, 1)
    await queue.wait_all(ids[:2])
    assert "the only one is taken" in str(await queue.explain(ids[3]))
    script.let_go(2)
    await script.reached(3)
    await settle()
    assert script.started == [0, 1, 2, 3]
    script.let_go(3, 4)
    assert [task.result for task in await queue.wait_all(ids)] == [0, 1, 2, 3, 4]


async def test_the_number_outlasts_a_stop_and_is_not_stored(make_queue, script):
    """S3.9."""
    queue = make_queue(work=script)
    queue.set_max_concurrent_tasks(2)
    await queue.start()
    await queue.stop()
    await enqueue_held(queue, script, 2)
    await queue.start()

    await script.reached(0, 1)

    script.let_go(0, 1)
    await queue.close()
    assert (await make_queue().health()).slots_allowed == 1


async def test_a_new_slot_gets_a_task_that_is_due_later(make_queue, script, clock):
    """S3.9: a queue without a free slot has no timer for that task."""
    queue = make_queue(work=script)
    await queue.start()
    await enqueue_held(queue, script, 1)
    await script.reached(0)
    later = await queue.enqueue(Work(1), delay=HOUR)
    await settle()

    queue.set_max_concurrent_tasks(2)
    await settle()
    clock.advance(HOUR)

    assert await queue.result(later) == 1
    script.let_go(0)


@memory_only
async def test_a_higher_number_lifts_no_pause_and_no_limit(queue, script):
    """S3.9."""
    queue.register(Work, script, max_concurrent=2)
    await enqueue_held(queue, script, 3)
    await queue.start(paused=True)

    queue.set_max_concurrent_tasks(3)

    await settle()
    assert script.started == []
    await queue.resume()
    await settle()
    assert script.started == [0, 1]
    script.let_go(0, 1, 2)


@memory_only
@pytest.mark.parametrize("kind", ["asynchronous", "blocking"])
async def test_a_handler_in_a_thread_sets_the_number(make_queue, kind):
    """S3.9."""
    both = threading.Barrier(2, timeout=60)

    def work(task, context):
        if task.n == 0:
            queue.set_max_concurrent_tasks(2)
        both.wait()

    if kind == "blocking":
        with BlockingQueue(MemoryQueueStorage()) as queue:
            queue.register(Work, work)
            tasks = queue.wait_all(queue.enqueue_all([Work(0), Work(1)]))
    else:
        async with make_queue(work=work) as queue:
            tasks = await queue.wait_all(await queue.enqueue_all([Work(0), Work(1)]))

    assert [task.status.value for task in tasks] == ["completed"] * 2


@pytest.mark.medium
async def test_a_standby_keeps_its_own_number_for_the_take_over(programs, script, clock):
    """S3.9, S19.7."""
    consumer, standby = await programs.open(), await programs.open(standby=True)
    standby.register(Work, script)
    await consumer.start()
    await standby.start()

    consumer.set_max_concurrent_tasks(5)
    standby.set_max_concurrent_tasks(2)

    assert (await programs.answer(standby.health())).slots_allowed == 5
    await consumer.close()
    await enqueue_held(standby, script, 2)
    await eventually(lambda: clock.advance(SECOND) or standby.run_state is RunState.RUNNING)
    await script.reached(0, 1)
    assert (await standby.health()).slots_allowed == 2
    script.let_go(0, 1)


@memory_only
async def test_the_queue_reads_ahead_as_if_it_was_made_with_the_number(make_queue, storage):
    """S3.7."""
    queue = make_queue(work=succeed)
    queue.set_max_concurrent_tasks(50)
    await queue.enqueue(Work(0))

    with patch.object(type(storage), "read_ahead", wraps=storage.read_ahead) as read:
        await queue.start()
        await queue.drain()

    assert read.call_args.args[1] == 200


@memory_only
async def test_a_number_ends_adaptive_concurrency(make_queue, clock):
    """S3.9, S14.9: also if an adjustment is due."""
    queue = make_queue(max_concurrent_tasks=AdaptiveConcurrency(1, 8))
    rounds = Rounds(queue, clock)
    await queue.start()
    await rounds.run()
    await queue.enqueue_all([Work(n) for n in range(20)])
    await queue.drain()

    queue.set_max_concurrent_tasks(10)
    await rounds.run(2)

    assert (await queue.health()).slots_allowed == 10
    assert [decision.after for decision in queue.concurrency_decisions] == [2]


@memory_only
async def test_a_number_that_is_set_during_an_adjustment_wins(make_queue, clock):
    """S3.9: `load` stands in for another thread."""

    def load():
        queue.set_max_concurrent_tasks(5)
        return SystemLoad(cpu=0, memory=0)

    queue = make_queue(work=succeed, max_concurrent_tasks=AdaptiveConcurrency(max_cpu=0.5, load=load))
    await queue.start()
    await queue.enqueue(Work(0))
    await advance(queue, clock, MINUTE)

    assert (await queue.health()).slots_allowed == 5


@memory_only
@pytest.mark.parametrize("value", [0, -1, 1_000_001, 2.0, "2", True, None])
async def test_a_bad_number_is_refused_as_by_the_constructor(make_queue, queue, value):
    """S3.9."""
    with pytest.raises((TypeError, ValueError)) as expected:
        make_queue(max_concurrent_tasks=value)

    with pytest.raises(expected.type, match=str(expected.value)):
        queue.set_max_concurrent_tasks(value)

    assert (await queue.health()).slots_allowed == 1


def test_a_blocking_queue_takes_only_a_number_and_only_until_it_is_closed():
    """S3.9."""
    with closing(BlockingQueue(MemoryQueueStorage())) as queue:
        queue.set_max_concurrent_tasks(3)
        with pytest.raises(TypeError, match="must be an int, not AdaptiveConcurrency"):
            queue.set_max_concurrent_tasks(AdaptiveConcurrency())
        assert queue.health().slots_allowed == 3

    with pytest.raises(QueueClosedError):
        queue.set_max_concurrent_tasks(2)
