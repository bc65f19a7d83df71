"""A task that is throttled again keeps its retries, as long as the pauses help (S14.18)."""

import asyncio
import math
import pickle
from collections import Counter
from itertools import pairwise

import pytest

from durable_queue import BlockingQueue, MemoryQueueStorage, ReasonKind, RetryAfter, TaskFailure, task
from durable_queue._core.engine.limits import pauses
from durable_queue._core.engine.limits.pauses import LOST_RACES, MOST_USELESS
from durable_queue.testing import advance, simulate
from tests.core.engine.common import (
    MINUTE,
    SECOND,
    assert_task,
    memory_only,
    outcome,
    run_all,
    statuses,
    submit,
)
from tests.encryption.support import old
from tests.helpers.settling import settle
from tests.helpers.support import Work
from tests.helpers.throttles import THROTTLES, TokenBucket
from tests.helpers.waiting import eventually

MOST_CALLS = LOST_RACES + MOST_USELESS + 1
"""How often a task with one retry is called at most, if it is always refused."""


class Refusing:
    """A handler of `Work` that raises the next of its errors for a number, and returns when there is none."""

    def __init__(self, errors):
        self.errors = {number: iter(one) for number, one in errors.items()}
        self.calls = Counter()

    async def __call__(self, work, context):
        self.calls[work.n] += 1
        if error := next(self.errors.get(work.n, iter(())), None):
            raise error


def throttled(times, seconds=0):
    return [RetryAfter(seconds) for _ in range(times)]


def lost_rows(throttle, *, slots, latency=0.3, rows=60, hopeless=(), idle=0, **options):
    """Return how many rows fail. An accepted request takes `latency` seconds, and a refused one far less.

    Some rows always reach the server later than others, as large uploads do.
    """
    with simulate(seed=slots) as clock:

        @task(retries=1, **options)
        async def ask(row: int) -> None:
            await clock.sleep_async(0.001 * (row * 7 % 20))
            if wait := 1 if row in hopeless else throttle(clock.monotonic()):
                raise RetryAfter(wait + 0.000001)
            await clock.sleep_async(latency)

        with BlockingQueue(MemoryQueueStorage(), tasks=[ask], max_concurrent_tasks=slots) as queue:
            queue.wait_all(queue.enqueue_all([ask.bind(row) for row in hopeless]))
            advance(queue, clock, idle)
            records = queue.wait_all(queue.enqueue_all([ask.bind(row) for row in range(rows)]))
    return sum(record.status != "completed" for record in records)


@pytest.mark.medium
@pytest.mark.parametrize("slots", [1, 2, 4, 16])
@pytest.mark.parametrize("kind", THROTTLES)
def test_no_row_is_lost_to_a_server_that_lets_requests_through(kind, slots):
    """S14.18."""
    assert lost_rows(kind(5, seconds=5), slots=slots) == 0


@pytest.mark.medium
def test_quicker_rows_do_not_starve_a_throttled_row_of_their_key():
    """S14.18."""
    assert lost_rows(TokenBucket(1, seconds=1), slots=4, limit_by=lambda row: "host") == 0


@pytest.mark.medium
@pytest.mark.parametrize(("idle", "latency"), [(0, 0.3), (3600, 10)])
def test_a_row_that_was_always_refused_costs_no_later_row(idle, latency):
    """S14.18: the first call that returns ends its useless pauses."""
    assert lost_rows(TokenBucket(1, seconds=1), slots=8, hopeless=[-1], idle=idle, latency=latency) == 0


@pytest.mark.medium
def test_a_wait_that_is_left_to_the_policy_does_not_grow_while_it_helps():
    """S14.18: some tasks lose many races in a row."""
    throttle = TokenBucket(1, seconds=1)
    with simulate() as clock:

        @task(retries=1)
        async def ask(row: int) -> None:
            await clock.sleep_async(0.001 * (30 - row))
            if throttle(clock.monotonic()):
                raise RetryAfter

        with BlockingQueue(MemoryQueueStorage(), tasks=[ask], max_concurrent_tasks=20) as queue:
            records = queue.wait_all(queue.enqueue_all([ask.bind(row) for row in range(20)]))

    assert {one.status for one in records} == {"completed"}
    assert clock.monotonic() < 20 * 5


@memory_only
async def test_a_new_program_does_not_take_lost_races_for_useless_pauses(make_queue, clock):
    """S14.18: each program gets one request through, and its last task is refused more than ten times."""
    throttle = TokenBucket(1, seconds=60)

    async def ask(work, context):
        await asyncio.sleep(0)
        if wait := throttle(clock.monotonic()):
            raise RetryAfter(wait)

    for start in range(15):
        queue = make_queue(max_concurrent_tasks=15)
        queue.register(Work, ask, retries=1)
        if not start:
            await queue.enqueue_all([Work(number) for number in range(15)])
        await run_all(queue)
        completed = (await queue.counts())["completed"]
        await queue.close()
        clock.advance(MINUTE)

    assert completed == 15


@memory_only
@pytest.mark.parametrize("limit_by", [None, lambda work: "host"])
@pytest.mark.parametrize("end", ["return", "time"])
async def test_a_head_start_ends_with_its_call_or_after_its_time(make_queue, clock, limit_by, end):
    """S14.18."""
    queue, may_return = make_queue(max_concurrent_tasks=2), asyncio.Event()
    server = Refusing({0: throttled(6, seconds=1)})

    async def slow_at_last(work, context):
        await server(work, context)
        if work.n == 0:
            await may_return.wait()

    queue.register(Work, slow_at_last, retries=1, limit_by=limit_by)
    await queue.enqueue(Work(0))
    await queue.start()
    await advance(queue, clock, 4 * SECOND)
    # This task gets through before the sixth refusal.
    await queue.enqueue(Work(1), priority=1)
    await advance(queue, clock, SECOND)
    clock.advance(1)
    await eventually(lambda: server.calls[0] == 7)
    waiting = await queue.enqueue(Work(2))
    await settle()
    [reason] = (await queue.explain(waiting)).reasons
    may_return.set() if end == "return" else clock.advance(SECOND)
    await settle()
    may_return.set()

    assert (reason.kind, reason.name, reason.count) == (ReasonKind.LIMIT, "RetryAfter", 1)
    assert server.calls[2] == 1


@memory_only
async def test_an_accepted_hand_off_shows_that_a_pause_has_helped(make_queue, clock):
    """S14.18: the outside work never ends here."""
    queue, throttle = make_queue(max_concurrent_tasks=4), TokenBucket(1, seconds=1)

    async def submit_job(work, context):
        await asyncio.sleep(0)
        if wait := throttle(clock.monotonic()):
            raise RetryAfter(wait)
        context.hand_off()

    queue.register(Work, submit_job, retries=1)
    await queue.enqueue_all([Work(number) for number in range(30)])
    await queue.start()
    await advance(queue, clock, 40 * SECOND)

    assert (await queue.drain()).handed_off == 30


@pytest.mark.medium
def test_no_row_is_lost_while_the_first_accepted_request_outlasts_many_pauses():
    """S14.18: a model may take a minute for its answer."""
    assert lost_rows(TokenBucket(1, seconds=1), slots=16, latency=60, rows=20) == 0


async def test_only_the_first_refusal_uses_up_a_retry(queue):
    """S14.18."""
    server = Refusing({0: throttled(10)})

    assert_task(await outcome(queue, server, retries=1), "completed", attempts=2)
    assert server.calls[0] == 11


@memory_only
async def test_useless_pauses_double_up_to_a_minute_and_then_use_up_retries(queue, clock):
    """S14.18: also those of later tasks, until a call has returned."""
    server = Refusing({0: throttled(99, 1), 1: throttled(99, 1), 2: throttled(1, 1), 3: throttled(3, 1)})
    times = []

    async def note(work, context):
        times.append(clock.monotonic())
        await server(work, context)

    queue.register(Work, note, retries=1)
    ids = await queue.enqueue_all([Work(number) for number in range(4)])
    await queue.start()
    await advance(queue, clock, 30 * MINUTE)
    pauses = [round(after - before, 2) for before, after in pairwise(times)]

    assert pauses[:14] == [1] * 7 + [1.28, 2.56, 5.12, 10.24, 20.48, 40.96, 60]
    assert pauses[-3:] == [1, 1, 1]
    assert server.calls == {0: MOST_USELESS + 1, 1: 2, 2: 2, 3: 4}
    assert await statuses(queue, ids) == ["failed"] * 2 + ["completed"] * 2


@pytest.mark.medium
@pytest.mark.parametrize("header", [None, "1", "0.02"])
@pytest.mark.parametrize("slots", [1, 16])
def test_ten_minutes_of_refusals_fail_no_task(header, slots):
    """S14.18: however short a pause the server asks for."""
    with simulate() as clock:

        @task(retries=3)
        def ask(row: int) -> None:
            if clock.monotonic() < 600:
                raise RetryAfter(header)

        with BlockingQueue(MemoryQueueStorage(), tasks=[ask], max_concurrent_tasks=slots) as queue:
            records = queue.wait_all(queue.enqueue_all([ask.bind(row) for row in range(50)]))

    assert {one.status for one in records} == {"completed"}


@memory_only
async def test_a_row_that_is_always_refused_fails_beside_rows_that_complete(make_queue):
    """S14.18: otherwise a row that is always refused would pause a busy service for ever."""
    queue, server = make_queue(max_concurrent_tasks=2), Refusing({0: throttled(99)})
    queue.register(Work, server, retries=1)
    await queue.enqueue_all([Work(number) for number in range(60)])
    await run_all(queue)

    assert server.calls[0] == MOST_CALLS


@pytest.mark.medium
def test_refusals_of_calls_that_ran_together_count_as_one_pause():
    """S14.18."""
    calls = Counter()
    with simulate() as clock:

        @task(retries=1)
        async def refuse(row: int) -> None:
            calls[row] += 1
            await clock.sleep_async(1 + row)
            raise RetryAfter(60)

        with BlockingQueue(MemoryQueueStorage(), tasks=[refuse], max_concurrent_tasks=4) as queue:
            queue.wait_all(queue.enqueue_all([refuse.bind(row) for row in range(4)]))

    assert min(calls.values()) > LOST_RACES
    assert clock.monotonic() > MOST_USELESS * 60


@memory_only
async def test_each_key_counts_its_own_pauses(queue, monkeypatch, clock):
    """S14.18: the counts also outlast the pruning of ended pauses, or the tasks would never fail."""
    monkeypatch.setattr(pauses, "PRUNE_THRESHOLD", 2)
    server = Refusing({number: throttled(99, seconds=1) for number in range(6)})
    queue.register(Work, server, retries=1, limit_by=lambda work: work.n)
    await queue.enqueue_all([Work(number) for number in range(6)])
    await queue.start()
    await advance(queue, clock, 20 * MINUTE)

    assert (await queue.counts())["failed"] == 6
    assert all(MOST_USELESS < calls <= MOST_CALLS for calls in server.calls.values())


class QuotaError(RetryAfter):
    pass


@memory_only
@pytest.mark.parametrize(
    ("error", "status"),
    [
        (QuotaError(0), "completed"),
        (ExceptionGroup("requests", [RetryAfter(0)]), "completed"),
        (ExceptionGroup("requests", [RetryAfter(0), KeyError()]), "failed"),
        (type("RetryAfter", (Exception,), {})(), "failed"),
    ],
    ids=["subclass", "group", "mixed group", "same name"],
)
async def test_the_class_of_the_error_counts_and_not_its_name(queue, error, status):
    """S14.18."""
    record = await outcome(queue, Refusing({0: [error, RetryAfter(0)]}), retries=1, retry_delay=0)

    assert record.status == status


@memory_only
async def test_another_error_in_between_ends_the_row_of_refusals(queue):
    """S14.18."""
    server = Refusing({0: [RetryAfter(0), OSError(), RetryAfter(0)]})

    assert_task(await outcome(queue, server, retries=2, retry_delay=0), "failed", attempts=3)


@memory_only
async def test_a_retry_by_hand_gives_a_function_without_retries_one_call(queue):
    """S14.18."""
    server = Refusing({0: throttled(99)})
    await queue.retry((await outcome(queue, server)).id)
    await queue.drain()

    assert server.calls[0] == 2


@pytest.mark.parametrize("storage", ["memory", "sqlite"], indirect=True)
async def test_the_next_program_knows_that_a_task_is_throttled(make_queue, clock):
    """S14.18."""
    server = Refusing({0: throttled(3, seconds=60)})
    first = make_queue()
    task_id = await submit(first, server, retries=1)
    await first.drain()
    await first.close()
    second = make_queue()
    second.register(Work, server)
    await second.start()
    await advance(second, clock, 3 * MINUTE)

    assert_task(await second.get_task(task_id), "completed", attempts=2)


@memory_only
@pytest.mark.parametrize("is_stopped", [False, True])
async def test_reports_that_always_ask_for_a_pause_end_their_task(queue, is_stopped):
    """S14.18: such a hand-off is no help, and the queue need not be started when the report comes."""
    references = []

    async def hand_off(work, context):
        references.append(context.hand_off())

    task_id = await submit(queue, hand_off, retries=1)
    for _ in range(MOST_CALLS):
        await queue.drain()
        if is_stopped:
            await queue.stop()
        await queue.fail_hand_off(task_id, RetryAfter(0), reference=references[-1])
        if is_stopped:
            await queue.start()

    assert_task(await queue.get_task(task_id), "failed")
    assert len(references) == MOST_CALLS


async def test_the_report_of_a_hand_off_is_throttled_alike(queue):
    """S14.18, S9.3: the attempts have the same number, so their references must differ in another way."""
    references = []

    async def hand_off(work, context):
        references.append(context.hand_off())

    task_id = await submit(queue, hand_off, retries=1)
    for _ in range(4):
        await queue.drain()
        await queue.fail_hand_off(task_id, RetryAfter(0), reference=references[-1])
    await queue.drain()

    assert_task(await queue.get_task(task_id), "running", attempts=2)
    assert len(set(references)) == 5


@memory_only
async def test_a_task_fails_although_each_program_sees_only_one_refusal(make_queue, clock):
    """S14.18: as under cron, where it would keep all other tasks from running."""
    server = Refusing({0: throttled(99, seconds=60)})
    for start in range(MOST_CALLS + 1):
        queue = make_queue()
        queue.register(Work, server, retries=1)
        if not start:
            await queue.enqueue_all([Work(0), Work(1)])
        await run_all(queue)
        await queue.close()
        clock.advance(10 * MINUTE)

    assert server.calls == {0: MOST_CALLS, 1: 1}


@pytest.mark.medium
def test_a_task_that_is_always_refused_fails_although_the_pauses_help_others():
    """S14.18: a service would otherwise be paused for most of its time."""
    calls = Counter()
    with simulate() as clock:

        @task(retries=1)
        async def ask(row: int) -> None:
            calls[row] += 1
            await clock.sleep_async(1)
            if row == 0 or calls[row] == 1:
                raise RetryAfter(60)

        with BlockingQueue(MemoryQueueStorage(), tasks=[ask], max_concurrent_tasks=2) as queue:
            records = queue.wait_all(queue.enqueue_all([ask.bind(row) for row in range(80)]))

    assert [one.status for one in records] == ["failed"] + ["completed"] * 79
    assert MOST_USELESS < calls[0] <= MOST_CALLS


@pytest.mark.slow
def test_no_row_is_lost_with_more_slots_than_a_task_may_have_refusals():
    """S14.18."""
    assert lost_rows(TokenBucket(1, seconds=1), slots=70, rows=80) == 0


@pytest.mark.parametrize("storage", ["memory", "sqlite"], indirect=True)
@pytest.mark.parametrize("keys", [None, old], ids=["plain", "encrypted"])
async def test_the_failure_has_the_number_of_refusals_in_a_row(make_queue, keys):
    """S14.18: also if nothing else tells two failures apart."""
    queue = make_queue(encryption=keys)
    task_id = await submit(queue, Refusing({0: throttled(4)}), retries=math.inf)
    await queue.drain()
    failure = (await queue.get_task(task_id)).last_failure

    assert (failure.kind, failure.refusals, failure.to_json()["refusals"]) == ("error", 4, 4)
    assert (
        TaskFailure.from_json(failure.to_json()).refusals == pickle.loads(pickle.dumps(failure)).refusals == 4
    )
