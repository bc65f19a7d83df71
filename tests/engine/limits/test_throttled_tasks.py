"""A task that is throttled again keeps its retries, as long as the pauses help (S14.18)."""

import asyncio
import math
import pickle
from collections import Counter

import pytest

from durable_queue import BlockingQueue, MemoryQueueStorage, ReasonKind, RetryAfter, TaskFailure, task
from durable_queue._engine.limits import pauses
from durable_queue.testing import advance, simulate
from tests.engine.common import MINUTE, SECOND, assert_task, memory_only, outcome, run_all, submit
from tests.helpers.settling import settle
from tests.helpers.support import Work
from tests.helpers.throttles import THROTTLES, TokenBucket
from tests.helpers.waiting import eventually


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


def lost_rows(throttle, *, slots, latency=0.3, rows=60, **options):
    """Return how many rows fail. An accepted request takes `latency` seconds, and a refused one far less.

    Some rows always reach the server later than others, as large uploads do.
    """
    with simulate(seed=slots) as clock:

        @task(retries=1, **options)
        async def ask(row: int) -> None:
            await clock.sleep_async(0.001 * (row * 7 % 20))
            if wait := throttle(clock.monotonic()):
                raise RetryAfter(wait + 0.000001)
            await clock.sleep_async(latency)

        with BlockingQueue(MemoryQueueStorage(), tasks=[ask], max_concurrent_tasks=slots) as queue:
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


@memory_only
@pytest.mark.parametrize("limit_by", [None, lambda work: "host"])
async def test_a_task_that_waits_for_a_lone_call_says_so_and_starts_after_it(make_queue, limit_by):
    """S14.18."""
    queue, server, may_return = (
        make_queue(max_concurrent_tasks=2),
        Refusing({0: throttled(6)}),
        asyncio.Event(),
    )

    async def slow_at_last(work, context):
        await server(work, context)
        await may_return.wait()

    await submit(queue, slow_at_last, retries=1, limit_by=limit_by)
    await eventually(lambda: server.calls[0] == 7)
    waiting = await queue.enqueue(Work(1))
    await settle()
    [reason] = (await queue.explain(waiting)).reasons
    may_return.set()
    await queue.drain()

    assert (reason.kind, reason.name, reason.count) == (ReasonKind.LIMIT, "RetryAfter", 1)
    assert_task(await queue.get_task(waiting), "completed")


@pytest.mark.medium
def test_no_row_is_lost_while_the_first_accepted_request_outlasts_ten_pauses():
    """S14.18: a model may take a minute for its answer."""
    assert lost_rows(TokenBucket(1, seconds=1), slots=16, latency=60, rows=20) == 0


async def test_only_the_first_refusal_uses_up_a_retry(queue):
    """S14.18."""
    server = Refusing({0: throttled(10)})

    assert_task(await outcome(queue, server, retries=1), "completed", attempts=2)
    assert server.calls[0] == 11


@memory_only
async def test_after_ten_useless_pauses_each_refusal_uses_up_a_retry(queue):
    """S14.18: also those of later tasks, until a pause has helped again."""
    server = Refusing({0: throttled(99), 1: throttled(99), 2: throttled(1), 3: throttled(10)})
    queue.register(Work, server, retries=2)
    ids = await queue.enqueue_all([Work(number) for number in range(4)])
    await run_all(queue)

    assert server.calls == {0: 12, 1: 3, 2: 2, 3: 11}
    assert [(await queue.get_task(one)).status for one in ids] == ["failed"] * 2 + ["completed"] * 2


@memory_only
async def test_a_task_that_was_never_throttled_does_not_show_that_a_pause_helps(make_queue):
    """S14.18: otherwise a row that is always refused would pause a busy service for ever."""
    queue, server = make_queue(max_concurrent_tasks=2), Refusing({0: throttled(99)})
    queue.register(Work, server, retries=1)
    await queue.enqueue_all([Work(number) for number in range(60)])
    await run_all(queue)

    assert server.calls[0] == 11


@pytest.mark.medium
def test_refusals_of_calls_that_ran_together_count_as_one_pause():
    """S14.18: the sixth to the tenth pause are each followed by a lone call."""
    calls = Counter()
    with simulate() as clock:

        @task(retries=1)
        async def refuse(row: int) -> None:
            calls[row] += 1
            await clock.sleep_async(1 + row)
            raise RetryAfter(60)

        with BlockingQueue(MemoryQueueStorage(), tasks=[refuse], max_concurrent_tasks=4) as queue:
            queue.wait_all(queue.enqueue_all([refuse.bind(row) for row in range(4)]))

    assert calls == {0: 11, 1: 7, 2: 7, 3: 7}


@memory_only
async def test_each_key_counts_its_own_pauses(queue, monkeypatch, clock):
    """S14.18: the counts also outlast the pruning of ended pauses, or the tasks would never fail."""
    monkeypatch.setattr(pauses, "PRUNE_THRESHOLD", 2)
    server = Refusing({number: throttled(99, seconds=1) for number in range(6)})
    queue.register(Work, server, retries=1, limit_by=lambda work: work.n)
    await queue.enqueue_all([Work(number) for number in range(6)])
    await queue.start()
    await advance(queue, clock, MINUTE)

    assert server.calls == dict.fromkeys(range(6), 11)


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
async def test_after_a_stop_the_count_waits_for_no_call_that_was_under_way(make_queue, clock):
    """S14.18: the hand-off of the first task never ends, and keeps the count at one until then."""
    queue, have_begun, calls = make_queue(max_concurrent_tasks=2), asyncio.Barrier(2), Counter()

    async def hand_off_or_refuse(work, context):
        calls[work.n] += 1
        if calls[work.n] <= 2:
            await have_begun.wait()
        if work.n == 0 and calls[0] == 2:
            return context.hand_off("job")
        raise RetryAfter(1)

    queue.register(Work, hand_off_or_refuse, retries=1)
    _, refused = await queue.enqueue_all([Work(0), Work(1)])
    await queue.start()
    await advance(queue, clock, MINUTE)
    assert_task(await queue.get_task(refused), "retryScheduled")
    await queue.stop(grace=0)
    await queue.start()
    await advance(queue, clock, MINUTE)

    assert_task(await queue.get_task(refused), "failed")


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
async def test_the_failure_says_that_its_task_is_throttled(queue, clock):
    """S14.18."""
    task_id = await submit(queue, Refusing({0: throttled(1, seconds=1)}), retries=math.inf)
    await advance(queue, clock, SECOND / 2)
    failure = (await queue.get_task(task_id)).last_failure

    assert (failure.kind, failure.is_throttled, failure.to_json()["throttled"]) == ("error", True, True)
    assert TaskFailure.from_json(failure.to_json()).is_throttled
    assert pickle.loads(pickle.dumps(failure)).is_throttled
