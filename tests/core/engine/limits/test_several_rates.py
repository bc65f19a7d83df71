"""A list of rates in `rate_limit` (S14.3)."""

from itertools import cycle
from random import Random

import pytest

from durable_queue import (
    BlockingQueue,
    FakeQueueClock,
    MemoryQueueStorage,
    RateLimit,
    ReasonKind,
    TaskStatus,
    UnknownTaskTypeError,
    batched,
    run,
    task,
)
from durable_queue._core.engine.limits.rates import Rate
from durable_queue._core.rules.sentences import Style
from durable_queue._operator.explained import describe_explanation
from durable_queue._script.waiting import Waiting
from durable_queue.testing import advance, simulate
from tests.core.engine.common import SECOND, memory_only
from tests.core.engine.handlers import succeed
from tests.helpers.support import Work

DAY = 86_400
RATES = [RateLimit(2, per=60), RateLimit(3, per=DAY)]
SECONDS = [0, 0, 60, DAY, DAY, DAY + 60, 2 * DAY]
"""When `RATES` let seven calls start."""


def noting(clock, **options):
    """Return a task function, and the list to which it adds the second and the host of each call."""
    began, starts = clock.now(), []

    @task(type="ask", **options)
    async def ask(host: str) -> None:
        starts.append(((clock.now() - began).total_seconds(), host))

    return ask, starts


@pytest.mark.parametrize("rates", [RATES, tuple(reversed(RATES)), [*RATES, *RATES, RateLimit(9, per=60)]])
async def test_a_call_starts_when_every_rate_allows_it(make_queue, clock, rates):
    """S14.3: neither the order of the rates nor a repetition matters."""
    queue, (ask, starts) = make_queue(max_concurrent_tasks=8), noting(clock, rate_limit=rates)
    queue.register(ask)
    await queue.enqueue_all([ask.bind("a") for _ in SECONDS])
    await queue.start()
    await advance(queue, clock, 3 * DAY * SECOND)
    assert [second for second, _ in starts] == SECONDS


async def test_each_rate_counts_for_each_key(make_queue, clock):
    """S14.3, S14.10."""
    queue, (ask, starts) = make_queue(max_concurrent_tasks=8), noting(clock)
    queue.register(ask, rate_limit=RATES, limit_by=lambda host: None if host == "free" else host)
    await queue.enqueue_all([ask.bind(host) for host in ("a", "b", "free") for _ in SECONDS])
    await queue.start()
    await advance(queue, clock, 3 * DAY * SECOND)
    for host, expected in ("a", SECONDS), ("b", SECONDS), ("free", [0] * 7):
        assert [second for second, one in starts if one == host] == expected


@memory_only
@pytest.mark.parametrize("limit_by", [None, lambda host: host])
async def test_explain_names_the_rate_that_ends_last(queue, clock, limit_by):
    """S14.3, S14.11."""
    began, (ask, _) = clock.now(), noting(clock, limit_by=limit_by)
    queue.register(ask, rate_limit=[RateLimit(1, per=60), RateLimit(2, per=DAY)])
    *_, last = await queue.enqueue_all([ask.bind("a") for _ in range(3)])
    await queue.start()
    for step, period, name in (1, 60, "ask: 1 per 60 s"), (60, DAY, "ask: 2 per 86400 s"):
        await advance(queue, clock, step * SECOND)
        explanation = await queue.explain(last)
        [reason] = explanation.reasons
        assert (reason.kind, reason.name, reason.until) == (ReasonKind.RATE, name, began + period * SECOND)
        assert reason.is_for_key == (limit_by is not None)
        assert f"waits for the rate limit {name!r}" in describe_explanation(explanation, Style())


@memory_only
@pytest.mark.parametrize("limit_by", [None, lambda host: host])
async def test_earlier_starts_count_for_the_rates_of_a_new_registration(queue, clock, limit_by):
    """S14.3: also for a rate that is new, and whatever its place in the list."""
    ask, starts = noting(clock, limit_by=limit_by)
    queue.register(ask, rate_limit=RateLimit(2, per=DAY))
    await queue.enqueue_all([ask.bind("a") for _ in range(9)])
    await queue.start()
    await advance(queue, clock, SECOND)
    for rates, total in (
        ([RateLimit(3, per=60), RateLimit(5, per=DAY)], 3),
        ([RateLimit(4, per=DAY), RateLimit(9, per=60)], 4),
        ([RateLimit(6, per=60)], 6),
        (None, 9),
    ):
        queue.register(ask, rate_limit=rates, replace=True)
        await advance(queue, clock, SECOND)
        assert len(starts) == total


@memory_only
async def test_a_later_change_of_the_list_changes_no_limit(queue, clock):
    """S14.3."""
    rates = list(RATES)
    queue.register(Work, succeed, rate_limit=rates)
    rates.clear()
    await queue.enqueue_all([Work(number) for number in range(5)])
    await queue.start()
    await advance(queue, clock, 600 * SECOND)
    assert (await queue.counts())[TaskStatus.COMPLETED] == 3


@memory_only
@pytest.mark.parametrize(
    ("rates", "error", "message"),
    [
        ([], ValueError, "at least one RateLimit; for no limit, pass None"),
        ((500, 60), TypeError, r"index 0 is of type int; write each rate like RateLimit\(500, per=60\)"),
        ([*RATES, None], TypeError, "index 2 is of type NoneType"),
        ([RATES], TypeError, "index 0 is of type list"),
        ("500/m", TypeError, "must be a RateLimit or a list of them, not str"),
    ],
)
async def test_a_wrong_list_is_refused_and_registers_nothing(queue, rates, error, message):
    """S14.3."""
    with pytest.raises(error, match=message):
        queue.register(Work, succeed, rate_limit=rates)
    with pytest.raises(UnknownTaskTypeError):
        await queue.enqueue(Work())


def test_several_limits_answer_as_the_strictest_would_alone():
    """S14.3: also with reservations, and with starts that a transaction has admitted."""
    chance = Random(1)
    limits = [RateLimit(2, per=3), RateLimit(4, per=10), RateLimit(7, per=30)]
    together, apart = Rate("all", limits, None, None), [Rate("one", [one], None, None) for one in limits]
    now = 0
    for _ in range(500):
        now += chance.choice([0, 1, 3, 10]) * 1_000_000
        taken, change = chance.randrange(3), chance.choice(["reserve", "started"])
        for rate in together, *apart:
            rate.reserve("a", 1) if change == "reserve" else rate.started("a", 1, now)
        assert together.free_at("a", taken, now) == max(one.free_at("a", taken, now) for one in apart)
        assert together.room("a", taken, now) == min(one.room("a", taken, now) for one in apart)
        assert (together.used_up_until("a", now) or 0) == max(
            one.used_up_until("a", now) or 0 for one in apart
        )


@pytest.mark.medium
def test_each_rate_counts_the_calls_of_a_batched_function_in_a_simulation():
    """S14.3, S35.6."""
    with simulate() as clock:
        began, starts = clock.now(), []

        @task(rate_limit=RATES)
        @batched(10, wait=0)
        def embed(texts: list[str]) -> None:
            starts.append(((clock.now() - began).total_seconds(), len(texts)))

        with BlockingQueue(MemoryQueueStorage(), tasks=[embed]) as queue:
            queue.wait_all(queue.enqueue_all([embed.bind(str(number)) for number in range(70)]))
    assert starts == [(second, 10) for second in SECONDS]


@pytest.mark.medium
def test_a_run_counts_the_starts_of_the_run_before(tmp_path):
    """S14.21."""
    clock = FakeQueueClock()
    ask, starts = noting(clock, rate_limit=RATES)
    for count in 3, 4:
        run([ask.bind("a") for _ in range(count)], tmp_path / "run.db", tasks=[ask], clock=clock)
    assert [second for second, _ in starts] == [0, 0, 60, DAY, DAY, DAY + 60, 2 * DAY]


@pytest.mark.medium
def test_a_run_explains_the_first_wait_for_each_longer_rate(monkeypatch, capsys):
    """S14.3."""
    clock, skip_time, may_skip = FakeQueueClock(), Waiting._skip_time, cycle([False, True])
    # A wait that is skipped at once is not explained.
    monkeypatch.setattr(Waiting, "_skip_time", lambda *given: next(may_skip) and skip_time(*given))
    ask, _ = noting(clock, rate_limit=RATES)
    run([ask.bind("a") for _ in SECONDS], MemoryQueueStorage(), tasks=[ask], clock=clock)
    first, second = capsys.readouterr().err.splitlines()
    assert "the rate limit 'ask: 2 per 60 s'" in first
    assert "the rate limit 'ask: 3 per 86400 s'" in second
