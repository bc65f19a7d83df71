"""Cancels, holds, stops, crashes and failing writes, before and during a shared call."""

import asyncio
import subprocess
import sys
import threading
from contextlib import contextmanager, suppress

import pytest

from durable_queue import ManualGate, RunState, batched, task
from durable_queue._core.engine.queue_base import engine_of
from durable_queue.testing import crash
from tests.core.engine.common import atomic_only, begin_stop, memory_only, statuses
from tests.core.engine.fault_support import RefusingMemory, ends_of, starts_of, time_goes_on
from tests.helpers.platforms import not_on_windows
from tests.helpers.settling import settle
from tests.helpers.unseen import unseen
from tests.helpers.waiting import eventually, until


@memory_only
@pytest.mark.parametrize("position", [0, 1])
@pytest.mark.parametrize(
    ("action", "status"),
    [
        (lambda queue, one: queue.cancel(one), "cancelled"),
        (lambda queue, one: queue.cancel(one, force=True), "cancelled"),
        (lambda queue, one: queue.hold(one), "pending"),
        (lambda queue, one: queue.hold(one, interrupt=True), "pending"),
    ],
)
async def test_a_claimed_item_is_left_out_until_its_call_begins(new_shop, flaky, position, action, status):
    """S35.7: the call waits for the cache's answer about another item."""
    shop = new_shop(3, cache_by=lambda numbers: numbers, queue={"storage": flaky})
    ids = await shop.add([0, 1, 2])
    # The worker looks for hits first, under today's names and the earlier ones. Then each attempt asks three
    # times: by `cache_by`, by its arguments, and with its default spelled out.
    gate = flaky.gate("get_entries", nth=6)
    await shop.queue.start()
    await gate.reached()
    assert await statuses(shop.queue, ids) == ["running"] * 3

    await action(shop.queue, ids[position])
    gate.release()

    assert await shop.run() == [[1 - position, 2]]
    assert (await statuses(shop.queue, ids))[position] == status
    assert (await shop.attempts(ids))[position] == (status == "cancelled")


@memory_only
@pytest.mark.parametrize("obstacle", ["gate", "expiry"])
async def test_a_gate_or_an_expiry_is_checked_again_before_the_call(new_shop, flaky, clock, obstacle):
    """S35.7."""
    network = ManualGate()
    shop = new_shop(3, requires={"net"}, queue={"storage": flaky, "gates": {"net": network}})
    ids = await shop.add([0], expires_in=5) + await shop.add([1, 2])
    second_claim = flaky.gate("apply", nth=2)
    await shop.queue.start()
    await second_claim.reached()

    network.close() if obstacle == "gate" else clock.advance(5)
    second_claim.release()

    assert await shop.run() == ([] if obstacle == "gate" else [[1, 2]])
    assert (await statuses(shop.queue, ids))[0] == ("pending" if obstacle == "gate" else "cancelled")


@atomic_only
async def test_a_call_goes_on_while_one_task_wants_it(new_shop, clock, caplog):
    """S35.7."""
    shop = new_shop(3)
    ids = await shop.add([1, 2, 3])
    await shop.stall()
    await shop.queue.cancel(ids[0])
    await shop.queue.hold(ids[1], interrupt=True)
    await shop.queue.cancel(ids[2], force=False)
    clock.advance(60)

    shop.may_return.set()

    assert await shop.results(ids) == [10, 20, 30]
    assert (shop.cancelled, caplog.messages) == (0, [])


@memory_only
async def test_middleware_sees_no_request_that_concerns_only_the_first_task(new_shop):
    """S35.2."""

    @contextmanager
    def give_up(context):
        yield
        context.raise_if_cancelled()

    shop = new_shop(3, queue={"middleware": [give_up]})
    ids = await shop.add([1, 2, 3])
    await shop.stall()
    await shop.queue.cancel(ids[0])

    shop.may_return.set()

    assert await shop.results(ids) == [10, 20, 30]


@atomic_only
@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0)])
async def test_a_coroutine_is_cancelled_once_all_its_tasks_are_stopped(new_shop, order):
    """S35.7."""
    shop = new_shop(3)
    ids = await shop.add([1, 2, 3])
    await shop.stall()
    for position in order:
        await settle()
        assert shop.cancelled == 0
        await (
            shop.queue.hold(ids[1], interrupt=True)
            if position == 1
            else shop.queue.cancel(ids[position], force=True)
        )

    await shop.run()
    assert (shop.cancelled, await statuses(shop.queue, ids)) == (1, ["cancelled", "pending", "cancelled"])


@memory_only
async def test_a_coroutine_that_swallows_its_cancellation_has_given_up_all_items(make_queue):
    """S35.7, S5.10: a later stop does not cut its cleanup short."""
    began, cleans_up, may_end = asyncio.Event(), asyncio.Event(), asyncio.Event()
    cleaned = []

    @task
    @batched(3)
    async def send(numbers: list[int]) -> None:
        began.set()
        try:
            await asyncio.Future()
        except asyncio.CancelledError:
            cleans_up.set()
            await may_end.wait()
            cleaned.append(numbers)

    queue = make_queue(tasks=[send])
    ids = await queue.enqueue_all([send.bind(one) for one in range(3)], group="all")
    await queue.start()
    await began.wait()
    await queue.hold(group="all", interrupt=True)
    await cleans_up.wait()
    stopping = await begin_stop(queue, grace=0)
    await settle()
    may_end.set()
    await stopping

    assert (cleaned, await statuses(queue, ids)) == ([[0, 1, 2]], ["pending"] * 3)


@atomic_only
async def test_a_stop_requeues_the_tasks_of_a_call(new_shop):
    """S35.7."""
    shop = new_shop(3)
    ids = await shop.add(range(4))
    await shop.stall()

    assert sorted(await shop.queue.stop(grace=0)) == sorted(ids[:3])

    shop.may_return.set()
    assert await shop.run() == [[0, 1, 2], [0, 1, 2], [3]]
    assert set(await shop.attempts(ids)) == {1}


@memory_only
@pytest.mark.parametrize("answer", ["list", "dict"])
@pytest.mark.parametrize("form", ["coroutine", "thread with a context from middleware"])
@pytest.mark.parametrize(
    ("cause", "status"), [("cancel", "cancelled"), ("stop", "pending"), ("timeout", "failed")]
)
async def test_the_finished_items_of_a_stopped_call_are_not_paid_for_again(
    make_queue, clock, answer, form, cause, status
):
    """S35.7, S35.10: a result says that its item is finished. The other items are neither completed nor cached."""
    calls, contexts = [], []
    outside = unseen((calls, contexts))

    def results(numbers):
        finished = numbers[:2] if len(outside()[0]) == 1 else numbers
        found = {number: 10 * number for number in finished}
        return found if answer == "dict" else [found.get(number) for number in numbers]

    def plain(numbers: list[int]):
        calls, contexts = outside()
        calls.append(numbers)
        if len(calls) == 1:
            until(lambda: contexts[0].cancellation_requested)
        return results(numbers)

    async def coroutine(numbers: list[int]):
        outside()[0].append(numbers)
        if len(outside()[0]) == 1:
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
        return results(numbers)

    @contextmanager
    def pass_on(context):
        contexts.append(context)
        yield

    embed = task(batched(4)(coroutine if form == "coroutine" else plain), cache="arguments", timeout=5)
    queue = make_queue(tasks=[embed], middleware=[] if form == "coroutine" else [pass_on])
    ids = await queue.enqueue_all([embed.bind(one) for one in (1, 2, 3, 4)], group="all")
    await queue.start()
    await eventually(lambda: calls)
    await settle()

    if cause == "cancel":
        await queue.cancel_group("all")
    elif cause == "timeout":
        clock.advance(5)
    await queue.stop(grace=0 if cause == "stop" else 60)

    assert await statuses(queue, ids) == ["completed", "completed", status, status]
    again = await queue.enqueue_all([embed.bind(one) for one in (1, 2, 3, 4)])
    await queue.start()
    assert [await queue.result(one) for one in again] == [10, 20, 30, 40]
    assert calls == [[1, 2, 3, 4], [3, 4]]


@memory_only
async def test_a_thread_that_outlasts_its_timeout_is_cached(make_queue, clock):
    """S35.10: it cannot have seen the request, so None is a result like any other."""
    began, may_return = threading.Event(), threading.Event()
    outside = unseen((began, may_return))

    @task(cache="arguments", timeout=5)
    @batched(2)
    def look_up(numbers: list[int]) -> list[int | None]:
        began, may_return = outside()
        began.set()
        may_return.wait(60)
        return [10, None]

    queue = make_queue(tasks=[look_up])
    ids = await queue.enqueue_all([look_up.bind(1), look_up.bind(2)])
    await queue.start()
    await eventually(began.is_set)
    await settle()
    clock.advance(5)
    may_return.set()
    assert [await queue.result(one) for one in ids] == [10, None]

    again = await queue.enqueue_all([look_up.bind(1), look_up.bind(2)])

    assert [one.skipped for one in await queue.wait_all(again)] == [True, True]


@memory_only
async def test_a_thread_keeps_the_slot_and_completes_its_cancelled_tasks(make_queue):
    """S35.7."""
    began, may_return = threading.Event(), threading.Event()

    @task
    @batched(2)
    def send(numbers: list[int]) -> None:
        began.set()
        may_return.wait(60)

    queue = make_queue(tasks=[send])
    ids = await queue.enqueue_all([send.bind(one) for one in range(3)])
    await queue.start()
    await eventually(began.is_set)
    for one in ids[:2]:
        await queue.cancel(one, force=True)
    await settle()
    assert await statuses(queue, ids) == ["running", "running", "pending"]

    may_return.set()
    await queue.drain()
    assert await statuses(queue, ids) == ["completed"] * 3


@atomic_only
async def test_after_three_crashes_each_item_has_a_call_to_itself(new_shop):
    """S35.8."""
    shop = new_shop(3, wait=60)
    ids = await shop.add(range(5))
    for calls in range(1, 5):
        await shop.stall(calls)
        await crash(shop.queue)
        shop.queue = shop.make_queue()
    shop.may_return.set()

    assert await shop.run() == [[0, 1, 2]] * 3 + [[0], [1], [2], [3, 4]]
    assert await statuses(shop.queue, ids) == ["failed"] + ["completed"] * 4


@memory_only
@pytest.mark.parametrize("after_commit", [False, True])
@pytest.mark.parametrize("write", [1, 2, 3, 4])
async def test_a_failed_write_repeats_no_item(new_shop, flaky, clock, write, after_commit):
    """S35.1, S35.6."""
    shop = new_shop(4, queue={"storage": flaky})
    ids = await shop.add(range(12))
    flaky.fail("apply", nth=write, after_commit=after_commit)

    async with time_goes_on(shop.queue, clock) as failures:
        await shop.queue.start()
        assert await shop.results(ids) == [*range(0, 120, 10)]
    assert len(failures) == 1
    assert [one for call in shop.calls for one in call] == [*range(12)]
    assert len(shop.calls) <= 4


@memory_only
@pytest.mark.parametrize("refusal", [starts_of, ends_of])
async def test_calls_are_full_beside_a_record_that_the_storage_refuses(new_shop, clock, refusal):
    """S35.1, S10.5."""
    storage = RefusingMemory()
    shop = new_shop(4, queue={"storage": storage, "max_concurrent_tasks": 2})
    ids = await shop.add(range(40))
    storage.refuses = refusal(ids[2])

    async with time_goes_on(shop.queue, clock):
        await shop.queue.start()
        await shop.queue.wait_all(ids[3:])
        storage.refuses = None
        clock.advance(60)
        assert await shop.results(ids) == [*range(0, 400, 10)]
    assert sorted(one for call in shop.calls for one in call) == [*range(40)]
    assert len(shop.calls) <= 15


@memory_only
async def test_a_stop_repeats_no_item_that_must_not_be_repeated(new_shop):
    """S35.7."""
    shop = new_shop(3, rerun_interrupted=False, retries=2)
    ids = await shop.add(range(3))
    await shop.stall()

    await shop.queue.stop(grace=0)

    assert await statuses(shop.queue, ids) == ["failed"] * 3


@memory_only
async def test_a_call_goes_on_without_further_items_if_their_search_fails(new_shop, flaky, clock):
    """S35.1."""
    shop = new_shop(3, queue={"storage": flaky})
    ids = await shop.add(range(2))
    flaky.fail_until_cleared("get_ready_types")

    async with time_goes_on(shop.queue, clock):
        await shop.queue.start()
        assert await shop.results(ids) == [0, 10]
    assert shop.calls == [[0], [1]]


@memory_only
@pytest.mark.medium
@not_on_windows("it does not count the subprocesses that have ended")
@pytest.mark.parametrize("has_subprocess", [True, False])
async def test_ctrl_c_spoils_the_results_of_all_items_if_a_subprocess_has_ended(make_queue, has_subprocess):
    """S35.1, S7.10."""

    @task(cache="arguments")
    @batched(2)
    async def convert(numbers: list[int]) -> list[int]:
        if has_subprocess:
            await asyncio.to_thread(subprocess.run, [sys.executable, "-c", ""], check=True)
        engine_of(queue).consumer.interruptions.notice_signal(is_ctrl_c=True)
        await queue.pause()
        return numbers

    queue = make_queue(tasks=[convert])
    ids = await queue.enqueue_all([convert.bind(1), convert.bind(2)])
    await queue.start()
    await eventually(lambda: queue.run_state is RunState.PAUSED)
    await queue.stop()

    assert await statuses(queue, ids) == ["pending" if has_subprocess else "completed"] * 2
