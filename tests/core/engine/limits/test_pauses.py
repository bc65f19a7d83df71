"""`RetryAfter`, and the pause that it begins (S14.16, S14.17)."""

import asyncio
import math
import pickle
from decimal import Decimal
from email.utils import format_datetime
from unittest.mock import Mock

import pytest

from durable_queue import (
    BlockingQueue,
    ManualGate,
    MemoryQueueStorage,
    ReasonKind,
    RetryAfter,
    RetryPolicy,
    task,
)
from durable_queue._core.engine.limits import pauses
from durable_queue._core.engine.queue_base import engine_of
from durable_queue.testing import FAKE_START, advance, simulate
from tests.core.engine.common import (
    DAY,
    HOUR,
    MINUTE,
    SECOND,
    TICK,
    assert_task,
    memory_only,
    outcome,
    run_all,
    submit,
    tries,
)
from tests.core.engine.handlers import succeed
from tests.helpers.support import Other, Work

IN_A_MINUTE = FAKE_START + MINUTE


class Server:
    """A handler of `Work` that notes its calls, and raises the error of a number once."""

    def __init__(self, errors):
        self.errors, self.calls = errors, []

    async def __call__(self, work, context):
        self.calls.append(work.n)
        if work.n in self.errors:
            raise self.errors.pop(work.n)


def raising(error):
    async def handler(task, context):
        raise error

    return handler


async def test_no_call_of_the_function_starts_until_the_pause_has_ended(queue, clock):
    """S14.16, S14.17: other functions go on, and the throttled task keeps its place."""
    server, ask = Server({1: RetryAfter(60)}), Mock(return_value=False)
    queue.register(Work, server, retry_policy=tries(2, HOUR), retry_if=ask, retry_delay=ask)
    queue.register(Other, succeed)
    *_, throttled, _, other = await queue.enqueue_all([Work(0), Work(1), Work(2), Other()])

    assert (await run_all(queue)).scheduled == 2
    await advance(queue, clock, MINUTE - TICK)
    assert server.calls == [0, 1]
    assert_task(await queue.get_task(other), "completed")
    await advance(queue, clock, TICK)

    assert server.calls == [0, 1, 1, 2]
    assert_task(await queue.get_task(throttled), "completed", attempts=2)
    ask.assert_not_called()


@memory_only
@pytest.mark.parametrize(
    ("given", "wait"),
    [
        (90, 90 * SECOND),
        (0.5, SECOND / 2),
        (Decimal(2), 2 * SECOND),
        (MINUTE, MINUTE),
        (" 120 ", 2 * MINUTE),
        ("1.5", 1.5 * SECOND),
        (format_datetime(IN_A_MINUTE, usegmt=True), MINUTE),
        (f"{IN_A_MINUTE:%A, %d-%b-%y %H:%M:%S} GMT", MINUTE),
        (IN_A_MINUTE.ctime(), MINUTE),
        (math.inf, 365 * DAY),
        ("Fri, 31 Dec 9999 23:59:59 GMT", 365 * DAY),
        *((one, HOUR) for one in (None, math.nan, "", "soon", "0", "-5", "inf", "1, 2", "31 Feb 2030 00:00")),
        (format_datetime(FAKE_START, usegmt=True), HOUR),
        (IN_A_MINUTE.timestamp(), MINUTE),
        (str(int(IN_A_MINUTE.timestamp())), MINUTE),
        (10**9, 365 * DAY),
        (10**9 + 1, HOUR),
        (40 * 365 * DAY, 365 * DAY),
        *((one, HOUR) for one in (-3, -0.001, -math.inf, -SECOND)),
    ],
    ids=lambda value: str(value)[:30],
)
async def test_the_length_of_the_pause(queue, given, wait):
    """S14.17: the policy's wait has no jitter here, because the pause and the retry end together."""
    policy = RetryPolicy.exponential(max_attempts=2, initial_delay=HOUR, jitter=True)
    task_id = await submit(queue, raising(RetryAfter(given)), retry_policy=policy)
    await queue.drain()
    [reason] = (await queue.explain(await queue.enqueue(Work()))).reasons

    assert (await queue.get_task(task_id)).next_attempt_at == reason.until == FAKE_START + wait


@memory_only
async def test_the_pause_that_is_left_to_the_policy_grows_with_the_attempts(queue, clock):
    """S14.17, S14.18: also while those do not count."""
    policy = RetryPolicy.exponential(max_attempts=3, initial_delay=MINUTE)
    task_id = await submit(queue, raising(RetryAfter()), retry_policy=policy)
    await queue.drain()
    for minutes in 1, 2, 4:
        assert (await queue.get_task(task_id)).next_attempt_at == clock.now() + minutes * MINUTE
        await advance(queue, clock, minutes * MINUTE)


@memory_only
@pytest.mark.parametrize("given", [0, 0 * SECOND])
async def test_a_number_can_ask_for_no_wait(queue, given):
    """S14.17: the retries bound it."""
    assert_task(
        await outcome(queue, raising(RetryAfter(given)), retry_policy=tries(3, HOUR)),
        "failed",
        attempts=3,
        error_type="RetryAfter",
    )


@pytest.mark.parametrize("given", [b"30", [30], FAKE_START])
def test_another_type_is_refused(given):
    with pytest.raises(TypeError, match=f"the text of the header, not {type(given).__name__}"):
        RetryAfter(given)


@pytest.mark.parametrize("given", [30, None, 2e9, "Wed, 21 Oct 2099 07:28:00 GMT"])
def test_a_pickle_keeps_the_pause(given):
    error = RetryAfter(given)
    copy = pickle.loads(pickle.dumps(error))

    assert (copy.seconds, copy.timestamp, str(copy)) == (error.seconds, error.timestamp, str(error))


async def test_with_limit_by_only_the_key_of_the_task_waits(queue, clock):
    """S14.16: the tasks for which `limit_by` returns None count as one key. S14.10: it needs no limit."""
    server = Server({10: RetryAfter(60), 0: RetryAfter(120)})
    queue.register(Work, server, retries=1, limit_by=lambda work: work.n // 10 or None)
    _, waiting, *_ = await queue.enqueue_all([Work(n) for n in (10, 11, 0, 1, 20, 21)])
    await run_all(queue)
    assert server.calls == [10, 0, 20, 21]
    explanation = await queue.explain(waiting)
    assert [(one.is_pause, one.is_for_key) for one in explanation.reasons] == [(True, True)]
    assert "which holds all tasks of its type and its key until" in explanation.sentence

    await advance(queue, clock, MINUTE)
    assert server.calls[4:] == [10, 11]
    await advance(queue, clock, MINUTE)
    assert server.calls[6:] == [0, 1]


@memory_only
async def test_the_end_of_the_pause_of_a_key_starts_its_tasks(queue, clock):
    """S14.16: the throttled task has no retry whose timer would wake the queue."""
    server = Server({0: RetryAfter(60)})
    queue.register(Work, server, max_concurrent=1, limit_by=lambda work: "host")
    await queue.enqueue_all([Work(0), Work(1)])
    await run_all(queue)
    assert server.calls == [0]

    await advance(queue, clock, MINUTE)
    assert server.calls == [0, 1]


async def test_explain_names_the_pause(queue):
    """S14.16: also for the throttled task, whose label is still that of a retry."""
    queue.register(Work, Server({0: RetryAfter(60)}), retries=1)
    throttled, waiting = await queue.enqueue_all([Work(0), Work(1)])
    await run_all(queue)
    explanation = await queue.explain(waiting)

    assert [(one.kind, one.is_pause, one.until) for one in explanation.reasons] == [
        (ReasonKind.RATE, True, IN_A_MINUTE)
    ]
    assert "the pause after RetryAfter, which holds all tasks of its type until" in explanation.sentence
    explanation = await queue.explain(throttled)
    assert [one.is_pause for one in explanation.reasons] == [False, True]
    assert explanation.short == "Retrying in 60 s"


@memory_only
@pytest.mark.parametrize("seconds", [(60, 10), (10, 60)])
async def test_the_longest_pause_counts(make_queue, clock, seconds):
    """S14.16."""
    queue, calls, have_begun = make_queue(max_concurrent_tasks=2), [], asyncio.Barrier(2)

    async def handler(work, context):
        calls.append(work.n)
        if len(calls) <= 2:
            await have_begun.wait()
            raise RetryAfter(seconds[work.n])

    queue.register(Work, handler, retries=1)
    await queue.enqueue_all([Work(0), Work(1)])
    await run_all(queue)
    await advance(queue, clock, MINUTE - TICK)
    assert len(calls) == 2
    await advance(queue, clock, TICK)
    assert len(calls) == 4


@pytest.mark.parametrize("options", [{}, {"limit_by": lambda work: "host", "max_concurrent": 2}])
async def test_a_task_that_is_claimed_already_is_not_called(make_queue, clock, options):
    """S14.16: its attempt does not count."""
    queue, server = make_queue(max_concurrent_tasks=2), Server({0: RetryAfter(60)})
    queue.register(Work, server, retries=1, **options)
    _, claimed = await queue.enqueue_all([Work(0), Work(1)])
    await run_all(queue)

    assert server.calls == [0]
    assert_task(await queue.get_task(claimed), "pending", attempts=0)
    await advance(queue, clock, MINUTE)
    assert server.calls == [0, 0, 1]


@memory_only
async def test_the_wait_of_the_retry_counts_from_the_error_and_not_from_the_write(queue, clock):
    """S14.17: otherwise newer tasks would use up the server's next quota before the retry is due."""

    class SlowToStore(RetryAfter):
        def __str__(self):
            clock.set(FAKE_START + SECOND)
            return "slow"

    task_id = await submit(queue, raising(SlowToStore(60)), retries=1)
    await queue.drain()
    record = await queue.get_task(task_id)

    assert (record.updated_at, record.next_attempt_at) == (FAKE_START + SECOND, IN_A_MINUTE)


@memory_only
async def test_a_function_without_retries_fails_with_a_warning_and_still_pauses(queue, clock, caplog):
    """S14.17."""
    server = Server({0: RetryAfter(60), 1: RetryAfter(60)})
    queue.register(Work, server)
    first, _ = await queue.enqueue_all([Work(0), Work(1)])
    await run_all(queue)
    assert server.calls == [0]
    await advance(queue, clock, MINUTE)

    assert_task(await queue.get_task(first), "failed", error="the server has asked for a pause of 60 s")
    assert caplog.text.count("has raised RetryAfter and has no retries") == 1


@memory_only
async def test_the_last_attempt_fails_without_that_warning(queue, caplog):
    """S14.17."""
    assert_task(await outcome(queue, raising(RetryAfter(0)), retries=1), "failed", attempts=2)
    assert "no retries" not in caplog.text


@memory_only
@pytest.mark.parametrize(("other", "status"), [(RetryAfter(10), "retryScheduled"), (KeyError(), "failed")])
async def test_a_group_pauses_and_is_left_to_retry_if_if_it_has_another_error(queue, other, status):
    """S14.17."""
    group = ExceptionGroup("requests", [other, RetryAfter(60), other])
    task_id = await submit(queue, raising(group), retries=1, retry_if=lambda _: False)
    await queue.drain()

    assert_task(await queue.get_task(task_id), status)
    [reason] = (await queue.explain(await queue.enqueue(Work()))).reasons
    assert reason.until == IN_A_MINUTE


@memory_only
async def test_defer_on_comes_first_and_the_pause_still_begins(queue):
    """S14.17."""
    server, gate = Server({0: RetryAfter(60)}), ManualGate()
    queue.add_gate("api", gate)
    task_id = await submit(queue, server, defer_on={Exception: "api"})
    await queue.drain()
    gate.open()
    await queue.drain()

    assert_task(await queue.get_task(task_id), "pending", attempts=0)
    assert server.calls == [0]


async def hand_off(work, context):
    context.hand_off("job")


@pytest.mark.parametrize("given", [60, format_datetime(IN_A_MINUTE, usegmt=True)])
async def test_the_report_of_a_hand_off_can_ask_for_a_pause(queue, given):
    """S14.16."""
    options = {"retries": 1, "retry_if": lambda _: False, "max_concurrent": 5}
    task_id = await submit(queue, hand_off, limit_by=lambda work: work.n, **options)
    await queue.drain()
    await queue.fail_hand_off(task_id, RetryAfter(given), reference="job")
    same, other = await queue.enqueue_all([Work(), Work(7)])
    await queue.drain()

    assert (await queue.get_task(task_id)).next_attempt_at == IN_A_MINUTE
    assert [(await queue.get_task(one)).attempts for one in (same, other)] == [0, 1]


@memory_only
async def test_ended_pauses_are_forgotten(queue, clock, monkeypatch):
    """S14.16: a crawler meets ever new hosts."""
    monkeypatch.setattr(pauses, "PRUNE_THRESHOLD", 4)
    queue.register(Work, raising(RetryAfter(1)), max_concurrent=1, limit_by=lambda work: work.n)
    await queue.start()
    for number in range(20):
        await queue.enqueue(Work(number))
        await advance(queue, clock, SECOND)

    assert len(engine_of(queue).limiter.pauses._servers) <= 4


@memory_only
async def test_a_pause_that_has_not_ended_is_not_forgotten(queue, monkeypatch):
    """S14.16: however many other hosts ask for one."""
    monkeypatch.setattr(pauses, "PRUNE_THRESHOLD", 4)
    server = Server({number: RetryAfter(60) for number in range(10)})
    queue.register(Work, server, max_concurrent=1, limit_by=lambda work: work.n)
    await queue.enqueue_all([Work(number) for number in [*range(10), 0]])
    await run_all(queue)

    assert server.calls == [*range(10)]


@pytest.mark.medium
@pytest.mark.parametrize("seed", [None, 1])
def test_a_quota_in_simulated_time_loses_no_row(seed):
    """S14.16, S33.2: the server allows 50 requests a minute."""
    with simulate(seed=seed) as clock:
        answered, refused = [], []

        @task(retries=1)
        async def ask(row: int) -> None:
            minute, passed = divmod(clock.now() - FAKE_START, MINUTE)
            await clock.sleep_async(0.1)
            if answered.count(minute) == 50:
                refused.append(minute)
                raise RetryAfter(MINUTE - passed)
            answered.append(minute)

        with BlockingQueue(MemoryQueueStorage(), tasks=[ask], max_concurrent_tasks=4) as queue:
            ids = queue.enqueue_all([ask.bind(row) for row in range(150)])
            assert {record.status for record in queue.wait_all(ids)} == {"completed"}

    assert answered == [0] * 50 + [1] * 50 + [2] * 50
    assert 0 < max(map(refused.count, refused)) <= 4
