"""A run stops early if the calls of a function keep failing (S30.22, S30.23), and ends with the cause (S30.26)."""

import asyncio
import math
import pickle
import subprocess
import sys
import traceback

import pytest

from durable_queue import (
    FakeQueueClock,
    MemoryQueueStorage,
    RateLimit,
    RetryAfter,
    TaskCancelledError,
    TaskContext,
    TaskFailedError,
    batched,
    run,
    task,
)
from durable_queue.testing import simulate
from tests.docs.quiet import python_path
from tests.helpers.waiting import until
from tests.script import world

ROWS = range(30)


def score(row: int) -> int:
    """Fail if the row is broken, and return what cannot be stored if it has a hook."""
    world.enter(row)
    return "no number" if row in world._orders()[1] else row


def scores(rows: list[int]) -> list[int | ValueError]:
    world.calls.append(rows[0])
    broken, hooks = world._orders()
    return [ValueError() if row in broken else "no number" if row in hooks else row for row in rows]


def spoil(rows):
    world.hooks.update(dict.fromkeys(rows, lambda: None))


def calls_of(function, rows=ROWS, *, tolerates=True):
    return [function.bind(row).output_or(None) if tolerates else function.bind(row) for row in rows]


def results(function, storage, rows=ROWS, **options):
    return run(calls_of(function, rows), storage, tasks=[function], **options)


def given_up(function, storage=None, rows=ROWS, *, tolerates=True, **options):
    calls = calls_of(function, rows, tolerates=tolerates)
    with pytest.raises(TaskFailedError, match="The run has stopped early") as raised:
        run(calls, storage or MemoryQueueStorage(), tasks=[function], **options)
    return raised.value


def statuses_in(storage):
    return [str(one.status) for one in asyncio.run(storage.get_all()) if one.type == "score"]


def test_calls_that_expire_keep_back_no_others_and_are_listed_with_their_errors(capsys):
    """S8.4, S30.22."""
    started = {}

    @task(retries=1, retry_delay=3600)
    def ask(row: int) -> int:
        context = TaskContext.current()
        started[row] = (context.now() - context.record.created_at).total_seconds()
        if row < 2:
            raise ConnectionError
        return row

    calls = [ask.bind(row).options(try_for=60 if row < 2 else None).output_or(None) for row in range(3)]
    with simulate():
        assert run(calls, MemoryQueueStorage(), tasks=[ask], give_up_after=2) == [None, None, 2]

    assert started == {0: 0, 1: 0, 2: 60}
    assert "2 calls of ask expired after ConnectionError" in capsys.readouterr().err


# By default


@pytest.mark.parametrize("tolerates", [False, True])
@pytest.mark.parametrize("options", [{}, {"cache": True}, {"cache_by": lambda row: row}])
def test_a_wrong_return_annotation_wastes_ten_calls(store, options, tolerates):
    """S30.23: after the correction, each row is paid for once."""
    function = task(score, **options)
    spoil(ROWS)
    error = given_up(function, store, tolerates=tolerates)
    assert world.taken() == [*range(10)]
    assert (error.task.payload, error.cause) == ({"row": 9}, error.task)
    assert "give_up_after=math.inf" in str(error)
    assert error.__notes__[0].startswith("10 of 30 tasks failed")

    world.reset()
    assert run(calls_of(function, tolerates=tolerates), store, tasks=[function]) == [*ROWS]
    assert world.taken() == [*ROWS]


def test_inf_never_gives_up():
    """S30.22."""
    spoil(ROWS)
    assert results(task(score), MemoryQueueStorage(), give_up_after=math.inf) == [None] * 30


def test_ordinary_errors_do_not_count_by_default():
    """S30.23."""
    world.broken.update(ROWS)
    assert results(task(score), MemoryQueueStorage()) == [None] * 30


def test_a_failure_before_the_call_does_not_count_by_default():
    """S30.23: nothing has been paid for."""
    function = task(score, cache_by=lambda row: 1 / (row // 20))
    assert results(function, MemoryQueueStorage(), range(21)) == [None] * 20 + [20]


def test_one_result_protects_a_function():
    """S30.23."""
    spoil(set(ROWS) - {9})
    assert results(task(score), MemoryQueueStorage()) == [None] * 9 + [9] + [None] * 20


@pytest.mark.parametrize("rows", [ROWS, [29, *range(29)]], ids=["behind", "before"])
def test_a_hit_protects_a_function(rows):
    """S30.23: also one whose turn has not come."""
    function, storage = task(score, cache=True), MemoryQueueStorage()
    results(function, storage, [29])
    spoil(range(15))

    assert results(function, storage, rows) == [None if row < 15 else row for row in rows]


@pytest.mark.parametrize("rows", [ROWS, [29, *range(29)]], ids=["behind", "before"])
@pytest.mark.parametrize("options", [{"cache": "arguments"}, {"cache_by": lambda row: row}])
def test_a_hit_that_other_code_may_have_made_protects_no_function(rows, options):
    """S30.23: each start still gets ten calls further, and a run that has got past its bad rows does so again."""
    function, storage = task(score, **options), MemoryQueueStorage()
    results(function, storage, [29])
    world.calls.clear()
    spoil(range(15))
    given_up(function, storage, rows)
    assert world.taken() == [*range(10)]

    for _ in range(2):
        assert results(function, storage, rows) == [None if row < 15 else row for row in rows]


def test_a_result_of_an_earlier_start_protects_a_function():
    """S30.23: the rows that are left fail in a new way."""
    function, storage = task(score), MemoryQueueStorage()
    world.broken.update(ROWS[1:])
    given_up(function, storage, give_up_after=1)
    world.reset()
    spoil(range(20))

    assert results(function, storage) == [0] + [None] * 19 + [*range(20, 30)]


def test_a_slow_success_among_the_running_calls_lets_the_run_go_on():
    """S30.23: the failures have only been faster."""
    storage = MemoryQueueStorage()

    @task(type="score")
    def slow_first(row: int) -> int:
        if row == 0:
            until(lambda: statuses_in(storage).count("failed") == 10)
        return score(row)

    spoil(range(1, 11))
    assert results(slow_first, storage, max_concurrent_tasks=2) == [0] + [None] * 10 + [*range(11, 30)]


@pytest.mark.parametrize("options", [{}, {"cache": True}])
def test_bad_rows_at_the_top_do_not_starve_the_others(options):
    """S30.23: each start gets ten calls further."""
    function, storage = task(score, **options), MemoryQueueStorage()
    spoil(range(25))
    for paid in 10, 20:
        given_up(function, storage)
        assert len(world.taken()) == paid

    assert results(function, storage) == [None] * 25 + [*range(25, 30)]


def test_a_run_that_has_got_past_its_bad_rows_does_so_again():
    """S30.23: nothing but the last run shows that this function works."""
    function, storage = task(score), MemoryQueueStorage()
    spoil(range(15))
    given_up(function, storage)
    for _ in range(2):
        assert results(function, storage) == [None] * 15 + [*range(15, 30)]


def test_a_last_run_in_which_all_calls_have_failed_allows_no_more_calls():
    """S30.23: as after an upgrade from a release that never gave up."""
    function, storage = task(score), MemoryQueueStorage()
    spoil(ROWS)
    results(function, storage, give_up_after=math.inf)
    world.calls.clear()
    given_up(function, storage)

    assert len(world.calls) == 10


# With the option


@pytest.mark.parametrize("tolerates", [False, True])
def test_failures_in_a_row_stop_the_run_and_the_rest_stays_stored(tolerates):
    """S30.22: a success ends a streak."""
    function, storage = task(score), MemoryQueueStorage()
    world.broken.update({0, 1, 3, 4, 5})
    error = given_up(function, storage, range(8), tolerates=tolerates, give_up_after=3)

    assert error.task.payload == {"row": 5}
    assert "3 calls of this function failed in a row" in str(error)
    assert statuses_in(storage) == ["failed"] * 2 + ["completed"] + ["failed"] * 3 + ["pending"] * 2
    world.reset()
    assert run(calls_of(function, range(8), tolerates=tolerates), storage, tasks=[function]) == [*range(8)]
    assert world.taken() == [0, 1, 3, 4, 5, 6, 7]


@pytest.mark.parametrize("retries", [0, 2])
@pytest.mark.parametrize("batches", [False, True])
def test_the_bad_rows_of_the_last_run_do_not_starve_new_ones(store, retries, batches):
    """S30.22: between the hits, they fail in a row. Their retries do not keep the new rows back either."""
    function = task(
        batched(2)(scores) if batches else score, cache="arguments", retries=retries, retry_delay=60
    )
    world.broken.update(ROWS[:20:2])
    results(function, store, ROWS[:20], give_up_after=3, clock=FakeQueueClock())
    clock, times = FakeQueueClock(), []
    began = clock.now()
    world.hooks[21] = lambda: times.append(clock.now())
    found = results(function, store, give_up_after=3, clock=clock)

    assert found[22:] == [*ROWS[22:]]
    assert times == [began] * (not batches)


@pytest.mark.parametrize(("size", "calls"), [(1, 4 + 3), (4, 1 + 3)])
def test_an_outage_ends_a_run_once_the_last_failures_are_allowed_for(size, calls):
    """S30.22: the allowance is in tasks, so the items of one failed call do not allow as many calls."""
    function, storage = task(batched(size)(scores), cache="arguments"), MemoryQueueStorage()
    world.broken.update(range(4))
    results(function, storage, range(8), give_up_after=5)
    world.broken.update(ROWS)
    world.calls.clear()
    error = given_up(function, storage, ROWS[8:], give_up_after=3)

    assert len(world.calls) == calls
    assert f"{calls} calls of this function failed in a row" in str(error)


def test_values_that_the_last_run_could_not_store_allow_no_more_failures():
    """S30.22: each of those calls is paid for and lost."""
    function, storage = task(score, cache="arguments"), MemoryQueueStorage()
    spoil(ROWS[1:])
    for _ in range(2):
        given_up(function, storage, give_up_after=3)
        assert world.taken()[-1] == 3


def test_a_retry_that_is_still_to_come_does_not_delay_the_end():
    """S30.22."""
    world.broken.update(range(3))
    clock = FakeQueueClock()
    began = clock.now()
    function = task(score, retries=1, retry_delay=lambda error: 3600 if "0" in str(error) else 0)
    given_up(function, give_up_after=2, clock=clock, max_concurrent_tasks=3)

    assert (world.calls.count(0), clock.now()) == (1, began)


@pytest.mark.parametrize(("slots", "most_rows"), [(1, 3), (4, 6)])
@pytest.mark.parametrize("batches", [False, True])
def test_new_rows_wait_while_the_retries_of_a_streak_are_open(slots, most_rows, batches):
    """S30.22: otherwise every row would be paid for before the first one has failed for good."""
    world.broken.update(ROWS)
    function = task(batched(1)(scores) if batches else score, retries=3)
    given_up(function, give_up_after=3, clock=FakeQueueClock(), max_concurrent_tasks=slots)

    assert 3 <= len(set(world.calls)) <= most_rows


@pytest.mark.parametrize("batches", [False, True])
@pytest.mark.parametrize("rate", [None, RateLimit(10, per=60)])
def test_scattered_bad_rows_are_no_streak_although_their_retries_come_together(rate, batches):
    """S30.22."""
    bad = ROWS[1:-1:3]
    world.broken.update(bad)
    function = task(batched(2)(scores) if batches else score, retries=3, rate_limit=rate)

    options = {"give_up_after": 3, "clock": FakeQueueClock(), "random_fraction": lambda: 0.5}
    found = results(function, MemoryQueueStorage(), **options)
    assert found == [None if row in bad else row for row in ROWS]


def test_an_outage_after_scattered_bad_rows_is_a_streak():
    """S30.22."""
    world.broken.update([0, 2, 4, *ROWS[6:]])
    options = {"give_up_after": 3, "clock": FakeQueueClock(), "random_fraction": lambda: 0.5}
    error = given_up(task(score, retries=3), **options)

    assert max(world.calls) == error.task.payload["row"] == 8


def test_retries_that_are_merged_anew_leave_no_slot_to_new_rows():
    """S30.22: the retries of the first two calls share a call from then on."""
    clock = FakeQueueClock()
    began = clock.now()

    # All retries are due at whole minutes.
    @task(retries=5, retry_delay=lambda error: 60 - (clock.now() - began).total_seconds() % 60)
    @batched(2)
    def embed(rows: list[int]) -> list[int]:
        world.calls.extend(rows)
        raise ConnectionError

    # The first rows become ready one by one, and the others when the streak has begun.
    calls = [embed.bind(row).options(delay=min(row, 3)) for row in ROWS]
    with pytest.raises(TaskFailedError, match="stopped early"):
        run(calls, MemoryQueueStorage(), tasks=[embed], give_up_after=3, clock=clock)
    assert max(world.calls) < 8


def test_scattered_keys_that_are_always_throttled_are_no_streak():
    """S30.22."""

    @task(retries=1, limit_by=lambda row: f"host {row}", max_concurrent=1)
    def fetch(row: int) -> int:
        if row % 3 == 0:
            raise RetryAfter(60)
        return row

    found = results(fetch, MemoryQueueStorage(), give_up_after=3, clock=FakeQueueClock())
    assert found == [row if row % 3 else None for row in ROWS]


def test_failures_during_a_short_pause_keep_back_the_new_rows():
    """S30.22: their retries come long after the pause has ended."""

    @task(retries=1, retry_delay=lambda error: 60)
    async def fetch(row: int) -> int:
        world.calls.append(row)
        # All four calls have begun when the first one asks for the pause.
        while len(world.calls) < 4:  # noqa: ASYNC110 - no time passes
            await asyncio.sleep(0)
        raise RetryAfter(1) if row == 0 else ConnectionError

    given_up(fetch, give_up_after=3, clock=FakeQueueClock(), max_concurrent_tasks=4)
    assert max(world.calls) == 3


def test_the_pauses_of_some_keys_do_not_keep_back_the_other_keys():
    """S30.22, S14.16."""
    clock, times = FakeQueueClock(), []

    @task(retries=1, limit_by=lambda row: f"host {row}", max_concurrent=1)
    def fetch(row: int) -> int:
        if row < 3 and TaskContext.current().attempt == 1:
            raise RetryAfter(3600)
        times.append((row, clock.now()))
        return row

    began = clock.now()
    results(fetch, MemoryQueueStorage(), range(4), give_up_after=3, clock=clock)
    assert times[0] == (3, began)


@pytest.mark.parametrize("retries", [1, math.inf])
def test_failures_that_a_retry_mends_do_not_count(retries):
    """S30.22: the first success lets the new rows start, which endless retries never keep back."""

    @task(retries=retries)
    def flaky(row: int) -> int:
        world.calls.append(row)
        if TaskContext.current().attempt == 1:
            raise ConnectionError
        return row

    options = {"give_up_after": 2, "clock": FakeQueueClock(), "random_fraction": lambda: 0.5}
    assert results(flaky, MemoryQueueStorage(), range(4), **options) == [*range(4)]
    assert world.calls == ([0, 1, 0, 1, 2, 3, 2, 3] if retries == 1 else [*range(4)] * 2)


def test_a_hit_ends_no_streak():
    """S30.22."""
    function, storage = task(score, cache=True), MemoryQueueStorage()
    results(function, storage, ROWS[::2])
    world.reset()
    world.broken.update(ROWS)
    given_up(function, storage, give_up_after=3)

    assert world.taken() == [1, 3, 5]


def test_a_hit_on_an_output_ends_no_streak():
    """S30.22: such a hit has an attempt of its own."""
    function, storage = task(score, cache=True), MemoryQueueStorage()
    results(function, storage, ROWS[::2])
    world.reset()
    world.broken.update(ROWS)

    @task
    def same(row: int) -> int:
        return row

    calls = [function.bind(same.bind(row).output) for row in ROWS]
    with pytest.raises(TaskFailedError, match="stopped early"):
        run(calls, storage, tasks=[function, same], give_up_after=3)
    assert world.taken() == [1, 3, 5]


def test_each_function_has_its_own_streak_and_all_functions_stop():
    """S30.22: a failure by a dependency and a cancellation do not count."""
    function = task(score)

    @task
    def other(row: int) -> int:
        world.calls.append(f"other {row}")
        if row % 2:
            raise TaskCancelledError
        return row

    world.broken.update(ROWS)
    calls = [one.bind(row) for row in range(5) for one in (function, other)]
    calls.append(other.bind(function.bind(9).output))
    with pytest.raises(TaskFailedError, match="of 'score' failed"):
        run(calls, MemoryQueueStorage(), tasks=[function, other], give_up_after=3)

    assert world.calls == [0, "other 0", 1, "other 1", 2]


def test_the_running_calls_finish():
    """S30.22: their success does not undo the decision."""
    storage = MemoryQueueStorage()

    @task(type="score")
    def slow_first(row: int) -> int:
        if row == 0:
            until(lambda: statuses_in(storage).count("failed") == 2)
            assert not TaskContext.current().cancellation_requested
        return score(row)

    world.broken.update([1, 2])
    given_up(slow_first, storage, range(5), give_up_after=2, max_concurrent_tasks=2, stop_grace=0)

    assert statuses_in(storage) == ["completed", "failed", "failed", "pending", "pending"]


def test_a_run_with_nothing_left_to_save_returns():
    """S30.22: the last call is a hit."""
    function, storage = task(score, cache=True), MemoryQueueStorage()
    results(function, storage, [3])
    world.broken.update(range(3))

    assert results(function, storage, range(4), give_up_after=3) == [None, None, None, 3]


def test_calls_that_are_made_one_at_a_time_give_up_too():
    """S30.22: no further call of the failing function is stored when the streak gets too long."""
    function = task(score)

    @task
    def page(number: int, before: int | None) -> int:
        return page.bind(number + 1, function.bind(number).output_or(None)).output if number < 30 else 0

    world.broken.update(ROWS)
    with pytest.raises(TaskFailedError, match="stopped early"):
        run(page.bind(0, None), MemoryQueueStorage(), tasks=[function, page], give_up_after=3)
    assert world.calls == [0, 1, 2]


@pytest.mark.parametrize(
    ("broken", "options", "calls"),
    [
        (ROWS, {"give_up_after": 3}, 3),
        ([*range(4), *range(6, 30)], {"give_up_after": 3}, 6),
        (ROWS[::2], {"give_up_after": 1}, None),
        (ROWS[1::2], {"give_up_after": 1}, None),
    ],
)
def test_a_batch_counts_once_and_succeeds_with_one_item(broken, options, calls):
    """S30.22."""
    function = task(batched(2)(scores))
    world.broken.update(broken)
    if calls is None:
        assert results(function, MemoryQueueStorage(), **options).count(None) == 15
    else:
        given_up(function, **options)
        assert len(world.calls) == calls


def test_the_default_counts_a_batch_once():
    """S30.23."""
    spoil(ROWS)
    given_up(task(batched(2)(scores)))
    assert len(world.calls) == 10


@pytest.mark.medium
@pytest.mark.parametrize("seed", [None, 1])
def test_a_run_gives_up_in_simulated_time(seed):
    """S30.22, S33.2: it is waiting for a late retry when the streak gets too long."""

    @task(retries=1)
    def throttled(row: int) -> int:
        world.calls.append(row)
        raise RetryAfter(3600)

    with simulate(seed=seed):
        given_up(throttled, give_up_after=2)
    assert world.calls == [0] * 26 + [1, 1]


@pytest.mark.parametrize(("value", "error"), [(0, ValueError), (2.5, TypeError), (True, TypeError)])
def test_a_wrong_value_is_refused(value, error):
    with pytest.raises(error, match="give_up_after"):
        results(task(score), MemoryQueueStorage(), give_up_after=value)


# The cause


def test_a_traceback_ends_with_the_cause():
    """S30.26: the notes keep their values, and the text of the error stays out of them."""
    world.broken.add(1)
    function = task(score)
    with pytest.raises(TaskFailedError) as raised:
        run(calls_of(function, range(3), tolerates=False), MemoryQueueStorage(), tasks=[function])
    error = raised.value

    assert "".join(traceback.format_exception(error)).endswith(
        "\nThe cause: score(1) failed with ValueError\n"
    )
    assert "The cause" not in "".join(error.__notes__)
    assert pickle.loads(pickle.dumps(error.__notes__)) == error.__notes__


def test_the_cause_is_the_call_that_has_failed_and_not_one_that_takes_its_output():
    """S30.26."""
    world.broken.add(1)
    function = task(score)
    with pytest.raises(TaskFailedError) as raised:
        run(function.bind(function.bind(1).output), MemoryQueueStorage(), tasks=[function])

    last = "".join(traceback.format_exception(raised.value)).splitlines()[-1]
    assert last == "The cause: score(1) failed with ValueError"


def test_the_cause_has_the_text_that_the_queue_has_worded():
    """S30.26."""
    spoil(ROWS)
    error = given_up(task(score))

    last = "".join(traceback.format_exception(error)).splitlines()[-1]
    assert last == f"The cause: score(9) failed with PayloadError: {error.task.last_failure.error}"


SCRIPT = """
import sys
from durable_queue import run, task

@task
def invert(row: int) -> int:
    raise ValueError("secret\\nsecond line")

options = {}
if sys.argv[1:]:
    from durable_queue.encryption import Keys, new_key
    options["encryption"] = Keys([new_key()])
run(invert.bind(0), "run.db", **options)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        ([], "invert(0) failed with ValueError: secret"),
        pytest.param(["encrypted"], "invert(...) failed with ValueError", marks=pytest.mark.integration),
    ],
)
def test_the_last_line_of_a_failed_script_has_the_text_of_the_error(tmp_path, monkeypatch, arguments, cause):
    """S30.26."""
    (tmp_path / "script.py").write_text(SCRIPT)
    monkeypatch.setenv("PYTHONPATH", python_path())
    ended = subprocess.run(
        [sys.executable, "script.py", *arguments], capture_output=True, text=True, check=False
    )

    assert ended.stderr.splitlines()[-1] == f"The cause: {cause}"
