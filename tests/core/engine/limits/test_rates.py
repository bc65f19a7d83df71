"""Rate limits (S14.3, S14.4, S14.8)."""

import asyncio
from datetime import timedelta

import attrs
import pytest

from durable_queue import (
    Capability,
    ManualGate,
    MemoryQueueStorage,
    RateLimit,
    StoredTask,
    TaskStarted,
    UnknownTaskTypeError,
    task,
)
from durable_queue.testing import FlakyStorage, advance, collect_events
from tests.core.engine.common import NOW, SECOND, assert_task, memory_only, registered, run_all, tries
from tests.core.engine.handlers import succeed
from tests.helpers.support import Other, ThirteenMethodStorage, Work


@attrs.frozen
class Fetch:
    """A task for a host."""

    task_type = "fetch"
    host: str
    n: int = 0


class Starts:
    """A handler that notes when it is called for which task, in seconds since it was made."""

    def __init__(self, clock):
        self.all = []
        self._clock = clock
        self._began = clock.now()

    async def __call__(self, task, context):
        name = (task.host, task.n) if isinstance(task, Fetch) else task.n
        self.all.append(((self._clock.now() - self._began).total_seconds(), name))


@pytest.fixture
def starts(clock):
    return Starts(clock)


@pytest.fixture
def run_for(clock):
    """Enqueues tasks, starts the queue and lets some seconds pass."""

    async def run_for(seconds, queue, tasks):
        await queue.enqueue_all(tasks)
        await queue.start()
        await advance(queue, clock, seconds * SECOND)

    return run_for


async def test_no_span_sees_more_starts_than_the_limit(make_queue, clock, starts):
    """S14.3: two within any ten seconds, counted from each start and not from the even minute."""
    queue = make_queue(max_concurrent_tasks=8)
    queue.register(Work, starts, rate_limit=RateLimit(2, per=10 * SECOND))
    await queue.enqueue(Work(0))
    await run_all(queue)
    await advance(queue, clock, 4 * SECOND)
    await queue.enqueue_all([Work(n) for n in range(1, 6)])
    await advance(queue, clock, 30 * SECOND)
    assert starts.all == [(0, 0), (4, 1), (10, 2), (14, 3), (20, 4), (24, 5)]


@memory_only
@pytest.mark.parametrize("is_plain", [False, True])
async def test_a_limit_counts_the_calls_of_handlers_and_not_their_claims(
    make_queue, clock, starts, run_for, is_plain
):
    """S14.3: a busy event loop between claim and call moves no two spans together."""
    queue = make_queue(max_concurrent_tasks=8)

    async def compute(task, context):
        clock.advance(9 * SECOND)

    def note(task, context):
        asyncio.run(starts(task, context))

    queue.register(Other, compute)
    queue.register(Work, note if is_plain else starts, rate_limit=RateLimit(2, per=10 * SECOND))
    await run_for(30, queue, [Other(), *(Work(n) for n in range(4))])
    assert [at for at, _ in starts.all] == [9, 9, 19, 19]


@memory_only
async def test_an_attempt_that_calls_no_handler_counts_against_no_limit(queue, starts):
    """S14.3: the next task has its turn at once."""
    queue.register(Work, starts)
    queue.register(Other)
    queue.add_rate_limit("all", RateLimit(1, per=10 * SECOND))
    await queue.enqueue_all([Other(), Work(1)])
    await run_all(queue)
    assert starts.all == [(0, 1)]


@memory_only
async def test_a_span_ends_when_it_is_over_whatever_its_decimals(queue, clock, starts):
    """S14.3: in floating point 0.1 s and 0.2 s are more than 0.3 s; the next task starts then all the same."""
    queue.register(Work, starts, rate_limit=RateLimit(1, per=timedelta(milliseconds=200)))
    await queue.start()
    await advance(queue, clock, timedelta(milliseconds=100))
    await queue.enqueue_all([Work(1), Work(2)])
    await advance(queue, clock, timedelta(milliseconds=200))
    assert starts.all == [(0.1, 1), (0.3, 2)]


@memory_only
async def test_every_attempt_counts(queue, starts, run_for):
    """S14.3: a retry that is due waits like a first attempt."""

    async def fail(task, context):
        await starts(task, context)
        raise ValueError

    queue.register(Work, fail, rate_limit=RateLimit(1, per=10 * SECOND), retry_policy=tries(2, SECOND))
    await run_for(60, queue, [Work(0), Work(1)])
    assert starts.all == [(0, 0), (10, 0), (20, 1), (30, 1)]


async def test_one_limit_can_be_for_several_types(make_queue, starts, run_for):
    """S14.3: they share its starts by the common order; a type that is not named is free."""
    queue = make_queue(max_concurrent_tasks=4)
    registered(queue, starts)
    queue.register(Fetch, starts)
    queue.add_rate_limit("api", RateLimit(1, per=10 * SECOND), types=[Work, "other"])
    await run_for(20, queue, [Work(1), Other(2), Work(3), Fetch("a"), Fetch("b")])
    assert starts.all == [(0, 1), (0, ("a", 0)), (0, ("b", 0)), (10, 2), (20, 3)]


async def test_a_limit_for_every_type_bounds_the_queue(make_queue, starts, run_for):
    """S14.3: without types= a limit is for all, those included that are registered later."""
    queue = make_queue(max_concurrent_tasks=4)
    queue.add_rate_limit("all", RateLimit(2, per=SECOND))
    registered(queue, starts)
    await run_for(2, queue, [Work(1), Other(2), Work(3), Other(4), Work(5)])
    assert starts.all == [(0, 1), (0, 2), (1, 3), (1, 4), (2, 5)]


async def test_a_key_splits_a_limit_and_no_host_waits_for_another(make_queue, starts, run_for):
    """S14.3: behind a hundred tasks for one host, those for others start at once."""
    queue = make_queue(max_concurrent_tasks=4)
    queue.register(Fetch, starts)
    queue.add_rate_limit("host", RateLimit(1, per=SECOND), types=[Fetch], key_of=lambda task: task.host)
    await queue.enqueue_all([Fetch("a", n) for n in range(100)])
    await run_for(1, queue, [Fetch("b", 0), Fetch("b", 1), Fetch("c", 0)])
    assert starts.all == [(0, ("a", 0)), (0, ("b", 0)), (0, ("c", 0)), (1, ("a", 1)), (1, ("b", 1))]


class OneAtATime(MemoryQueueStorage):
    """Answers with the head alone, as an adapter may."""

    capabilities = MemoryQueueStorage.capabilities & ~Capability.READ_AHEAD

    async def get_ready(self, now, limit, *, types=None):
        return (await super().get_ready(now, limit, types=types))[:1]


@memory_only
@pytest.mark.parametrize("kind", [OneAtATime, lambda: FlakyStorage(ThirteenMethodStorage())])
async def test_a_storage_may_tell_of_one_ready_task_at_a_time(make_queue, starts, kind):
    """S14.3: what is behind a task whose key has to wait starts all the same, beside a type that is closed or not."""
    queue = make_queue(storage=kind())
    queue.register(Fetch, starts)
    queue.register(Work, starts)
    queue.add_rate_limit("host", RateLimit(1, per=SECOND), types=[Fetch], key_of=lambda task: task.host)
    await queue.enqueue_all([Fetch("a", 0), Fetch("a", 1), Fetch("b", 0)])
    await run_all(queue)
    assert starts.all == [(0, ("a", 0)), (0, ("b", 0))]
    queue.add_gate("gate", ManualGate(is_open=False))
    queue.register(Other, starts, requires=["gate"])
    await queue.enqueue_all([Other(), Work(2)])
    await queue.drain()
    assert starts.all[2:] == [(0, 2)]


@pytest.mark.slow
async def test_a_start_looks_past_five_hundred_tasks_whose_keys_have_to_wait(make_queue, clock, starts):
    """S14.4: that bounds what a start can cost; what is farther back has its turn when those before it are gone."""
    queue = make_queue(max_concurrent_tasks=16)
    queue.register(Fetch, starts)
    queue.add_rate_limit("host", RateLimit(600, per=SECOND), key_of=lambda task: task.host)
    await queue.enqueue_all([Fetch("a", n) for n in range(1700)])
    await queue.enqueue(Fetch("b"))
    await run_all(queue)
    assert [start for start in starts.all if start[1][0] == "b"] == []
    await advance(queue, clock, SECOND)
    assert [start for start in starts.all if start[1][0] == "b"] == [(1, ("b", 0))]


async def test_no_other_type_waits_behind_the_backlog_of_a_key(queue):
    """S14.2: however many tasks of one key have to wait, a task of another type starts at once."""
    queue.register(Fetch, succeed)
    queue.register(Other, succeed)
    queue.add_rate_limit("host", RateLimit(1, per=SECOND), types=[Fetch], key_of=lambda task: task.host)
    await queue.enqueue_all([Fetch("a", n) for n in range(600)])
    task_id = await queue.enqueue(Other())
    await run_all(queue)
    assert_task(await queue.get_task(task_id), "completed")


def called_off(task):
    raise asyncio.CancelledError  # not an Exception


@memory_only
@pytest.mark.parametrize(
    "key_of", [lambda task: task.missing, lambda task: [task.host], lambda task: float("nan"), called_off]
)
async def test_tasks_without_a_usable_key_share_one_count(make_queue, starts, run_for, key_of, caplog):
    """S14.4: a fault in key_of does not lift the limit."""
    queue = make_queue(max_concurrent_tasks=4)
    queue.register(Fetch, starts)
    queue.add_rate_limit("host", RateLimit(1, per=SECOND), key_of=key_of)
    await run_for(1, queue, [Fetch("a"), Fetch("b")])
    assert starts.all == [(0, ("a", 0)), (1, ("b", 0))]
    assert caplog.text.count("share one count of the rate limit 'host'") == 1


async def test_a_call_with_outputs_has_no_key_and_the_log_says_so(make_queue, caplog):
    """S14.4."""

    @task
    async def fetch(host: str, page: int) -> int:
        return page

    queue = make_queue(tasks=[fetch])
    queue.add_rate_limit("host", RateLimit(9, per=SECOND), key_of=lambda call: call.host)
    async with queue:
        await queue.result(await queue.enqueue(fetch.bind("a", fetch.bind("b", 1).output)))
    assert caplog.text.count("use `limit_by` for it") == 1


@memory_only
async def test_drain_looks_ahead_over_a_rate(queue, clock):
    """S14.8: what a rate holds back counts as scheduled, unless the time that is looked ahead covers it."""
    queue.register(Work, succeed, rate_limit=RateLimit(1, per=10 * SECOND))
    ids = await queue.enqueue_all([Work(1), Work(2)])
    await queue.start()
    assert (await queue.drain(within=9 * SECOND)).scheduled == 1
    with pytest.raises(TimeoutError):
        await queue.drain(within=10 * SECOND, timeout=NOW)
    clock.advance(10 * SECOND)
    assert_task(await queue.wait(ids[1]), "completed")


@memory_only
async def test_a_stop_ends_the_timer_of_a_rate(queue, clock):
    """S14.3: a queue that is started again counts on."""
    queue.register(Work, succeed, rate_limit=RateLimit(1, per=10 * SECOND))
    await queue.enqueue_all([Work(1), Work(2)])
    with collect_events(queue, TaskStarted) as events:
        await run_all(queue)
        await queue.stop()
        assert clock.next_timer_at() is None
        await queue.start()
        await advance(queue, clock, 9 * SECOND)
        assert len(events) == 1
        await advance(queue, clock, SECOND)
        assert len(events) == 2


@memory_only
async def test_a_rate_limit_says_what_is_wrong(queue):
    """S14.3: at the door, by the name of the argument."""
    with pytest.raises(ValueError, match="starts must be from 1"):
        RateLimit(0, per=SECOND)
    with pytest.raises(ValueError, match="per must be above zero"):
        RateLimit(1, per=NOW)
    with pytest.raises(TypeError, match=r"RateLimit\(10, per="):
        RateLimit("1", per=5)
    with pytest.raises(TypeError, match="rate_limit must be a RateLimit"):
        queue.register(Work, succeed, rate_limit=10)
    queue.register(Work, succeed, rate_limit=RateLimit(1, per=SECOND))
    with pytest.raises(ValueError, match="a rate limit 'work' already"):
        queue.add_rate_limit("work", RateLimit(1, per=SECOND))
    for options, error, message in (
        ({"types": [Other]}, UnknownTaskTypeError, "Other is not registered"),
        ({"types": ["wrok"]}, UnknownTaskTypeError, "the type 'wrok' is not registered"),
        ({"types": "work"}, TypeError, "not one string"),
        ({"key_of": succeed}, TypeError, "key_of must be a plain function"),
    ):
        with pytest.raises(error, match=message):
            queue.add_rate_limit("b", RateLimit(1, per=SECOND), **options)


@memory_only
async def test_a_refused_rate_limit_registers_nothing(queue):
    """S14.3: when the name of the limit is taken, the type stays unregistered."""
    queue.add_rate_limit("work", RateLimit(1, per=SECOND))
    with pytest.raises(ValueError, match="a rate limit 'work' already"):
        queue.register(Work, succeed, rate_limit=RateLimit(1, per=SECOND))
    with pytest.raises(UnknownTaskTypeError):
        await queue.enqueue(Work())
    queue.register(Work, succeed)


async def test_a_payload_that_does_not_decode_fails_under_a_limit_too(queue, storage, clock):
    """S5.2: its attempt says so; the function for the key never sees it."""
    await storage.save(StoredTask(id="old", type="fetch", payload={}, created_at=clock.now()))
    queue.register(Fetch, succeed)
    queue.add_rate_limit("host", RateLimit(1, per=SECOND), key_of=lambda task: task.host)
    await queue.start()
    assert_task(await queue.wait("old"), "failed", error_type="PayloadError")


async def test_a_released_dependent_waits_for_the_rate_of_its_key(queue, clock, starts):
    """S14.3: the end of its dependency makes it ready, the limit of their common key lets it start a second later."""
    queue.register(Work, starts)
    queue.add_rate_limit("host", RateLimit(1, per=SECOND), key_of=lambda task: "one host")
    await queue.enqueue_chain([Work(1), Work(2)])
    await queue.start()
    await advance(queue, clock, SECOND)
    assert starts.all == [(0, 1), (1, 2)]


@memory_only
async def test_pruning_old_keys_keeps_the_starts_of_recent_ones(queue, clock, starts, monkeypatch):
    """S14.3."""
    monkeypatch.setattr("durable_queue._core.engine.limits.rates.PRUNE_THRESHOLD", 2)
    queue.register(Fetch, starts)
    queue.add_rate_limit("host", RateLimit(1, per=SECOND), key_of=lambda task: task.host)
    await queue.enqueue(Fetch("a"))
    await run_all(queue)
    await advance(queue, clock, SECOND)
    await queue.enqueue_all([Fetch(host, n) for n in (1, 2) for host in "bca"])
    await advance(queue, clock, SECOND)

    assert starts.all[1:] == [(n, (host, n)) for n in (1, 2) for host in "bca"]
