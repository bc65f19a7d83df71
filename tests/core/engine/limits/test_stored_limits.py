"""Rates and pauses hold across restarts, sleeps and a clock that is set back (S14.8, S14.19 to S14.21)."""

import sys
from unittest.mock import ANY

import pytest

from durable_queue import (
    BlockingQueue,
    FakeQueueClock,
    ManualGate,
    MemoryQueueStorage,
    RateLimit,
    Recurring,
    RetryAfter,
    batched,
    task,
)
from durable_queue._core.engine.limits.steady_clock import SteadyClock
from durable_queue.storage import Capability, ForwardingStorage, SetLimitNotes
from durable_queue.testing import WRITES, advance, crash, simulate
from tests.core.engine.common import DAY, HOUR, MINUTE, SECOND, atomic_only, memory_only, run_all
from tests.core.engine.handlers import hand_off, succeed
from tests.encryption.support import old
from tests.helpers.settling import settle
from tests.helpers.support import Work

TWO_A_DAY = RateLimit(2, per=DAY)


def numbers(notes):
    return [number for _, number in notes.ran]


class Writes(ForwardingStorage):
    """Keeps the changes of each write."""

    def __init__(self, inner):
        super().__init__(inner)
        self.lists = []

    async def apply(self, changes):
        self.lists.append(changes)
        await super().apply(changes)


@pytest.fixture
def restart(make_queue, notes):
    """Runs a new queue, whose `Work` has some options, until it is idle. Returns that queue after a stop."""

    async def run(*tasks, handler=notes, keys=None, **options):
        queue = make_queue(encryption=keys)
        queue.register(Work, handler, **options)
        await queue.enqueue_all(tasks)
        await run_all(queue)
        await queue.stop()
        return queue

    return run


@atomic_only
@pytest.mark.parametrize("keys", [None, old], ids=["plain", "encrypted"])
async def test_a_rate_holds_for_the_next_queue_after_its_tasks_are_deleted(restart, clock, notes, keys):
    """S14.21."""
    queue = await restart(*map(Work, range(5)), rate_limit=TWO_A_DAY, keys=keys)
    assert await queue.purge() == 2
    for hours in 1, 22, 1:
        clock.advance(hours * HOUR)
        await restart(rate_limit=TWO_A_DAY, keys=keys)

    assert notes.ran == [(0, 0), (0, 1), (24, 2), (24, 3)]


@atomic_only
async def test_each_key_of_limit_by_keeps_its_count(restart, notes):
    """S14.21."""
    options = {"rate_limit": TWO_A_DAY, "limit_by": lambda work: work.n % 2}
    await restart(Work(0), Work(2), Work(1), **options)
    await restart(Work(4), Work(3), Work(5), **options)

    assert numbers(notes) == [0, 2, 1, 3]


@atomic_only
async def test_a_shared_rate_that_is_added_after_the_start_finds_the_count_of_each_key(make_queue, notes):
    """S14.21."""
    for tasks in (Work(0), Work(2), Work(1)), (Work(4), Work(3), Work(5)):
        async with make_queue(work=notes) as queue:
            queue.add_rate_limit("host", TWO_A_DAY, key_of=lambda work: ("host", work.n % 2))
            await queue.enqueue_all(tasks)
            await queue.drain()

    assert numbers(notes) == [0, 2, 1, 3]


@atomic_only
async def test_a_call_that_a_crash_interrupts_counts(make_queue, restart, handler, notes):
    """S14.21."""
    queue = make_queue()
    queue.register(Work, handler, rate_limit=TWO_A_DAY)
    await queue.enqueue(Work(0))
    await queue.start()
    await handler.began.wait()
    await crash(queue)

    await restart(Work(1), Work(2), rate_limit=TWO_A_DAY, rerun_interrupted=True)

    assert numbers(notes) == [0]


@memory_only
async def test_a_queue_that_starts_again_counts_the_starts_of_the_one_in_between(restart, notes):
    """S14.21."""
    first = await restart(Work(0), rate_limit=TWO_A_DAY)
    await restart(Work(1), Work(2), rate_limit=TWO_A_DAY)

    await run_all(first)

    assert numbers(notes) == [0, 1]


@memory_only
async def test_a_claim_that_leads_to_no_call_is_not_counted(make_queue, restart, storage, notes):
    """S14.21: the gate closes while the claim is written."""
    gate = ManualGate()

    class Closing(ForwardingStorage):
        async def apply(self, changes):
            if any(isinstance(change, SetLimitNotes) for change in changes):
                gate.close()
            await super().apply(changes)

    async with make_queue(storage=Closing(storage), gates={"net": gate}, max_concurrent_tasks=2) as queue:
        queue.register(Work, notes, rate_limit=TWO_A_DAY, requires=["net"])
        await queue.enqueue_all([Work(0), Work(1)])
        await queue.drain()
    assert notes.ran == []

    await restart(rate_limit=TWO_A_DAY)

    assert numbers(notes) == [0, 1]


@memory_only
@pytest.mark.parametrize("after_commit", [False, True])
async def test_a_failed_write_of_a_claim_leaves_one_start(
    make_queue, restart, flaky, clock, notes, after_commit
):
    """S14.21, S10.1."""
    queue = make_queue(storage=flaky)
    queue.register(Work, notes, rate_limit=TWO_A_DAY)
    await queue.enqueue(Work(0))
    await queue.start(paused=True)
    flaky.fail(WRITES, after_commit=after_commit)
    await queue.resume()
    await settle()
    clock.advance(SECOND)
    await queue.drain()
    await queue.stop()

    await restart(Work(1), Work(2), rate_limit=TWO_A_DAY)

    assert numbers(notes) == [0, 1]


@memory_only
async def test_a_call_of_a_batched_function_counts_once(make_queue):
    """S14.21, S35.4."""
    sizes = []

    @task(rate_limit=TWO_A_DAY)
    @batched(size=5)
    async def send(rows: list[int]) -> list[int]:
        sizes.append(len(rows))
        return rows

    for _ in range(3):
        queue = make_queue(tasks=[send], max_concurrent_tasks=2)
        await queue.enqueue_all([send.bind(row) for row in range(5)])
        await run_all(queue)
        await queue.close()

    assert sizes == [5, 5]


@memory_only
async def test_notes_need_no_write_of_their_own_and_are_deleted_after_their_time(make_queue, storage, clock):
    """S14.21: a task without a rate has none."""
    counts = []
    for rate in None, RateLimit(10, per=SECOND):
        writes = Writes(storage)
        async with make_queue(storage=writes) as queue:
            queue.register(Work, succeed, rate_limit=rate)
            for _ in range(5):
                await queue.wait(await queue.enqueue(Work()))
                clock.advance(SECOND)
        counts.append((len(writes.lists), len(await storage.get_limit_notes())))

    assert counts == [(counts[0][0], 0), (counts[0][0], 1)]


@memory_only
async def test_a_damaged_note_stops_nothing_and_is_deleted(restart, storage, notes):
    """S14.21."""
    await storage.apply([SetLimitNotes({"1": "[1", "pause": "7", "3": "[0, 1, 2]"})])

    await restart(Work(0), rate_limit=TWO_A_DAY)

    assert (numbers(notes), await storage.get_limit_notes()) == ([0], {"4": ANY})


@memory_only
async def test_without_the_capability_each_queue_counts_from_zero(restart, storage, notes):
    """S14.21."""
    storage.capabilities &= ~Capability.LIMIT_NOTES
    await restart(*map(Work, range(5)), rate_limit=TWO_A_DAY)
    await restart(rate_limit=TWO_A_DAY)

    assert numbers(notes) == [0, 1, 2, 3]


# Pauses


@pytest.fixture
def throttle(restart):
    """Has `Work(0)` ask for a pause of two hours, and returns the queue and the ids of it and of `Work(1)`."""

    async def refuse(work, context):
        raise RetryAfter(2 * HOUR)

    async def run(**options):
        queue = await restart(Work(0), Work(1), handler=refuse, **options)
        return queue, [one.id for one in await queue.get_tasks()]

    return run


@atomic_only
async def test_a_pause_holds_for_the_next_queue_after_its_task_is_deleted(
    throttle, restart, clock, notes, caplog
):
    """S14.21."""
    queue, _ = await throttle()
    assert await queue.purge(statuses=["failed"]) == 1
    caplog.clear()
    for _ in range(3):
        await restart()
        clock.advance(HOUR)

    assert notes.ran == [(2, 1)]
    assert [line[:47] for line in caplog.messages] == ["no task of type 'work' starts until 2030-01-01 "]


@atomic_only
async def test_a_stored_pause_is_only_for_its_key(restart, notes):
    """S14.21."""

    async def refuse(work, context):
        raise RetryAfter(HOUR)

    await restart(Work(0), handler=refuse, limit_by=lambda work: work.n % 2)
    await restart(Work(2), Work(1), limit_by=lambda work: work.n % 2)

    assert numbers(notes) == [1]


@atomic_only
async def test_a_retry_without_a_consumer_ends_a_stored_pause(throttle, make_queue, restart, notes):
    """S14.19, S14.21: as the command does, which knows no function."""
    _, (throttled, _) = await throttle(retries=1)

    await make_queue().retry(throttled)
    await restart()

    assert numbers(notes) == [0, 1]


@atomic_only
async def test_any_task_can_end_a_pause_once_the_throttled_one_is_deleted(throttle, restart, notes):
    """S14.19."""
    queue, (throttled, other) = await throttle()
    await queue.reschedule(other, delay=0)
    await restart()
    assert notes.ran == []

    await queue.delete(throttled)
    await queue.reschedule(other, delay=0)
    await restart()

    assert numbers(notes) == [1]


@atomic_only
async def test_a_pause_that_is_reported_without_a_consumer_is_stored(make_queue, restart, notes):
    """S14.21."""
    [running] = await (await restart(Work(0), handler=hand_off)).get_tasks()

    await make_queue().fail_hand_off(running.id, RetryAfter(HOUR), reference="r1")
    await restart(Work(1))

    assert notes.ran == []


# The clock


@memory_only
async def test_a_rate_counts_a_sleep_of_the_computer(queue, clock, notes):
    """S14.20."""
    queue.register(Work, notes, rate_limit=TWO_A_DAY)
    await queue.enqueue_all(map(Work, range(3)))
    await queue.start()
    await advance(queue, clock, 8 * HOUR)

    clock.set(clock.now() + 15 * HOUR)
    await advance(queue, clock, 2 * HOUR)
    await queue.enqueue_all([Work(3), Work(4)])
    await queue.drain()
    # Nothing but the timer tells the queue of this sleep.
    clock.set(clock.now() + DAY)
    await settle()

    assert notes.ran == [(0, 0), (0, 1), (24, 2), (25, 3), (49, 4)]


@atomic_only
async def test_a_clock_that_is_set_back_beside_a_queue_changes_no_window(restart, clock, notes):
    """S14.20, S14.21: also for the next queue."""
    queue = await restart(*map(Work, range(3)), rate_limit=TWO_A_DAY)
    await queue.start()
    await advance(queue, clock, 10 * HOUR)
    clock.set(clock.now() - 3 * HOUR)
    await queue.drain()
    await queue.stop()

    for hours in 13, 1:
        assert numbers(notes) == [0, 1]
        clock.advance(hours * HOUR)
        await restart(rate_limit=TWO_A_DAY)

    assert numbers(notes) == [0, 1, 2]


@atomic_only
@pytest.mark.parametrize("limit", ["rate", "pause"])
async def test_a_clock_that_is_set_back_by_a_year_blocks_for_one_window(
    throttle, restart, clock, notes, limit
):
    """S14.21: however often the program starts meanwhile."""
    rate = RateLimit(1, per=2 * HOUR) if limit == "rate" else None
    await (restart(Work(0), Work(1), handler=succeed, rate_limit=rate) if rate else throttle())
    clock.set(clock.now() - 365 * DAY)

    for _ in range(3):
        assert notes.ran == []
        await restart(rate_limit=rate)
        clock.advance(HOUR)

    assert numbers(notes) == [1]


# drain


@pytest.mark.parametrize("options", [{}, {"limit_by": lambda user: "server"}], ids=["plain", "by key"])
def test_drain_with_retries_waits_for_a_rate(options):
    """S14.8."""

    @task(rate_limit=RateLimit(5, per=1), **options)
    def send(user: int) -> None: ...

    with simulate(), BlockingQueue(MemoryQueueStorage(), tasks=[send]) as queue:
        queue.enqueue_all(map(send.bind, range(20)))
        assert queue.drain().scheduled == 15
        assert queue.drain(retries=True).scheduled == 0


@pytest.mark.parametrize("has_children", [False, True])
def test_drain_with_retries_waits_for_no_gate_and_no_later_run(has_children):
    """S14.8: both would keep it for ever."""
    gate = ManualGate()

    @task(rate_limit=RateLimit(1, per=DAY), requires=["net"])
    def upload() -> None: ...

    @task(rate_limit=RateLimit(1, per=HOUR))
    def poll() -> None: ...

    @task
    def poll_both() -> list[None]:
        return [poll.bind().output, poll.bind().output]

    often = Recurring("often", (poll_both if has_children else poll).bind(), every=MINUTE)
    options = {"tasks": [upload, poll, poll_both], "schedules": [often], "gates": {"net": gate}}
    with simulate() as clock, BlockingQueue(MemoryQueueStorage(), **options) as queue:
        _, gated = queue.enqueue_all([upload.bind(), upload.bind()])
        advance(queue, clock, 5 * MINUTE)
        gate.close()

        queue.drain(retries=True)

        assert (clock.monotonic(), queue.get_task(gated).status) == (3660, "pending")


def test_no_thread_sees_a_fake_clock_half_advanced():
    """S14.20: the tracer stands for a thread that reads the time between any two lines."""
    clock = FakeQueueClock()
    steady = SteadyClock(clock, on_set_back=lambda: None)

    def read_time(*_):
        steady.now()
        return read_time

    earlier = sys.gettrace()
    sys.settrace(read_time)
    try:
        clock.advance(MINUTE)
    finally:
        sys.settrace(earlier)

    assert steady.now() == 60_000_000
