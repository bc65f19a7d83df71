"""Schedules: what runs again and again, through changes, missed times and moved clocks (S18)."""

import asyncio
import sys

import pytest

from durable_queue import (
    BlockingQueue,
    MemoryQueueStorage,
    PayloadError,
    QueueInUseError,
    UnknownTaskTypeError,
    task,
)
from durable_queue.testing import FAKE_START, advance, simulate
from tests.core.engine.common import (
    DAY,
    HOUR,
    MINUTE,
    NOW,
    SECOND,
    assert_task,
    in_process,
    memory_only,
    next_times,
    pending,
    registered,
    run_all,
    tries,
)
from tests.core.engine.handlers import Counting, fail, succeed
from tests.helpers.support import Anything, Other, Work, assert_untouched


@pytest.fixture
async def hourly(queue, notes):
    """An hourly schedule of `Work(1)` in `queue`, handled by `notes`."""
    queue.register(Work, notes)
    return await queue.schedule("hourly", Work(1), every=HOUR)


async def test_a_task_runs_again_and_again_at_its_planned_times(queue, clock, notes):
    """S18.1, S18.4, S18.8: one run is planned at any time, each an hour after the one before, with a key of its own."""
    queue.register(Work, notes)

    made = await queue.schedule("hourly", Work(1), every=HOUR, priority=3)

    assert (made.name, made.rule.every, made.next_at) == ("hourly", HOUR, FAKE_START + HOUR)
    assert (made.task_type, made.held) == ("work", False)
    assert await queue.schedules() == [made]
    await queue.start()
    await advance(queue, clock, HOUR - SECOND)
    assert notes.ran == []
    await advance(queue, clock, 2 * HOUR)
    assert notes.ran == [(1.0, 1), (2.0, 1)]
    assert notes.keys == [f"hourly@2030-01-01T0{hour}:00:00.000000+00:00" for hour in (1, 2)]
    [run] = await pending(queue)
    assert (run.next_attempt_at, run.priority) == (FAKE_START + 3 * HOUR, 3)


@memory_only
async def test_a_cron_expression_runs_at_the_times_of_its_zone(queue, clock, notes):
    """S18.1, S18.5: three o'clock in Berlin is two o'clock in UTC in January."""
    queue.register(Work, notes)
    await queue.schedule("nightly", Work(), cron="0 3 * * *", timezone="Europe/Berlin")
    await queue.start()
    await advance(queue, clock, 2 * DAY)
    assert notes.ran == [(2.0, 0), (26.0, 0)]
    assert await next_times(queue) == {"nightly": 50.0}


async def test_schedules_are_listed_by_their_next_time(make_queue):
    """S18.1: each name once, the next to run first."""
    queue = registered(make_queue(), None)
    await queue.enqueue(Work(), delay=MINUTE)
    await queue.schedule("late", Work(), every=2 * HOUR)
    await queue.schedule("soon", Other(), every=HOUR)
    listed = [(one.name, one.task_type) for one in await queue.schedules()]
    assert listed == [("soon", "other"), ("late", "work")]


async def test_what_is_made_at_one_instant_starts_in_the_order_of_making(make_queue, clock, notes):
    """S3.1, S18.1: also in later rounds, and whatever the ids are."""
    falling = map(str, range(999, 0, -1))
    queue = make_queue(work=notes, max_concurrent_tasks=1, id_generator=falling.__next__)
    await queue.enqueue(Work(0), delay=HOUR)
    for number in range(1, 5):
        await queue.schedule(f"hourly {number}", Work(number), every=HOUR)
    await queue.enqueue(Work(5), delay=HOUR)

    await queue.start()
    await advance(queue, clock, 3 * HOUR)

    assert [number for _, number in notes.ran] == [0, 1, 2, 3, 4, 5, 1, 2, 3, 4, 1, 2, 3, 4]


async def test_a_run_is_listed_after_the_one_before_it(make_queue):
    """S18.6: also if two queues, which each count for themselves, make them at one instant."""
    first, second = (make_queue(id_generator=lambda name=name: name) for name in "yz")
    for queue in first, second:
        registered(queue, None)
    await first.enqueue(Work())
    runs = [(await second.schedule("hourly", Work(), every=HOUR)).task_id]

    for queue in second, second, first, first, second:
        await queue.cancel(runs[-1])
        runs += [schedule.task_id for schedule in await queue.schedules()]

    assert [task.id for task in await first.get_tasks()] == ["y", *runs]


async def test_another_task_takes_the_place_of_the_next_run_at_its_time(queue, clock, notes, hourly):
    """S18.2: type, payload and options are replaced in one step, the time stays; the same call changes nothing."""
    queue.register(Anything, notes, retry_policy=tries(2, SECOND))
    clock.advance(HOUR / 2)

    second = await queue.schedule("hourly", Anything("new"), every=HOUR, priority=1, expires_in=MINUTE)

    assert (second.next_at, second.task_id, second.task_type) == (hourly.next_at, hourly.task_id, "anything")
    [run] = await queue.get_tasks()
    assert (run.payload, run.priority, run.retry_policy.max_attempts) == ({"value": "new"}, 1, 2)
    assert run.expires_at == FAKE_START + HOUR + MINUTE
    clock.advance(MINUTE)
    assert (
        await queue.schedule("hourly", Anything("new"), every=HOUR, priority=1, expires_in=MINUTE) == second
    )
    assert await queue.get_tasks() == [run]

    await queue.start()
    await advance(queue, clock, 2 * HOUR)
    assert notes.ran == [(1.0, "new"), (2.0, "new")]


async def test_another_rule_begins_anew(queue, clock, notes, hourly):
    """S18.2: the next time is the first of the new rule, and the old one's does not come."""
    clock.advance(HOUR / 2)
    await queue.schedule("hourly", Work(1), every=2 * HOUR)
    assert await next_times(queue) == {"hourly": 2.5}
    await queue.start()
    await advance(queue, clock, 2 * HOUR)
    assert notes.ran == [(2.5, 1)]


async def test_missed_runs_are_made_up_for_by_one(queue, make_queue, clock, notes, hourly):
    """S18.3: a fixed call runs once after a downtime, under the latest missed time."""
    await queue.close()
    clock.advance(5.25 * HOUR)
    queue = make_queue(work=notes)
    await queue.schedule("hourly", Work(1), every=HOUR)
    await run_all(queue)
    assert notes.ran == [(5.25, 1)]
    assert notes.keys == ["hourly@2030-01-01T05:00:00.000000+00:00"]
    assert await next_times(queue) == {"hourly": 6.0}


async def test_a_clock_that_is_set_back_repeats_no_time(queue, clock, notes, hourly):
    """S18.4: the next run stays where it was planned; a clock set forward leaves out what it jumped over."""
    await queue.start()
    await advance(queue, clock, HOUR)
    clock.set(FAKE_START + HOUR / 2)
    await advance(queue, clock, HOUR)
    assert await next_times(queue) == {"hourly": 2.0}
    clock.set(FAKE_START + 9.5 * HOUR)
    await advance(queue, clock, HOUR)
    assert notes.ran == [(1.0, 1), (9.5, 1), (10.0, 1)]


@memory_only
@pytest.mark.parametrize(
    ("arguments", "options", "error", "message"),
    [
        (("", Work()), {"every": HOUR}, ValueError, "name must not be blank"),
        (("x" * 501, Work()), {"every": HOUR}, ValueError, "1 to 500 characters"),
        (("job", Work()), {}, ValueError, "a schedule needs every= or cron="),
        (("job", Work()), {"every": HOUR, "timezone": "UTC"}, ValueError, "timezone= says how cron= is read"),
        (("job", Work()), {"every": "60"}, TypeError, "every must be a timedelta"),
        (("job", Work()), {"cron": "often"}, ValueError, "must have five fields"),
        (("job", Work()), {"every": HOUR, "priority": "high"}, ValueError, "priority must be an int"),
        (("job", Work()), {"every": HOUR, "group": "mine"}, TypeError, "unexpected keyword argument 'group'"),
        (("job", Work), {"every": HOUR}, UnknownTaskTypeError, "Work is a class; enqueue an instance"),
        (("job", Other()), {"every": HOUR}, UnknownTaskTypeError, "Other is not registered"),
        (("job", lambda at: Other()), {"every": HOUR}, UnknownTaskTypeError, "Other is not registered"),
        (("job", lambda at: Anything(1j)), {"every": HOUR}, PayloadError, "complex"),
        (("job", succeed), {"every": HOUR}, TypeError, "must be a plain function"),
    ],
)
async def test_a_schedule_that_makes_no_sense_is_refused(queue, notes, arguments, options, error, message):
    """S18.1, S2.2: the caller gets a clear error and nothing is stored."""
    queue.register(Work, notes)
    queue.register(Anything, notes)
    with pytest.raises(error, match=message):
        await queue.schedule(*arguments, **options)
    await assert_untouched(queue)


@in_process
async def test_only_the_consumer_changes_schedules(queue, make_queue, hourly):
    """S18.2, S7.13: a second queue can list them, and is refused where it would change one."""
    other = make_queue(work=succeed)
    await queue.start()
    assert await next_times(other) == {"hourly": 1.0}
    with pytest.raises(QueueInUseError):
        await other.schedule("hourly", Work(), every=DAY)
    with pytest.raises(QueueInUseError):
        await other.unschedule("hourly")
    assert await next_times(queue) == {"hourly": 1.0}


def failing_at_two(at):
    """Make the task of a planned time, except that of the second hour."""
    if at == FAKE_START + 2 * HOUR:
        raise OSError("no such day")
    return Anything((at - FAKE_START) / HOUR)


@pytest.fixture
async def unmade(queue, clock, notes):
    """The next run of an hourly schedule, whose function has raised for it."""
    queue.register(Anything, notes)
    await queue.schedule("hourly", failing_at_two, every=HOUR)
    await queue.start()
    await advance(queue, clock, HOUR)
    [run] = await pending(queue)
    return run


async def test_a_run_that_fails_does_not_end_its_schedule(queue, clock):
    """S18.6: nor does a retry of it, on its own or by hand, plan another one."""
    queue.register(Work, fail, retry_policy=tries(2, MINUTE))
    first = await queue.schedule("hourly", Work(), every=HOUR)
    await queue.start()
    await advance(queue, clock, HOUR + 2 * MINUTE)
    assert_task(await queue.get_task(first.task_id), "failed")
    await queue.retry(first.task_id)
    await advance(queue, clock, 2 * MINUTE)
    assert_task(await queue.get_task(first.task_id), "failed")
    assert await next_times(queue) == {"hourly": 2.0}
    assert len(await pending(queue)) == 1


async def test_a_run_that_is_retried_long_after_is_no_schedule_of_its_own(queue, clock):
    """S18.6: it runs once more, also when the runs that came after it are deleted."""
    counting = Counting(fails={1: 1})
    queue.register(Work, counting)
    first = await queue.schedule("hourly", Work(1), every=HOUR)
    await queue.start()
    await advance(queue, clock, 2 * HOUR)
    assert await queue.purge() == 1
    await queue.retry(first.task_id)
    await advance(queue, clock, 2 * HOUR)
    assert len(counting.starts) == 5
    assert len(await pending(queue)) == 1


async def test_cancelling_the_next_run_leaves_out_that_one(queue, clock, notes, hourly):
    """S18.6: the run after it is stored in the same step, the queue running or not."""
    await queue.cancel(hourly.task_id)
    assert await next_times(queue) == {"hourly": 2.0}
    await queue.start()
    [second] = await queue.schedules()
    await queue.cancel(second.task_id)
    await advance(queue, clock, 3 * HOUR)
    assert notes.ran == [(3.0, 1)]


async def test_a_run_that_is_too_late_is_left_out(queue, clock, notes):
    """S18.6: with `expires_in` a run that could not start in time is cancelled, and the schedule goes on."""
    queue.register(Work, notes)
    first = await queue.schedule("hourly", Work(1), every=HOUR, expires_in=MINUTE)
    clock.advance(HOUR + MINUTE)
    await run_all(queue)
    assert_task(await queue.get_task(first.task_id), "cancelled", error_type="TaskExpiredError")
    assert notes.ran == []
    [run] = await pending(queue)
    assert (run.next_attempt_at, run.expires_at) == (FAKE_START + 2 * HOUR, FAKE_START + 2 * HOUR + MINUTE)
    await advance(queue, clock, HOUR)
    assert notes.ran == [(2.0, 1)]


@pytest.mark.parametrize("times", [{"every": DAY}, {"cron": "0 0 * * *"}], ids=["every", "cron"])
@pytest.mark.parametrize(
    ("back_at", "runs"),
    [(3 * DAY + HOUR, [73.0, 96.0]), (3 * DAY + 12 * HOUR, [96.0])],
    ids=["in time", "late"],
)
async def test_a_missed_time_that_has_not_expired_runs_after_an_expired_one(
    queue, clock, notes, times, back_at, runs
):
    """S18.3: the computer is off for three days."""
    queue.register(Work, notes)
    await queue.schedule("daily", Work(1), expires_in=12 * HOUR, **times)
    clock.advance(back_at)

    await queue.start()
    await advance(queue, clock, 4 * DAY - back_at)

    assert notes.ran == [(hour, 1) for hour in runs]
    assert notes.keys[0].startswith(f"daily@2030-01-0{6 - len(runs)}T00:00")
    assert (await queue.counts())["cancelled"] == 1


@memory_only
async def test_a_cancelled_run_is_not_made_up_for(queue, clock, notes):
    """S18.3, S18.6: it would have expired at the start."""
    queue.register(Work, notes)
    daily = await queue.schedule("daily", Work(1), every=DAY, expires_in=12 * HOUR)
    clock.advance(3 * DAY + HOUR)

    await queue.cancel(daily.task_id)
    await run_all(queue)

    assert (notes.ran, await next_times(queue)) == ([], {"daily": 96.0})


def test_work_until_done_makes_up_for_a_time_at_once():
    """S18.3."""
    with simulate() as clock, BlockingQueue(MemoryQueueStorage(), start=False) as queue:
        queue.register(Work, succeed)
        queue.schedule("daily", Work(), every=DAY, expires_in=12 * HOUR)
        clock.advance(3 * DAY + HOUR)
        queue.enqueue(Work(), delay=HOUR)

        queue.work_until_done()

        starts = sorted(one.started_at - FAKE_START for one in queue.get_tasks(status="completed"))
        assert starts == [3 * DAY + HOUR, 3 * DAY + 2 * HOUR]


@memory_only
@pytest.mark.parametrize("limit", ["expires_in", "try_for"])
async def test_a_limit_of_a_scheduled_call_is_sent_to_schedule(queue, limit):
    """A function around the call would count the time from its own late start."""
    function = task(lambda: None, type="nothing")
    queue.register(function)
    with pytest.raises(ValueError, match=f"give {limit}= to schedule"):
        await queue.schedule("daily", function.bind().options(**{limit: HOUR}), every=DAY)


async def test_a_run_that_is_put_back_is_not_planned_twice(make_queue, clock, handler, notes):
    """S18.6: a stop with a grace puts it back; it runs again, and the schedule has one next run."""
    queue = make_queue(work=handler)
    first = await queue.schedule("hourly", Work(1), every=HOUR)
    await queue.start()
    clock.advance(HOUR)
    await handler.began.wait()

    assert await queue.stop(grace=NOW) == [first.task_id]

    assert len(await pending(queue)) == 2
    assert await next_times(queue) == {"hourly": 2.0}
    await queue.close()
    queue = make_queue(work=notes)
    await run_all(queue)
    assert notes.ran == [(1.0, 1)]
    assert len(await pending(queue)) == 1


async def test_unschedule_ends_the_schedule_and_not_the_run_that_has_started(queue, clock, handler):
    """S18.6: the next run is cancelled and nothing follows; a name that is not there is no error."""
    queue.register(Work, handler)
    first = await queue.schedule("hourly", Work(), every=HOUR)
    await queue.schedule("other", Work(), every=DAY)
    await queue.start()
    clock.advance(HOUR)
    await handler.began.wait()

    assert await queue.unschedule("hourly")
    assert not await queue.unschedule("hourly")

    assert await next_times(queue) == {"other": 24.0}
    handler.released.set()
    assert_task(await queue.wait(first.task_id), "completed")
    await advance(queue, clock, 5 * HOUR)
    assert (handler.starts, len(await pending(queue))) == (1, 1)


async def test_holding_the_next_run_holds_the_schedule(queue, clock, notes, hourly):
    """S18.6: nothing runs until it is released, whatever the program repeats at its start; then once."""
    await queue.start()
    await queue.hold(hourly.task_id)
    assert (await queue.schedule("hourly", Work(2), every=HOUR)).held
    await advance(queue, clock, 3.5 * HOUR)
    assert notes.ran == []
    await queue.release(hourly.task_id)
    await queue.drain()
    assert notes.ran == [(3.5, 2)]
    assert await next_times(queue) == {"hourly": 4.0}


async def test_a_function_makes_the_task_of_each_planned_time(make_queue, clock, notes):
    """S18.7: it is called with the time of the run; a program that has not passed it parks the next."""

    def report(at):
        return Anything((at - FAKE_START) / HOUR)

    queue = make_queue()
    queue.register(Anything, notes)
    await queue.schedule("hourly", report, every=HOUR)
    await queue.start()
    await advance(queue, clock, 2 * HOUR)
    await queue.close()
    queue = make_queue()
    queue.register(Anything, notes)
    await queue.start()
    await advance(queue, clock, 2 * HOUR)
    assert notes.ran == [(1.0, 1.0), (2.0, 2.0), (3.0, 3.0)]
    [parked] = await pending(queue)
    assert "this program has not passed" in str(await queue.explain(parked.id))

    await queue.schedule("hourly", report, every=HOUR)
    await advance(queue, clock, HOUR)
    await queue.schedule("hourly", Anything("fixed"), every=HOUR)
    await advance(queue, clock, 2 * HOUR)

    assert notes.ran[3:] == [(4.0, 4.0), (5.0, 5.0), (6.0, "fixed"), (7.0, "fixed")]


@memory_only
async def test_a_function_that_raises_no_ordinary_error_stops_nothing(queue, clock, notes):
    """S18.7: a cancelled future, asked for its result, raises what would end a task of the event loop."""

    def report(at):
        if at > FAKE_START + HOUR:
            raise asyncio.CancelledError
        return Anything("first")

    queue.register(Anything, notes)
    await queue.schedule("hourly", report, every=HOUR)
    await queue.start()
    await advance(queue, clock, 2 * HOUR)
    assert notes.ran == [(1.0, "first")]
    assert len(await queue.dead_letters()) == 1
    with pytest.raises(RuntimeError, match="raised CancelledError"):
        await queue.schedule("daily", report, every=24 * HOUR)


async def test_a_held_run_stays_held_although_its_function_had_failed(queue, unmade):
    """S14.7, S18.6: the program that repeats its call of `schedule` does not release it."""
    await queue.hold(unmade.id)
    assert (await queue.schedule("hourly", Anything("fixed"), every=HOUR)).held


async def test_scheduling_again_drops_the_failures_of_the_next_run(queue, make_queue, clock, notes, unmade):
    """S18.7, S16.4: also those that a parked run keeps for later; no run after it inherits them."""
    await queue.close()
    unknowing = make_queue(on_unknown_type="hold")
    await unknowing.start()
    await advance(unknowing, clock, HOUR)
    assert [run.held for run in await pending(unknowing)] == [True]
    await unknowing.close()
    queue = make_queue()
    queue.register(Anything, notes)
    await queue.schedule("hourly", Anything("fixed"), every=HOUR)
    [run] = await pending(queue)
    assert (run.held, run.last_failure, run.failures) == (False, None, ())


async def test_a_schedule_is_parked_while_its_next_time_is_unknown(queue, clock, notes, monkeypatch):
    """S18.9: the next run is held and says why; no release starts it, the next call of `schedule` plans it."""
    queue.register(Work, notes)
    await queue.schedule("hourly", Work(1), cron="0 * * * *", expires_in=MINUTE)
    await queue.start()
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "cronsim", None)
        await advance(queue, clock, 5 * HOUR)

        with pytest.raises(ImportError, match=r"durable-queue\[cron\]"):
            await queue.schedule("hourly", Work(1), cron="0 * * * *")

    assert notes.ran == [(1.0, 1)]
    [stuck] = await queue.schedules()
    assert (stuck.next_at, stuck.held) == (None, True)
    assert "durable-queue[cron]" in (await queue.get_task(stuck.task_id)).last_failure.error
    assert await queue.release(stuck.task_id) == 0
    await queue.drain()
    assert notes.ran == [(1.0, 1)]
    assert str(await queue.explain(stuck.task_id)).endswith(
        "is parked: no program so far could compute the next run of its schedule; call schedule again."
    )

    mended = await queue.schedule("hourly", Work(1), cron="0 * * * *", expires_in=MINUTE)

    assert (mended.next_at, mended.held) == (FAKE_START + 6 * HOUR, False)
    await advance(queue, clock, HOUR)
    assert notes.ran == [(1.0, 1), (6.0, 1)]
