"""Limits count calls, and a call that is not full makes the next one wait."""

import asyncio
import threading
from contextlib import nullcontext

import pytest

from durable_queue import ManualGate, RateLimit, ReasonKind, batched, task
from tests.core.engine.common import atomic_only, memory_only, statuses
from tests.helpers.relay import forced_relay
from tests.helpers.settling import settle
from tests.helpers.waiting import eventually


@atomic_only
async def test_slots_count_calls(new_shop):
    """S35.6."""
    shop = new_shop(5, queue={"max_concurrent_tasks": 2})
    ids = await shop.add(range(12))
    await shop.stall(2)

    [reason] = (await shop.queue.explain(ids[-1])).reasons
    assert (reason.kind, reason.count) == (ReasonKind.SLOTS, 2)
    assert (await shop.queue.health()).slots_used == 2
    assert [*map(len, shop.calls)] == [5, 5]

    shop.may_return.set()
    assert [*map(len, await shop.run())] == [5, 5, 2]
    assert (await shop.queue.health()).slots_used == 0


@memory_only
async def test_max_concurrent_counts_calls_and_leaves_the_other_slots_free(new_shop):
    """S35.6."""
    shop = new_shop(5, max_concurrent=2, queue={"max_concurrent_tasks": 3})
    ids = await shop.add(range(12))
    await shop.stall(2)
    await shop.queue.wait(await shop.queue.enqueue(shop.other.bind(0)))

    [reason] = (await shop.queue.explain(ids[-1])).reasons
    assert (reason.kind, reason.count) == (ReasonKind.LIMIT, 2)
    assert shop.calls == [[*range(5)], [*range(5, 10)], "other"]


@atomic_only
async def test_a_rate_counts_calls(new_shop, clock):
    """S35.6."""
    shop = new_shop(5, rate_limit=RateLimit(2, per=60), queue={"max_concurrent_tasks": 4})
    await shop.add(range(22))

    for calls in [5, 5], [5, 5, 5, 5], [5, 5, 5, 5, 2]:
        assert [*map(len, await shop.run())] == calls
        clock.advance(60)


@memory_only
async def test_a_timeout_fails_all_tasks_of_its_call(new_shop, clock, caplog):
    """S35.6."""
    shop = new_shop(3, timeout=10)
    ids = await shop.add(range(3))
    await shop.stall()

    clock.advance(10)

    assert {(await shop.queue.wait(one)).last_failure.error_type for one in ids} == {"TaskTimeoutError"}
    assert (shop.cancelled, len(caplog.messages)) == (1, 1)


@atomic_only
async def test_the_first_call_goes_at_once_and_the_next_waits(new_shop, clock):
    """S35.9."""
    shop = new_shop(3, wait=5)
    await shop.add([1])
    assert await shop.run() == [[1]]
    ids = await shop.add([2]) + await shop.add([3])
    clock.advance(4)

    assert await shop.run() == [[1]]
    [reason] = (await shop.queue.explain(ids[0])).reasons
    assert (reason.kind, (reason.until - clock.now()).total_seconds()) == (ReasonKind.RATE, 1)

    clock.advance(1)
    assert await shop.run() == [[1], [2, 3]]


@atomic_only
async def test_a_drain_with_retries_ends_the_wait_only_while_it_lasts(new_shop, clock):
    """S35.9."""
    shop = new_shop(3, wait=5)
    for number in 1, 2:
        await shop.add([number])
        await shop.run()

    assert (await shop.queue.drain(retries=True, timeout=60)).scheduled == 0

    assert shop.calls == [[1], [2]]
    clock.advance(5)
    for number in 3, 4:
        await shop.add([number])
        await shop.run()
    assert shop.calls == [[1], [2], [3]]


@atomic_only
@pytest.mark.parametrize("options", [{}, {"max_concurrent": 1, "limit_by": lambda currency: currency}])
async def test_the_wait_begins_only_when_no_task_is_left(new_shop, options):
    """S35.9."""
    shop = new_shop(3, wait=5, **options)
    await shop.add([1, 2, 3], "EUR")
    await shop.run()
    await shop.queue.enqueue_all([shop.price.bind(4, "EUR"), shop.price.bind(5, "USD")])
    await shop.run()
    await shop.add([6], "EUR")

    assert await shop.run() == [[1, 2, 3], [4], [5]]


@atomic_only
@pytest.mark.parametrize("ending", ["a second passes", "the other task ends"])
async def test_by_default_a_call_waits_only_while_other_tasks_run(new_shop, clock, ending):
    """S35.9."""
    shop = new_shop(9, wait=None, queue={"max_concurrent_tasks": 2})
    for number in 1, 2:
        await shop.add([number])
        await shop.run()
    shop.other_may_return.clear()
    await shop.queue.enqueue(shop.other.bind(0))
    await eventually(lambda: "other" in shop.calls)
    clock.advance(1)
    await shop.queue.wait(*await shop.add([3]))
    ids = await shop.add([4]) + await shop.add([5])
    await settle()
    assert shop.calls == [[1], [2], "other", [3]]

    clock.advance(1) if ending == "a second passes" else shop.other_may_return.set()

    await shop.queue.wait_all(ids)
    assert shop.calls[4:] == [[4, 5]]


@atomic_only
async def test_a_backlog_in_order_does_not_wait_between_its_items(new_shop):
    """S35.9."""
    shop = new_shop(9, wait=60)
    await shop.add([1, 2, 3], group="a", in_order="skip_failed")
    await shop.run()
    await shop.add([4], group="a", in_order="skip_failed")

    assert await shop.run() == [[1], [2], [3]]


@pytest.fixture(params=["without relay", "with relay"])
def either_way(request):
    with forced_relay() if request.param == "with relay" else nullcontext():
        yield


@memory_only
@pytest.mark.usefixtures("either_way")
@pytest.mark.parametrize("is_batched", [True, False])
@pytest.mark.parametrize("write", [1, 2])
async def test_a_function_that_is_replaced_while_a_call_fills_keeps_to_its_slot(
    new_shop, flaky, write, is_batched
):
    """S35.6."""
    shop = new_shop(3, queue={"storage": flaky})
    await shop.add(range(12))
    shop.may_return.clear()
    claim = flaky.gate("apply", nth=write)
    await shop.queue.start()
    await claim.reached()

    async def price(numbers):
        shop.calls.append(numbers)
        await shop.may_return.wait()

    shop.queue.register(task(batched(3)(price) if is_batched else price), replace=True)
    claim.release()
    await eventually(lambda: shop.calls)
    await settle()

    assert len(shop.calls) == (await shop.queue.health()).slots_used == 1


@memory_only
@pytest.mark.parametrize("ending", ["hit", "hold", "cancel"])
async def test_a_pool_that_makes_no_call_gives_its_start_of_the_rate_back(new_shop, flaky, clock, ending):
    """S35.6, S35.10."""
    # With a gate, the worker leaves even a hit to an attempt.
    shop = new_shop(
        2,
        cache_by=lambda numbers: numbers,
        requires={"net"},
        rate_limit=RateLimit(1, per=60),
        queue={"storage": flaky, "gates": {"net": ManualGate()}},
    )
    await shop.add([1])
    await shop.run()
    clock.advance(60)
    look_up = flaky.gate("get_entries")
    [first] = await shop.add([1 if ending == "hit" else 2])
    await look_up.reached()
    if ending != "hit":
        await (shop.queue.hold(first) if ending == "hold" else shop.queue.cancel(first, force=True))
    look_up.release()
    await shop.run()

    await shop.add([3])

    assert await shop.run() == [[1], [3]]


@memory_only
@pytest.mark.medium
async def test_a_thread_past_its_timeout_is_overdue_in_one_slot(make_queue, clock, caplog, monkeypatch):
    """S35.6."""
    monkeypatch.setattr("durable_queue._core.engine.attempts.stopping.OVERDUE_SECONDS", 0)
    began, may_return = threading.Semaphore(0), threading.Event()

    def block(items):
        began.release()
        may_return.wait(60)

    hang, other = task(batched(3)(block), timeout=5), task(block, type="other")
    queue = make_queue(tasks=[hang, other], max_concurrent_tasks=2)
    *_, last = await queue.enqueue_all([*map(hang.bind, range(3)), other.bind(0), other.bind(1)])
    await queue.start()
    try:
        for _ in range(2):
            await eventually(lambda: began.acquire(blocking=False))
        await settle()
        clock.advance(5)
        await eventually(lambda: caplog.messages)
        [reason] = (await queue.explain(last)).reasons
    finally:
        may_return.set()

    assert (reason.kind, reason.count, reason.is_overdue) == (ReasonKind.SLOTS, 2, False)
    assert "raise_if_cancelled" not in caplog.messages[0]


@memory_only
@pytest.mark.parametrize("options", [{"cache": "arguments"}, {"cache_by": lambda numbers: numbers}])
async def test_a_repeated_item_needs_no_start_of_the_rate_and_leaves_the_wait_alone(new_shop, clock, options):
    """S35.9, S35.10."""
    shop = new_shop(9, wait=60, rate_limit=RateLimit(1, per=10), **options)
    ids = await shop.add([1, 2, 1])
    await shop.run()
    assert await statuses(shop.queue, ids) == ["completed"] * 3

    clock.advance(10)
    await shop.add([3])

    assert await shop.run() == [[1, 2]]


@memory_only
async def test_repetitions_beside_a_full_call_complete_without_the_rate(new_shop):
    """S35.10."""
    shop = new_shop(2, cache="arguments", rate_limit=RateLimit(1, per=10))
    ids = await shop.add([1, 1, 1, 2])

    assert await shop.run() == [[1, 2]]
    assert await statuses(shop.queue, ids) == ["completed"] * 4


@memory_only
async def test_a_drain_with_retries_ends_the_wait_beside_a_task_that_waits_for_a_rate(new_shop, clock):
    """S35.9."""
    shop = new_shop(3, wait=600)
    shop.queue.add_rate_limit("slow", RateLimit(1, per=100), types=[shop.other])
    await shop.add([1])
    await shop.queue.enqueue_all([shop.other.bind(0), shop.other.bind(1)])
    await shop.run()
    await shop.add([2])

    draining = asyncio.create_task(shop.queue.drain(retries=True))
    await eventually(lambda: [2] in shop.calls)
    clock.advance(100)
    await draining

    assert shop.calls == [[1], "other", [2], "other"]


@memory_only
async def test_a_function_that_was_replaced_gets_no_further_items(new_shop, flaky):
    """S35.3."""
    # With a gate, only the attempt asks the cache.
    options = {"storage": flaky, "gates": {"net": ManualGate()}}
    shop = new_shop(3, cache_by=lambda numbers: numbers, requires={"net"}, queue=options)
    await shop.add(range(3))
    look_up = flaky.gate("get_entries")
    await shop.queue.start()
    await look_up.reached()

    shop.queue.register(task(batched(3)(lambda numbers: None), type="price"), replace=True)
    look_up.release()

    assert await shop.run() == [[0]]


@memory_only
async def test_limit_by_without_a_limit_gives_each_key_its_own_calls(new_shop):
    """S14.10, S35.2."""
    shop = new_shop(9, limit_by=lambda numbers: numbers % 2)
    await shop.add(range(4))

    assert await shop.run() == [[0, 2], [1, 3]]
