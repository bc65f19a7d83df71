"""A full call starts at once, also while its function waits for items (S35.9)."""

from collections import Counter
from random import Random

import pytest

from durable_queue import ReasonKind, batched, task
from durable_queue.testing import advance
from tests.core.engine.common import MINUTE, atomic_only, memory_only
from tests.core.engine.two_programs import POLL
from tests.helpers.settling import settle


async def waiting(new_shop, size, **options):
    """Return a shop whose first call has begun a wait of a minute."""
    shop = new_shop(size, wait=60, **options)
    await shop.add([0])
    assert await shop.run() == [[0]]
    shop.calls.clear()
    return shop


@atomic_only
@pytest.mark.medium
@pytest.mark.parametrize("slots", [1, 8])
async def test_items_that_arrive_one_by_one_make_their_full_calls_at_once(new_shop, clock, slots):
    """S35.9: only the rest waits."""
    shop = await waiting(new_shop, 50, queue={"max_concurrent_tasks": slots})
    for number in range(1, 510):
        await shop.add([number])
        assert len(await shop.run()) == number // 50
    await advance(shop.queue, clock, MINUTE)

    assert [*map(len, shop.calls)] == [50] * 10 + [9]


@atomic_only
@pytest.mark.parametrize("slots", [1, 2, 20])
@pytest.mark.parametrize(("size", "items"), [(2, 3), (5, 9), (5, 10), (5, 23)])
async def test_the_wait_goes_on_for_the_items_beyond_the_full_calls(new_shop, clock, slots, size, items):
    """S35.9."""
    shop = await waiting(new_shop, size, queue={"max_concurrent_tasks": slots})
    await shop.add(range(items))
    full, rest = divmod(items, size)

    assert await shop.run() == [[*range(size * n, size * n + size)] for n in range(full)]
    await advance(shop.queue, clock, MINUTE)
    assert [*map(len, shop.calls[full:])] == [rest] * bool(rest)


@memory_only
async def test_full_calls_run_side_by_side(new_shop):
    """S35.9."""
    shop = await waiting(new_shop, 3, queue={"max_concurrent_tasks": 4})
    shop.may_return.clear()
    await shop.add(range(10))
    await shop.stall(3)

    assert [*map(len, shop.calls)] == [3, 3, 3]


@atomic_only
@pytest.mark.parametrize("options", [{}, {"limit_by": lambda currency: currency}], ids=["argument", "key"])
async def test_only_tasks_that_may_share_a_call_fill_it(new_shop, options):
    """S35.9, S35.2."""
    shop = await waiting(new_shop, 3, **options)
    await shop.add([1, 2], "USD")
    await shop.add([3, 4], "CHF")
    assert await shop.run() == []
    await shop.add([5], "CHF")

    assert await shop.run() == [[3, 4, 5]]


@memory_only
@pytest.mark.parametrize("verb", ["cancel", "hold"])
async def test_a_task_that_is_not_ready_any_more_does_not_count(new_shop, verb):
    """S35.9."""
    shop = await waiting(new_shop, 3)
    first, _ = await shop.add([1, 2])
    await shop.run()
    await getattr(shop.queue, verb)(first)
    await shop.add([3])

    assert await shop.run() == []


@atomic_only
async def test_a_task_counts_once_it_is_due(new_shop, clock):
    """S35.9."""
    shop = await waiting(new_shop, 3)
    await shop.add([1])
    await shop.run()
    await shop.add([2, 3], delay=5)
    assert await shop.run() == []
    await advance(shop.queue, clock, 5)

    assert shop.calls == [[1, 2, 3]]


@atomic_only
async def test_tasks_that_take_outputs_count_by_their_keys(new_shop):
    """S35.9, S14.13: those keys are not known at the enqueue."""
    shop = await waiting(new_shop, 2, limit_by=lambda numbers: numbers % 2)
    await shop.add(shop.other.bind(number).output for number in (1, 2, 3))

    assert [call for call in await shop.run() if call != "other"] == [[1, 3]]


@memory_only
async def test_a_full_call_that_waits_for_a_slot_is_not_said_to_wait_for_items(new_shop):
    """S35.9."""
    shop = await waiting(new_shop, 2)
    shop.may_return.clear()
    await shop.add([1, 2])
    await shop.stall()
    [short] = await shop.add([3], "USD")
    full, _ = await shop.add([4, 5])

    assert ReasonKind.RATE in [one.kind for one in (await shop.queue.explain(short)).reasons]
    assert [one.kind for one in (await shop.queue.explain(full)).reasons] == [ReasonKind.SLOTS]


@memory_only
async def test_a_wait_that_outlasts_a_stop_lets_full_calls_start(new_shop):
    """S35.9."""
    shop = await waiting(new_shop, 2)
    await shop.queue.stop()
    await shop.add([1, 2, 3])

    assert await shop.run() == [[1, 2]]


async def test_the_items_of_another_process_count_and_are_read_once(programs, clock, monkeypatch):
    """S35.9."""
    calls, read = [], []

    @task
    @batched(20, wait=600)
    async def report(events: list[int]) -> None:
        calls.append(events)

    consumer, other = await programs.open(tasks=[report]), await programs.open(tasks=[report])
    await consumer.enqueue(report.bind(0))
    await consumer.start()
    await consumer.drain()
    read_past = consumer.flaky.read_past

    async def note(*arguments, **options):
        head = await read_past(*arguments, **options)
        read.extend(one.id for one in head.tasks)
        return head

    monkeypatch.setattr(consumer.flaky, "read_past", note)
    for number in range(1, 24):
        await other.enqueue(report.bind(number))
        clock.advance(POLL)
        await consumer.drain()

    assert calls == [[0], [*range(1, 21)]]
    assert len(read) == len(set(read)) == 23


@memory_only
async def test_a_full_call_that_its_key_keeps_back_hides_no_other(new_shop, clock):
    """S35.9: the tasks become due by time, so the queue has to read them."""
    options = {"limit_by": lambda currency: currency, "max_concurrent": 1}
    shop = await waiting(new_shop, 2, queue={"max_concurrent_tasks": 4}, **options)
    shop.may_return.clear()
    await shop.add(range(4), "USD")
    await shop.stall()
    await shop.add([8, 9], "CHF", delay=1)
    clock.advance(1)
    await settle()

    assert shop.calls == [[0, 1], [8, 9]]


@atomic_only
@pytest.mark.parametrize("options", [{"cache": "arguments"}, {"cache_by": lambda numbers: numbers}])
@pytest.mark.parametrize("others", [[0, 1, 2], [10, 10, 10]], ids=["hits", "repetitions"])
async def test_hits_and_repetitions_do_not_fill_a_call(new_shop, clock, options, others):
    """S35.9, S35.10."""
    shop = new_shop(4, wait=60, **options)
    await shop.add(range(3))
    await shop.run()
    for number in 10, *others, 11, *others, 12, *others:
        [last] = await shop.add([number])
        assert await shop.run() == [[0, 1, 2]]
    await shop.add([13])
    await shop.run()
    await advance(shop.queue, clock, MINUTE)

    assert shop.calls == [[0, 1, 2], [10, 11, 12, 13]]
    assert await shop.attempts([last]) == [1]


@memory_only
async def test_a_call_with_a_hit_is_not_put_back_for_a_wait_that_began_after_it(new_shop, clock):
    """S35.9."""
    shop = new_shop(9, wait=60, cache="arguments", queue={"max_concurrent_tasks": 4})
    await shop.add([1], "USD")
    await shop.run()
    clock.advance(MINUTE)
    await shop.queue.enqueue_all([shop.price.bind(2), shop.price.bind(3, "USD"), shop.price.bind(1, "USD")])

    assert sorted(await shop.run()) == [[1], [2], [3]]


@memory_only
@pytest.mark.medium
async def test_a_full_call_far_behind_other_waiting_tasks_costs_no_search(new_shop, flaky, monkeypatch):
    """S35.9."""
    shop = await waiting(new_shop, 2, queue={"storage": flaky})
    await shop.queue.enqueue_all([shop.price.bind(1, f"currency {number}") for number in range(600)])
    await shop.add([1, 2])
    await shop.run()
    reads = []
    monkeypatch.setattr(flaky, "read_ahead", lambda *arguments: reads.append(arguments))
    await shop.add([3], "USD")

    assert (await shop.run(), reads) == ([], [])


@memory_only
async def test_the_own_enqueues_are_counted_without_a_read(new_shop, flaky, monkeypatch):
    """S35.9."""
    shop = await waiting(new_shop, 50, queue={"storage": flaky})
    await shop.add([1])
    await shop.run()
    reads = []
    monkeypatch.setattr(flaky, "read_past", lambda *arguments, **options: reads.append(arguments))
    for number in range(2, 51):
        await shop.add([number])
        await shop.run()

    assert (reads, shop.calls) == ([], [[*range(1, 51)]])


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(6))
async def test_during_a_wait_all_full_calls_start_and_no_others(programs, clock, seed):
    """S35.9: whatever two programs do to the waiting tasks."""
    dice, sizes = Random(seed), []
    size = dice.randint(2, 5)

    @task(limit_by=(lambda user: user) if seed % 2 else None)
    @batched(size, wait=100_000)
    async def report(events: list[int], user: str) -> None:
        sizes.append(len(events))

    consumer = await programs.open(tasks=[report], max_concurrent_tasks=dice.choice([1, 3, 8]))
    other = await programs.open(tasks=[report])
    await consumer.enqueue(report.bind(0, "a"))
    await consumer.start()
    await consumer.drain()
    for _ in range(60):
        waiting_ids = [one.id for one in await consumer.get_tasks(status="pending")]
        verb = dice.choice(["enqueue"] * 4 + ["cancel", "hold", "release", "stop"])
        if verb == "stop":
            await consumer.stop()
            await consumer.start()
        elif verb == "enqueue":
            calls = [report.bind(0, dice.choice("abc")) for _ in range(dice.choice([1, 1, 2, 9]))]
            await dice.choice([consumer, other]).enqueue_all(calls, delay=dice.choice([0, 0, 1]))
        elif waiting_ids:
            await getattr(consumer, verb)(dice.choice(waiting_ids))
        clock.advance(POLL)
        await consumer.drain()
        pending = await consumer.get_tasks(status="pending")
        ready = [
            one for one in pending if not one.held and (one.next_attempt_at or clock.now()) <= clock.now()
        ]

        assert max(Counter(one.payload["user"] for one in ready).values(), default=0) < size
    assert set(sizes[1:]) == {size}
