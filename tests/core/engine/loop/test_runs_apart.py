"""No two runs of a schedule overlap (S18.10)."""

import asyncio

import pytest

from durable_queue import BlockingQueue, MemoryQueueStorage, Recurring, TaskContext, TaskStarted, task
from durable_queue.testing import WRITES, advance, collect_events, run_until_idle, simulate
from tests.core.engine.common import (
    HOUR,
    MINUTE,
    SECOND,
    atomic_only,
    memory_only,
    next_times,
    pending,
    tries,
)
from tests.core.engine.handlers import fail, hand_off
from tests.helpers.settling import settle
from tests.helpers.support import Work
from tests.helpers.waiting import eventually


async def test_a_slow_run_holds_up_the_next_and_no_runs_pile_up(make_queue, clock, handler):
    """S18.10, S18.3."""
    queue = make_queue(
        work=handler, max_concurrent_tasks=4, schedules=[Recurring("job", Work(), every=MINUTE)]
    )
    await queue.start()
    clock.advance(MINUTE)
    await handler.began.wait()

    clock.advance(7 * MINUTE)
    [waiting] = await pending(queue)
    # This task is behind the planned run in the order, so the claim has passed that run.
    await queue.enqueue(Work(1))
    await eventually(lambda: handler.starts == 2)
    assert "waits for an earlier run of its schedule" in str(await queue.explain(waiting.id))
    handler.released.set()
    await queue.drain()

    assert (handler.starts, await next_times(queue)) == (3, {"job": 9 / 60})


@memory_only
@pytest.mark.parametrize("times", [{}, {"try_for": 5 * SECOND}], ids=["one run waits", "runs expire"])
@pytest.mark.parametrize(("seconds", "warnings"), [(70, 0), (80, 1), (300, 1)])
async def test_a_run_that_holds_up_others_for_a_minute_gets_one_warning(
    make_queue, clock, handler, caplog, times, seconds, warnings
):
    """S18.10: the first run starts after 10 seconds and hangs, and the second is due after 20."""
    job = Recurring("job", Work(), every=10 * SECOND, **times)
    queue = make_queue(work=handler, max_concurrent_tasks=2, schedules=[job])
    await queue.start()

    for _ in range(seconds // 5):
        clock.advance(5 * SECOND)
        await settle()
    handler.released.set()

    assert sum("the schedule 'job' starts no run" in line for line in caplog.messages) == warnings


@memory_only
async def test_a_stop_leaves_no_timer_of_a_waiting_run(make_queue, clock, handler):
    """S18.10."""
    queue = make_queue(work=handler, max_concurrent_tasks=2, schedules=[Recurring("job", Work(), every=HOUR)])
    await queue.start()
    for _ in range(2):
        clock.advance(HOUR)
        await settle()

    await queue.stop(grace=0)

    assert clock.next_timer_at() is None


def test_a_worker_does_not_stay_for_a_run_that_waits_behind_a_held_child():
    """S13.19, S18.10."""

    @task
    def copy() -> None: ...

    @task
    def back_up() -> None:
        return copy.bind().options(delay=MINUTE).output

    schedules = [Recurring("job", back_up.bind(), every=HOUR)]
    with (
        simulate() as clock,
        BlockingQueue(MemoryQueueStorage(), tasks=[copy, back_up], schedules=schedules) as queue,
    ):
        advance(queue, clock, HOUR)
        [child] = [one for one in queue.get_tasks() if one.parent_id]
        queue.hold(child.id)
        advance(queue, clock, HOUR)

        queue.work_until_done()
        assert queue.counts()["completed"] == 0
        queue.release(child.id)
        queue.work_until_done()
        assert queue.counts()["completed"] == 4


async def test_a_run_that_is_handed_off_holds_up_an_extra_run_too(make_queue, clock):
    """S18.10, S6.14."""
    queue = make_queue(work=hand_off, schedules=[Recurring("job", Work(), every=HOUR)])
    await queue.start()
    [first] = await queue.schedules()
    await advance(queue, clock, HOUR)
    [second] = await queue.schedules()

    extra = await queue.reschedule(second.task_id, delay=0)
    assert (await queue.drain()).handed_off == 1
    await queue.complete_hand_off(first.task_id, reference="r1")
    await queue.drain()

    assert [one.id for one in await queue.get_tasks(status="running")] == [extra]


async def test_two_runs_that_both_wait_for_a_retry_do_not_block_each_other(make_queue, clock):
    """S18.10: the older one is retried by hand."""
    queue = make_queue(
        work=fail, schedules=[Recurring("job", Work(), every=HOUR, retry_policy=tries(2, 20 * MINUTE))]
    )
    await queue.start()
    [first] = await queue.schedules()
    await advance(queue, clock, 2 * HOUR + MINUTE)

    await queue.retry(first.task_id)
    await advance(queue, clock, 30 * MINUTE)

    assert len(await queue.dead_letters()) == 2


@memory_only
async def test_a_run_whose_claim_is_refused_is_not_passed(make_queue, flaky, clock, handler, notes):
    """S18.10, S10.5: a stop has put the run back, and the next one is due."""
    first = make_queue(work=handler, schedules=[Recurring("job", Work(), every=HOUR)])
    await first.start()
    clock.advance(HOUR)
    await handler.began.wait()
    await first.stop(grace=0)
    clock.advance(HOUR)
    queue = make_queue(storage=flaky, work=notes, max_concurrent_tasks=2)
    await queue.start(paused=True)
    flaky.fail(WRITES, times=3)

    await queue.resume()
    await eventually(lambda: clock.advance(SECOND) or len(notes.keys) == 2)

    assert notes.keys == sorted(notes.keys)


class Backup:
    """A schedule whose runs have a slow child, and on request one that fails."""

    def __init__(self, *, spawns=False, has_failure=False):
        self.began, self.at_work, self.most_at_work = 0, 0, 0
        self.released = asyncio.Event()

        @task
        async def copy() -> None:
            self.began, self.at_work = self.began + 1, self.at_work + 1
            self.most_at_work = max(self.most_at_work, self.at_work)
            await self.released.wait()
            self.at_work -= 1

        @task
        async def broken() -> None:
            raise OSError

        @task
        async def back_up() -> list[None]:
            if spawns:
                TaskContext.current().spawn(copy.bind())
                return []
            return [copy.bind().output, *([broken.bind().output] if has_failure else [])]

        self.options = {
            "tasks": [copy, broken, back_up],
            "schedules": [Recurring("job", back_up.bind(), every=HOUR)],
            "max_concurrent_tasks": 4,
        }

    async def run_twice(self, queue, clock, between):
        """Let the second run become due while the child of the first is at work."""
        await queue.start()
        [first] = await queue.schedules()
        clock.advance(HOUR)
        await eventually(lambda: self.began == 1)
        await between(first.task_id)
        clock.advance(HOUR)
        queue.register(Work, fail)
        for _ in range(3):
            await queue.wait(await queue.enqueue(Work()))
        self.released.set()
        await run_until_idle(queue)
        assert self.began == 2


@atomic_only
@pytest.mark.parametrize("trouble", [None, "a child fails", "the run is cancelled"])
async def test_a_run_waits_for_the_children_of_the_run_before(make_queue, clock, trouble):
    """S18.10, S23.4."""
    backup = Backup(has_failure=trouble == "a child fails")
    queue = make_queue(**backup.options)

    async def between(run_id):
        if trouble == "the run is cancelled":
            await queue.cancel(run_id, force=False)

    await backup.run_twice(queue, clock, between)

    assert backup.most_at_work == 1


@atomic_only
async def test_a_run_that_fails_by_a_child_which_ignores_its_cancel_leaves_no_work(make_queue, clock):
    """S18.10, S6.17: such a run cannot wait for its tree."""
    may_return = {"home": asyncio.Event(), "mail": asyncio.Event()}

    @task
    async def copy(disk: str) -> None:
        await may_return[disk].wait()

    @task
    async def back_up() -> list[None]:
        return [copy.bind(disk).output for disk in may_return]

    schedules = [Recurring("job", back_up.bind(), every=HOUR)]
    queue = make_queue(tasks=[copy, back_up], schedules=schedules, max_concurrent_tasks=2)
    with collect_events(queue) as events:
        await queue.start()
        clock.advance(HOUR)
        await eventually(lambda: sum(isinstance(one, TaskStarted) for one in events) == 3)
    home, mail = await queue.get_tasks(status="running")

    await queue.cancel(home.id, force=False)
    may_return["home"].set()
    await queue.wait(home.parent_id)

    record = await queue.get_task(mail.id)
    may_return["mail"].set()
    assert record.cancel_requested


@atomic_only
async def test_spawned_work_may_overlap(make_queue, clock):
    """S18.10."""
    backup = Backup(spawns=True)
    queue = make_queue(**backup.options)

    await backup.run_twice(queue, clock, queue.wait)

    assert backup.most_at_work == 2
