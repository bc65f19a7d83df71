"""`reschedule` of single tasks and of schedules."""

from datetime import datetime

import attrs
import pytest

from durable_queue import TaskEnqueued, TaskNotFoundError, TaskStateError
from durable_queue.testing import FAKE_START, advance, run_until_idle
from tests.core.engine.common import (
    DAY,
    HOUR,
    MINUTE,
    TICK,
    assert_task,
    atomic_only,
    leave_running,
    memory_only,
    next_times,
    recorded,
    run_all,
    settle,
    started,
    task_in,
    tries,
)
from tests.core.engine.handlers import Counting, fail, succeed
from tests.helpers.support import Other, Work

# The time


@pytest.mark.parametrize("hours", [0, 1, 3])
@pytest.mark.parametrize("option", ["delay", "run_at"])
@pytest.mark.parametrize(
    "options", [{}, {"limit_by": lambda work: work.n, "max_concurrent": 1}], ids=["plain", "keyed"]
)
async def test_a_task_starts_at_its_new_time(queue, clock, notes, hours, option, options):
    """S6.12."""
    queue.register(Work, notes, **options)
    task_id = await queue.enqueue(Work(1), delay=2 * HOUR)
    await run_all(queue)

    time = {"delay": hours * HOUR, "run_at": clock.now() + hours * HOUR}[option]
    assert await queue.reschedule(task_id, **{option: time}) == task_id
    await advance(queue, clock, DAY)

    assert notes.ran == [(hours, 1)]


async def test_drain_does_not_wait_for_the_old_time(queue, notes):
    """S6.12."""
    queue.register(Work, notes)
    task_id = await queue.enqueue(Work(), delay=MINUTE)
    await run_all(queue)

    await queue.reschedule(task_id, delay=DAY)

    assert (await queue.drain(within=HOUR)).scheduled == 1


@pytest.mark.parametrize("state", ["pending", "waiting", "retryScheduled"])
async def test_nothing_but_the_time_changes(make_queue, clock, state):
    """S6.12: no attempt is used, no hold or dependency ends, and no event is sent."""
    queue = make_queue(work=succeed, other=fail)
    await queue.start()
    task_id = await task_in(state, queue, clock)
    await queue.hold(task_id)
    before = await queue.get_task(task_id)

    with queue.subscribe() as events:
        await queue.reschedule(task_id, delay=0)
        await queue.reschedule(task_id, delay=DAY)
        await run_until_idle(queue)

        assert events.take() == []
    assert await queue.get_task(task_id) == attrs.evolve(before, next_attempt_at=clock.now() + DAY)


@pytest.mark.parametrize("hours", [0, 1, 3])
@pytest.mark.parametrize("postpones", [False, True])
async def test_a_retry_or_a_postponed_task_moves_too(queue, clock, hours, postpones):
    """S6.12: it has started, so its expiry no longer counts."""
    starts = []

    async def handle(task, context):
        starts.append((clock.now() - FAKE_START, context.attempt))
        if len(starts) == 1 and postpones:
            context.postpone(delay=2 * HOUR)
        elif len(starts) == 1:
            raise RuntimeError

    queue.register(Work, handle, retry_policy=tries(2, 2 * HOUR))
    task_id = await queue.enqueue(Work(), expires_in=MINUTE)
    await run_all(queue)

    await queue.pause()
    await queue.reschedule(task_id, delay=hours * HOUR)
    assert_task(await queue.get_task(task_id), "retryScheduled", next_attempt_at=clock.now() + hours * HOUR)
    await queue.resume()
    await advance(queue, clock, DAY)

    assert starts[1:] == [(hours * HOUR, 1 if postpones else 2)]


async def test_a_closed_gate_stays_closed(queue, network, notes):
    """S6.12."""
    queue.register(Work, notes, requires=["network"])
    network.close()
    task_id = await queue.enqueue(Work(1), delay=HOUR)
    await run_all(queue)

    await queue.reschedule(task_id, delay=0)
    await queue.drain()
    assert notes.ran == []

    network.open()
    await queue.wait(task_id)


async def test_a_parked_task_keeps_its_new_time_for_the_program_that_can_run_it(make_queue, clock, notes):
    """S6.12."""
    task_id = await make_queue(work=notes).enqueue(Work(1))
    queue = make_queue(on_unknown_type="hold")
    await run_all(queue)

    await queue.reschedule(task_id, delay=HOUR)
    assert (await queue.get_task(task_id)).hold_reason == "parked"
    queue.register(Work, notes)
    await advance(queue, clock, DAY)

    assert notes.ran == [(1, 1)]


# Refusals


@pytest.mark.parametrize(
    ("state", "message"),
    [
        ("running", "is running, so it has no start time"),
        ("handed off", "is handed off, so it has no start time"),
        ("failed", "is failed.*retry it"),
        ("cancelled", "is cancelled.*retry it"),
        ("completed", "has completed.*enqueue a new one"),
    ],
)
async def test_a_refused_time_leaves_the_priority_too(make_queue, clock, state, message):
    """S6.12, S6.13."""
    queue = make_queue(work=succeed, other=fail)
    await queue.start()
    task_id = await task_in(state, queue, clock)
    before = await queue.get_task(task_id)

    with pytest.raises(TaskStateError, match=message):
        await queue.reschedule(task_id, delay=0, priority=5)
    if before.status.is_terminal:
        with pytest.raises(TaskStateError, match=message):
            await queue.reschedule(task_id, priority=5)

    assert await queue.get_task(task_id) == before
    await queue.stop(grace=0)


async def test_a_time_at_which_the_task_has_expired_is_refused(make_queue, clock):
    """S6.12."""
    queue = make_queue(work=succeed)
    task_id = await queue.enqueue(Work(), expires_in=HOUR)

    with pytest.raises(TaskStateError, match=r"expires at .* give an earlier time"):
        await queue.reschedule(task_id, delay=HOUR, priority=1)
    await queue.reschedule(task_id, delay=HOUR - TICK)
    clock.advance(HOUR)
    with pytest.raises(TaskStateError, match="expires at"):
        await queue.reschedule(task_id, run_at=FAKE_START)

    assert_task(await queue.get_task(task_id), "pending", priority=0, expires_at=FAKE_START + HOUR)


@memory_only
@pytest.mark.parametrize(
    "options",
    [
        {"delay": -1},
        {"delay": 366 * DAY},
        {"delay": "10m"},
        {"delay": False},
        {"run_at": datetime(2030, 1, 1)},  # noqa: DTZ001 - the mistake
        {"run_at": 5},
        {"delay": 0, "run_at": FAKE_START},
        {"priority": True},
        {"priority": 1.0},
        {"priority": 2**31},
    ],
    ids=str,
)
async def test_the_arguments_are_checked_as_those_of_enqueue(make_queue, options):
    queue = make_queue(work=succeed)
    with pytest.raises((TypeError, ValueError)) as expected:
        await queue.enqueue(Work(), **options)

    with pytest.raises(expected.type) as raised:
        await queue.reschedule(await queue.enqueue(Work()), **options)

    assert str(raised.value) == str(expected.value)


@memory_only
async def test_a_retry_of_a_delayed_task_names_reschedule(make_queue):
    queue = make_queue(work=succeed)

    with pytest.raises(TaskStateError, match="to start it sooner, reschedule it"):
        await queue.retry(await queue.enqueue(Work(), delay=HOUR))


async def test_a_call_needs_a_change_and_a_whole_id(make_queue):
    queue = make_queue(work=succeed)
    task_id = await queue.enqueue(Work())

    with pytest.raises(TypeError, match="give delay=, run_at= or priority="):
        await queue.reschedule(task_id)
    with pytest.raises(TaskNotFoundError, match="needs the whole id"):
        await queue.reschedule(task_id[-8:], delay=0)


# The order


@pytest.mark.parametrize("count", [6, pytest.param(100, marks=pytest.mark.medium)])
@pytest.mark.parametrize("options", [{}, {"limit_by": lambda work: work.n % 2, "max_concurrent": 1}])
async def test_a_busy_queue_follows_the_new_order(queue, clock, script, options, count):
    """S6.12, S6.13: also for the tasks that it has read ahead, and for those beyond."""
    queue.register(Work, script, **options)
    ids = await queue.enqueue_all([Work(n) for n in range(count)])
    script.hold(0)
    await queue.start()
    await script.reached(0)

    await queue.reschedule(ids[1], priority=-1)
    await queue.reschedule(ids[2], delay=HOUR)
    await queue.reschedule(ids[4], priority=1)
    await queue.reschedule(ids[-1], priority=2)
    script.let_go(0)
    await advance(queue, clock, HOUR)

    assert script.started == [0, count - 1, 4, 3, *range(5, count - 1), 1, 2]


async def test_a_task_that_is_due_again_has_its_old_place(queue):
    """S6.12."""
    order = recorded(queue)
    first, _ = await queue.enqueue_all([Work(1), Work(2)])

    await queue.reschedule(first, delay=HOUR, priority=-1)
    await queue.reschedule(first, delay=0, priority=0)
    await run_all(queue)

    assert order == [1, 2]


@pytest.mark.parametrize("end", ["complete", "fail", "postpone", "hand off", "stop"])
async def test_the_end_of_an_attempt_keeps_the_new_priority(queue, handler, end):
    """S6.13."""

    async def handle(task, context):
        await handler(task, context)
        if end == "fail":
            raise RuntimeError
        if end == "postpone":
            context.postpone(delay=HOUR)
        if end == "hand off":
            context.hand_off("r")

    queue.register(Work, handle, retry_policy=tries(2, HOUR))
    task_id = await queue.enqueue(Work())
    await queue.start()
    await handler.began.wait()

    await queue.reschedule(task_id, priority=7)
    if end == "stop":
        await queue.stop(grace=0)
    else:
        handler.released.set()
        await queue.drain()
    assert (await queue.get_task(task_id)).priority == 7

    if end == "hand off":
        await queue.reschedule(task_id, priority=8)
        await queue.fail_hand_off(task_id, "no", reference="r")
        assert_task(await queue.get_task(task_id), "retryScheduled", priority=8)


async def test_a_new_priority_does_not_hide_how_long_a_task_has_run(queue, clock, handler):
    """S6.13."""
    task_id, began = await started(queue, handler), clock.now()
    clock.advance(HOUR)

    await queue.reschedule(task_id, priority=1)

    assert (await queue.explain(task_id)).reasons[0].since == began
    handler.released.set()


async def test_a_recovery_keeps_the_new_priority(make_queue, storage):
    """S6.13."""
    queue = make_queue(work=succeed)
    task_id = await queue.enqueue(Work(), retry_policy=tries(2, HOUR))
    await leave_running(storage, task_id)

    await queue.reschedule(task_id, priority=7)
    await queue.start()

    assert_task(await queue.get_task(task_id), "retryScheduled", priority=7)


# Schedules


async def test_extra_runs_have_their_own_keys_and_leave_the_plan(queue, clock, notes, caplog):
    """S6.14: even at the instant of a planned run."""
    queue.register(Work, notes)
    planned = await queue.schedule("a@b", Work(1), every=HOUR, priority=3)
    before = await queue.get_task(planned.task_id)
    clock.advance(HOUR)

    with queue.subscribe(TaskEnqueued) as events:
        extras = [await queue.reschedule(planned.task_id, delay=0) for _ in range(2)]
        assert [event.task_id for event in events.take()] == extras

    assert (await queue.schedules(), await queue.get_task(planned.task_id)) == ([planned], before)
    assert_task(await queue.get_task(extras[0]), "pending", priority=3, schedule=None)
    await queue.start()
    await advance(queue, clock, HOUR)
    assert notes.ran == [(1, 1), (1, 1), (1, 1), (2, 1)]
    assert len(set(notes.keys)) == 4
    assert (await next_times(queue), caplog.messages) == ({"a@b": 3}, [])


async def test_a_past_run_leads_to_the_next_one(queue, clock, notes):
    """S6.14."""
    queue.register(Work, notes)
    first = await queue.schedule("inbox", Work(), every=HOUR)
    await queue.start()
    await advance(queue, clock, HOUR)

    with pytest.raises(TaskStateError, match="look up the schedule's next run"):
        await queue.reschedule(first.task_id, delay=0)


async def test_an_extra_run_starts_at_once_with_the_call_of_the_next_run(queue, clock, notes):
    """S6.14."""
    queue.register(Work, notes)
    planned = await queue.schedule("hourly", lambda at: Work((at - FAKE_START) // HOUR), every=HOUR)
    await run_all(queue)

    await queue.wait(await queue.reschedule(planned.task_id, delay=0))
    await advance(queue, clock, 2 * HOUR)

    assert notes.ran == [(0, 1), (1, 1), (2, 2)]


@atomic_only
async def test_an_extra_run_expires_counted_from_the_call(queue, clock):
    """S6.14."""
    queue.register(Work, succeed)
    planned = await queue.schedule("daily", Work(), every=DAY, expires_in=HOUR)
    extra = await queue.reschedule(planned.task_id, delay=0)
    await queue.start(paused=True)

    await advance(queue, clock, HOUR)

    assert_task(await queue.get_task(extra), "cancelled", error_type="TaskExpiredError")
    assert await queue.schedules() == [planned]


async def test_a_planned_run_waits_for_the_retry_of_an_extra_run(queue, clock):
    """S6.14, S18.3."""
    counting = Counting({0: 1})
    queue.register(Work, counting, max_concurrent=1, retry_policy=tries(2, DAY))
    planned = await queue.schedule("hourly", Work(0), every=HOUR)
    extra = await queue.reschedule(planned.task_id, delay=0)
    await queue.start()
    await advance(queue, clock, HOUR)
    assert counting.starts == [0]

    await queue.reschedule(extra, delay=0)
    await queue.drain()

    assert counting.starts == [0, 0, 0]


@pytest.mark.parametrize(
    "options", [{"delay": 1}, {"run_at": FAKE_START}, {"priority": 1}, {"delay": 0, "priority": 1}], ids=str
)
async def test_a_next_run_takes_nothing_else(make_queue, options):
    """S6.14."""
    queue = make_queue(work=succeed)
    planned = await queue.schedule("hourly", Work(), every=HOUR)
    before = await queue.get_tasks()

    with pytest.raises(TaskStateError, match=r"only a delay of 0.*calling schedule again"):
        await queue.reschedule(planned.task_id, **options)

    assert await queue.get_tasks() == before


async def test_a_held_or_parked_schedule_gets_no_extra_run(make_queue, clock):
    """S6.14."""
    declaring, queue = make_queue(work=succeed, other=succeed), make_queue(on_unknown_type="hold")
    held = await declaring.schedule("held", Work(), every=HOUR)
    parked = await declaring.schedule("parked", Other(), every=HOUR)
    await queue.hold(held.task_id)
    await queue.start()
    await advance(queue, clock, HOUR)

    with pytest.raises(TaskStateError, match=r"is held.*release"):
        await queue.reschedule(held.task_id, delay=0)
    with pytest.raises(TaskStateError, match=r"is parked.*start a program"):
        await queue.reschedule(parked.task_id, delay=0)

    assert len(await queue.get_tasks()) == 2


# The advice to retry


@memory_only
async def test_explain_says_that_a_retry_drops_the_time(make_queue, clock):
    """S6.15: for the task and for its dependent, and only while that time is still to come."""
    queue = make_queue(work=succeed)
    mail = await queue.enqueue(Work(), delay=DAY)
    dependent = await queue.enqueue(Work(), depends_on=[mail])
    await queue.cancel(mail)
    planned = f"planned for {clock.now() + DAY:%Y-%m-%d %H:%M:%S} UTC, but a retry makes it due at once."

    assert str(await queue.explain(mail)).endswith(f"It was {planned}")
    assert str(await queue.explain(dependent)).endswith(f"The task to retry was {planned}")
    assert (await queue.explain(mail)).dropped_start == clock.now() + DAY
    clock.advance(DAY)
    assert "at once" not in str(await queue.explain(mail))


@memory_only
async def test_explain_is_silent_about_a_time_that_a_retry_keeps(make_queue):
    """S6.15."""
    queue = make_queue(work=succeed)
    first = await queue.enqueue(Work())
    mail = await queue.enqueue(Work(), depends_on=[first], delay=DAY)
    await queue.cancel(first)

    assert "at once" not in str(await queue.explain(mail))


@memory_only
async def test_an_extra_run_obeys_the_limit_of_its_type(make_queue, handler):
    """S6.14."""
    queue = make_queue(max_concurrent_tasks=2)
    await started(queue, handler, max_concurrent=1)
    planned = await queue.schedule("hourly", Work(0), every=HOUR)

    extra = await queue.reschedule(planned.task_id, delay=0)
    await settle()
    starts = handler.starts
    handler.released.set()

    assert starts == 1
    assert_task(await queue.wait(extra), "completed")
