"""What an error of an item or of a whole call means for each task."""

import asyncio
import gc
import itertools
import weakref
from contextlib import contextmanager
from dataclasses import dataclass

import pytest

from durable_queue import ManualGate, RateLimit, RetryAfter, TaskFailedError, batched, task
from durable_queue.testing import advance
from tests.core.engine.common import atomic_only, memory_only, statuses
from tests.core.engine.effects import effects_of
from tests.helpers.settling import settle


class BadRequestError(Exception):
    pass


class Array:
    def tolist(self): ...


@atomic_only
async def test_an_exception_in_the_list_fails_only_its_task(new_shop, clock):
    """S35.4."""
    shop = new_shop(9, retries=1)
    shop.bad = {2}
    ids = await shop.add([1, 2, 3])
    await shop.run()
    clock.advance(60)

    assert await shop.run() == [[1, 2, 3], [2]]
    assert await statuses(shop.queue, ids) == ["completed", "failed", "completed"]
    with pytest.raises(TaskFailedError, match="ValueError"):
        await shop.queue.result(ids[1])


def sort_in_place(numbers):
    numbers.sort()
    return numbers


@memory_only
@pytest.mark.parametrize(
    ("body", "words"),
    [
        (lambda numbers: numbers[1:], "a list of length 2 for a list of length 3"),
        (lambda numbers: [*numbers, 0], "a list of length 4 for a list of length 3"),
        (lambda numbers: (one for one in numbers), "generator, not a list"),
        (lambda numbers: "abc", "str, not a list"),
        (lambda numbers: Array(), r"return list\(array\)"),
        (sort_in_place, "reordered"),
        (lambda numbers: [numbers.pop() for _ in range(3)], "shortened"),
    ],
)
async def test_results_that_cannot_be_matched_fail_all_tasks_for_good(make_queue, caplog, body, words):
    """S35.4."""
    function = task(batched(3)(body), type="price", retries=3)
    queue = make_queue(tasks=[function])
    ids = await queue.enqueue_all([function.bind(one) for one in (3, 1, 2)])
    async with queue:
        for one in ids:
            with pytest.raises(TaskFailedError, match=f"PayloadError.*{words}"):
                await queue.result(one)
        assert {(one.attempts, one.result_text) for one in await queue.get_tasks()} == {(1, None)}
    assert len(caplog.messages) == 1


@memory_only
async def test_a_function_may_replace_items_in_their_places_and_sort_without_results(make_queue):
    """S35.4."""

    @task
    @batched(3)
    def doubled(numbers: list[int]) -> list[int]:
        numbers[:] = [2 * one for one in numbers]
        return tuple(numbers)

    @task
    @batched(3)
    def store(numbers: list[int]) -> None:
        numbers.sort()

    queue = make_queue(tasks=[doubled, store])
    ids = await queue.enqueue_all([function.bind(one) for function in (doubled, store) for one in (2, 1, 4)])
    async with queue:
        assert [await queue.result(one) for one in ids] == [4, 2, 8, None, None, None]


@atomic_only
@pytest.mark.parametrize("size", [4, pytest.param(300, marks=pytest.mark.medium)])
async def test_the_tasks_of_a_failed_call_are_retried_together(new_shop, clock, caplog, size):
    """S35.5."""
    jitters = itertools.cycle([0.1, 0.9, 0.5])
    shop = new_shop(size, retries=1, queue={"random_fraction": lambda: next(jitters)})
    shop.errors = {0: OSError("down")}
    ids = await shop.add(range(size))
    await shop.run()
    assert len({one.next_attempt_at for one in await shop.queue.get_tasks()}) == 1

    clock.advance(60)

    assert await shop.run() == [[*range(size)]] * 2
    failures = [(await shop.queue.get_task(one)).last_failure for one in ids]
    assert {(one.error_type, one.attempt) for one in failures} == {("OSError", 2)}
    assert len({one.stack_trace for one in failures}) == 1
    assert "raise self.errors[number]" in failures[-1].stack_trace
    [line] = caplog.messages
    assert "OSError at" in line
    assert f"its call had {size} tasks" in line


@memory_only
async def test_an_error_of_defer_on_requeues_all_tasks(new_shop):
    """S35.5."""
    gate = ManualGate()
    shop = new_shop(3, defer_on={OSError: "net"}, queue={"gates": {"net": gate}})
    shop.errors = {1: OSError()}
    ids = await shop.add([1, 2, 3])
    await shop.run()
    shop.errors = {}
    gate.open()

    assert await shop.results(ids) == [10, 20, 30]
    assert shop.calls == [[1, 2, 3]] * 2


@atomic_only
async def test_a_bad_item_is_found_in_halves_without_using_attempts(new_shop):
    """S35.5."""
    shop = new_shop(8, split_on=BadRequestError, wait=60)
    shop.errors = {5: BadRequestError()}
    ids = await shop.add(range(7))

    assert await shop.run() == [[*range(7)], [0, 1, 2], [3, 4, 5, 6], [3, 4], [5, 6], [5], [6]]
    assert await statuses(shop.queue, ids) == ["completed"] * 5 + ["failed", "completed"]
    assert set(await shop.attempts(ids)) == {1}
    assert await shop.queue.stop() == []


@memory_only
async def test_the_retry_of_a_bad_item_splits_no_other_call(new_shop, clock):
    """S35.5."""
    shop = new_shop(8, split_on=BadRequestError, retries=2)
    shop.errors = {0: BadRequestError()}
    await shop.add([0, 1])
    await shop.run()
    for number in 2, 3:
        await shop.queue.pause()
        await shop.add([number])
        clock.advance(60)
        await shop.queue.resume()
        await shop.run()

    assert shop.calls == [[0, 1], [0], [1], [0], [2], [0], [3]]


@memory_only
async def test_each_half_counts_under_the_rate_and_takes_no_other_task(new_shop, clock):
    """S35.5."""
    shop = new_shop(4, split_on=(BadRequestError,), rate_limit=RateLimit(2, per=60))
    shop.errors = {3: BadRequestError(), 5: OSError()}
    await shop.add(range(6))

    assert await shop.run() == [[0, 1, 2, 3], [0, 1]]
    for _ in range(3):
        clock.advance(60)
        await shop.run()
    assert shop.calls[2:] == [[2, 3], [2], [3], [4, 5]]


@memory_only
async def test_a_damaged_item_fails_alone(new_shop, make_queue):
    """S35.1."""

    @task
    def price(numbers: str) -> None: ...

    shop = new_shop(3)
    ids = [
        *await shop.add([1]),
        await make_queue(tasks=[price]).enqueue(price.bind("two")),
        *await shop.add([3, 4]),
    ]

    assert await shop.run() == [[1, 3, 4]]
    assert await statuses(shop.queue, ids) == ["completed", "failed", "completed", "completed"]


@dataclass
class Row:
    number: int


@memory_only
@pytest.mark.parametrize("ending", ["returns", "raises", "returns errors", "is split"])
async def test_items_are_freed_without_the_garbage_collector(make_queue, ending):
    """S35.1: the items of a call may be large."""
    references = []

    @task(cache_by=lambda rows: rows.number)
    @batched(3, split_on=BadRequestError)
    async def store(rows: list[Row]) -> list[int | OSError]:
        references.extend(map(weakref.ref, rows))
        if ending in ("raises", "is split"):
            raise OSError if ending == "raises" else BadRequestError
        return [0 if ending == "returns" else OSError() for _ in rows]

    gc.disable()
    try:
        async with make_queue(tasks=[store]) as queue:
            await queue.enqueue_all([store.bind(Row(number)) for number in range(3)])
            await queue.drain()
            await settle()
            assert references
            assert [one() for one in references] == [None] * len(references)
    finally:
        gc.enable()


@memory_only
async def test_the_traceback_of_a_call_is_logged_once(new_shop, caplog):
    """S35.5."""
    shop = new_shop(3, retries=1, queue={"log_tracebacks": True})
    shop.errors = {0: OSError("down")}
    await shop.add(range(3))

    await shop.run()

    [line] = caplog.messages
    assert "OSError: down" in line


@memory_only
async def test_a_call_that_has_timed_out_is_not_split(make_queue, clock):
    """S35.5: it may have done a part of its work."""
    began = asyncio.Event()

    @task(timeout=5)
    @batched(2, split_on=BadRequestError)
    async def send(numbers: list[int]) -> None:
        began.set()
        try:
            await asyncio.Future()
        finally:
            raise BadRequestError

    queue = make_queue(tasks=[send])
    ids = await queue.enqueue_all([send.bind(1), send.bind(2)])
    await queue.start()
    await began.wait()
    clock.advance(5)
    await settle()

    try:
        assert await statuses(queue, ids) == ["failed"] * 2
    finally:
        await queue.stop(grace=0)


@atomic_only
async def test_a_pause_holds_back_the_next_call_and_splits_nothing(new_shop, clock):
    """S14.16, S14.17: with two slots, the next call has its tasks already when the pause begins."""
    shop = new_shop(2, split_on=Exception, retries=1, queue={"max_concurrent_tasks": 2})
    shop.errors[0] = RetryAfter(60)
    ids = await shop.add(range(6))
    assert await shop.run() == [[0, 1]]

    shop.errors.clear()
    await advance(shop.queue, clock, 60)
    assert shop.calls == [[0, 1], [0, 1], [2, 3], [4, 5]]
    assert [(await shop.queue.get_task(one)).attempts for one in ids] == [2, 2, 1, 1, 1, 1]


@atomic_only
@pytest.mark.parametrize("throttled", [0, 1])
async def test_a_pause_in_the_list_holds_back_the_next_call(make_queue, clock, throttled):
    """S14.16, S35.4: the pause begins when the call returns, whichever of its items asks for it."""
    calls = []

    @task(retries=1)
    @batched(9)
    async def ask(numbers: list[int], model: str) -> list[int | RetryAfter]:
        calls.append(list(numbers))
        return [RetryAfter(60) if one == throttled and len(calls) == 1 else one for one in numbers]

    queue = make_queue(tasks=[ask], max_concurrent_tasks=2)
    # With other arguments, the second call is ready in the same turn of the event loop as the first.
    ids = await queue.enqueue_all([ask.bind(0, "small"), ask.bind(1, "small"), ask.bind(2, "large")])
    await queue.start()
    await advance(queue, clock, 59)
    assert calls == [[0, 1]]

    await advance(queue, clock, 1)
    assert [await queue.result(one) for one in ids] == [0, 1, 2]


@atomic_only
@pytest.mark.parametrize(("size", "status"), [(1, "completed"), (2, "failed")])
async def test_a_marker_is_refused_in_a_call_of_several_tasks(new_shop, storage, size, status):
    """S35.2: it would cover only the first task, and a retry would only repeat the effect."""

    @contextmanager
    def once(context):
        yield
        with effects_of(storage) as effects:
            effects.done(context, 0)

    shop = new_shop(size, retries=3, queue={"middleware": [once]})
    ids = await shop.add([1, 2])
    await shop.run()

    assert await statuses(shop.queue, ids) == [status] * 2
    if failure := (await shop.queue.get_task(ids[1])).last_failure:
        assert "a marker would cover only this one task" in failure.error


@memory_only
async def test_the_tasks_of_a_call_that_is_throttled_again_keep_their_retries(new_shop, clock):
    """S14.18, S35.5: the call counts as one pause, however many tasks it has."""
    shop = new_shop(20, retries=1)
    shop.errors = {0: RetryAfter(1)}
    ids = await shop.add(range(20))
    await shop.run()
    await advance(shop.queue, clock, 60)
    assert [*map(len, shop.calls)] == [20] * 13

    await advance(shop.queue, clock, 3600)

    assert [*map(len, shop.calls)] == [20] * 26
    assert set(await statuses(shop.queue, ids)) == {"failed"}
