"""Limits of a type and holds (S14.1, S14.2, S14.7, S14.8)."""

import pytest

from durable_queue import DrainResult, ManualGate, TaskNotFoundError, TaskStatus
from durable_queue.testing import advance, crash
from tests.core.engine.common import (
    MINUTE,
    SECOND,
    assert_task,
    memory_only,
    recorded,
    run_all,
    settle,
    submit,
    tries,
)
from tests.core.engine.handlers import Handler, fail, hand_off, succeed
from tests.helpers.support import Anything, Other, Work


async def rested(queue, handler, starts):
    """Wait until a handler has been called so often, and then until the queue has nothing more to do."""
    while handler.starts < starts:
        await settle()
    await settle()


async def test_no_more_tasks_of_a_type_run_at_once_than_it_may_have(make_queue):
    """S14.1: with four slots and a limit of two, two of the type run, and another type takes the other slots."""
    queue, limited, free = make_queue(max_concurrent_tasks=4), Handler(), Handler()
    queue.register(Work, limited, max_concurrent=2)
    queue.register(Other, free)
    await queue.enqueue_all([Work(n) for n in range(5)], priority=1)
    await queue.enqueue_all([Other(n) for n in range(5)])
    await queue.start()
    await rested(queue, free, 2)

    assert (limited.starts, free.starts) == (2, 2)

    limited.released.set()
    await rested(queue, limited, 5)
    # The three slots of the other type are all that is left to it.
    assert free.starts == 4
    free.released.set()
    assert await queue.drain() == DrainResult(scheduled=0, waiting=0, handed_off=0, held=0)
    assert free.starts == 5


async def test_a_place_becomes_free_whichever_write_holds_the_outcome(make_queue):
    """S14.1: more tasks end at once than one write takes; the one whose place is waited for is among the last."""
    queue, free, limited = make_queue(max_concurrent_tasks=350), Handler(), Handler()
    queue.register(Work, free)
    queue.register(Other, limited, max_concurrent=1)
    await queue.enqueue_all([Work(n) for n in range(300)])
    await queue.enqueue_all([Other(n) for n in range(2)])
    await queue.start()
    await rested(queue, limited, 1)
    free.released.set()
    limited.released.set()
    assert await queue.drain() == DrainResult(scheduled=0, waiting=0, handed_off=0, held=0)
    assert limited.starts == 2


async def test_a_task_that_is_handed_off_leaves_its_place_to_the_next(make_queue):
    """S14.1: outside work takes no slot of the type either."""
    queue = make_queue(max_concurrent_tasks=4)
    queue.register(Work, hand_off, max_concurrent=1)
    await queue.enqueue_all([Work(n) for n in range(3)])
    assert (await run_all(queue)).handed_off == 3


@pytest.mark.slow
async def test_a_backlog_that_has_to_wait_blocks_no_other_type_and_keeps_its_order(queue):
    """S14.2: behind over 500 tasks of higher priority that must wait, another type starts at once."""
    gate = ManualGate(is_open=False)
    queue.add_gate("gate", gate)
    order, other = recorded(queue, requires=["gate"]), recorded(queue, Other)
    await queue.enqueue_all([Work(n) for n in range(520)], priority=5)
    await queue.enqueue(Work(-1), priority=9)
    await queue.start()
    await queue.wait(await queue.enqueue(Other(7)))
    assert (order, other) == ([], [7])
    gate.open()
    await queue.drain()
    assert order == [-1, *range(520)]


@pytest.mark.parametrize("later", [[], [1]], ids=["alone", "before a later task"])
async def test_what_has_to_wait_is_not_asked_for_again_and_again(make_queue, flaky, clock, later):
    """S14.2, S3.4: a task that is overdue behind a closed gate costs nothing, whatever the storage can tell."""
    queue = make_queue(storage=flaky)
    queue.add_gate("gate", ManualGate(is_open=False))
    queue.register(Work, succeed, requires=["gate"])
    order = recorded(queue, Other)
    await queue.enqueue(Work(), delay=SECOND)
    await queue.enqueue_all([Other(n) for n in later], delay=3600 * SECOND)
    await queue.start()
    await advance(queue, clock, 10 * SECOND)
    flaky.calls.clear()
    await advance(queue, clock, 3580 * SECOND)
    assert not {"get_ready", "get_ready_types", "get_next_wake_at"} & flaky.calls.keys()
    await advance(queue, clock, 10 * SECOND)

    assert order == later


async def test_an_overdue_retry_that_has_to_wait_does_not_hide_the_next_due_time(queue, clock):
    """S14.2: the storage names its time first, and another type is due later; that one starts on time."""
    gate = ManualGate()
    queue.add_gate("gate", gate)

    queue.register(Work, fail, requires=["gate"], retry_policy=tries(9, SECOND))
    order = recorded(queue, Other)
    await queue.enqueue(Work())
    await queue.enqueue(Other(1), delay=10 * SECOND)
    await run_all(queue)
    gate.close()
    await advance(queue, clock, 9.5 * SECOND)
    assert order == []
    await advance(queue, clock, SECOND)

    assert order == [1]


async def test_a_held_task_starts_at_its_place_once_it_is_released(queue):
    """S14.7: status and place stay; hold and release say how many they have changed."""
    order = recorded(queue)
    ids = await queue.enqueue_all([Work(n) for n in range(4)])
    assert [await queue.hold(ids[0]), await queue.hold(ids[0])] == [1, 0]
    assert_task(await queue.get_task(ids[0]), "pending", held=True)
    await queue.start(paused=True)
    assert await queue.release(ids[0]) == 1
    await queue.hold(ids[1])
    await queue.resume()
    assert (await queue.drain()).held == 1
    assert order == [0, 2, 3]
    assert [await queue.release(ids[1]), await queue.release(ids[1])] == [1, 0]
    await queue.drain()

    assert order == [0, 2, 3, 1]


async def test_a_group_is_held_and_released_as_one(queue):
    """S14.7: its active members, whatever their status, and no other task."""
    order = recorded(queue)
    done = await queue.enqueue(Work(0), group="g")
    await queue.start()
    await queue.wait(done)
    await queue.pause()
    await queue.enqueue_chain([Work(1), Work(2)], group="g")
    await queue.enqueue(Work(3))
    assert await queue.hold(group="g") == 2
    await queue.enqueue(Work(4), group="g")
    await queue.resume()
    await queue.drain()
    assert order == [0, 3, 4]
    assert await queue.release(group="g") == 2
    await queue.drain()

    assert order == [0, 3, 4, 1, 2]


async def test_a_hold_survives_a_crash_and_what_is_held_still_expires(make_queue, clock):
    """S14.7: the next queue does not start the task either, and cancels it when its time is over."""
    queue = make_queue(work=succeed)
    await queue.start()
    await queue.pause()
    kept = await queue.enqueue(Work(1))
    late = await queue.enqueue(Work(2), expires_in=10 * SECOND)
    await queue.hold(kept)
    await queue.hold(late)
    await crash(queue)
    queue = make_queue()
    order = recorded(queue)
    assert (await run_all(queue)).held == 2
    clock.advance(10 * SECOND)
    # A storage of thirteen methods does not answer for expiries; there it is noticed when the task would start.
    await queue.release(late)
    await queue.drain()

    assert_task(await queue.get_task(late), "cancelled")
    assert order == []


async def test_a_running_task_goes_on_when_it_is_held_and_its_retry_waits(queue, handler):
    """S14.7: the hold is for the next start."""

    async def fail_once(task, context):
        await handler(task, context)
        if context.attempt == 1:
            raise ValueError

    task_id = await submit(queue, fail_once, retry_policy=tries(3))
    await handler.began.wait()
    assert await queue.hold(task_id) == 1
    handler.released.set()
    assert (await queue.drain()).held == 1
    task = await queue.get_task(task_id)
    assert (task.status, task.attempts, handler.starts) == (TaskStatus.RETRY_SCHEDULED, 1, 1)
    await queue.release(task_id)

    assert (await queue.wait(task_id)).attempts == 2


@memory_only
async def test_hold_says_what_is_wrong(queue):
    """S14.7: an unknown id, and neither or both of id and group."""
    for verb in (queue.hold, queue.release):
        with pytest.raises(TaskNotFoundError, match="no-such-task"):
            await verb("no-such-task")
        with pytest.raises(TypeError, match="group="):
            await verb()
        with pytest.raises(TypeError, match="group="):
            await verb("a", group="b")


async def test_a_terminal_task_cannot_be_held(queue):
    """S14.7: it is left alone, like one that is cancelled twice."""
    queue.register(Work, succeed)
    task_id = await queue.enqueue(Work())
    await queue.cancel(task_id)
    before = await queue.get_task(task_id)
    assert await queue.hold(task_id) == 0
    assert await queue.get_task(task_id) == before


async def test_a_slot_that_becomes_free_during_a_look_is_not_overlooked(make_queue, flaky):
    """S14.2: the attempt ends while the storage is asked what else could start."""
    queue, first = make_queue(storage=flaky, max_concurrent_tasks=3), Handler()
    runs = []

    async def work(task, context):
        runs.append(task.n)
        if task.n == 0:
            await first(task, context)

    queue.register(Work, work, max_concurrent=1)
    await queue.enqueue(Work(0))
    await queue.start()
    await first.began.wait()
    look = flaky.gate("get_ready_types")
    await queue.enqueue(Work(1))
    await look.reached()
    first.released.set()
    await settle()
    look.release()
    await queue.drain()

    assert runs == [0, 1]


async def test_a_task_that_becomes_due_as_the_one_before_ends_is_not_forgotten(make_queue, clock, handler):
    """S14.2, S3.4: an end that the look for ready tasks has just missed makes the queue look again."""
    queue = make_queue(max_concurrent_tasks=2)
    queue.register(Work, handler, max_concurrent=1)
    await queue.enqueue(Work(), delay=MINUTE)
    await queue.enqueue(Work(), delay=2 * MINUTE)
    await queue.start()
    clock.advance(MINUTE)
    await handler.began.wait()
    clock.advance(MINUTE)
    handler.released.set()
    await queue.drain()
    assert handler.starts == 2


async def test_several_types_share_a_limit(make_queue, script):
    """S14.1: the task that waits for it holds no slot."""
    queue = make_queue(work=script, other=script, max_concurrent_tasks=2)
    queue.register(Anything, lambda task, context: "free")
    queue.add_concurrency_limit("gpu", 1, types=[Work, "other"])
    with pytest.raises(ValueError, match="already"):
        queue.add_concurrency_limit("gpu", 2, types=[Work])
    script.hold(1)
    _, second, third = await queue.enqueue_all([Work(1), Other(2), Anything()])
    await queue.start()
    assert (await queue.result(third), script.started) == ("free", [1])
    assert "the limit 'gpu', under which 1 may run at once" in str(await queue.explain(second))
    script.let_go(1)
    assert await queue.result(second) == 2
