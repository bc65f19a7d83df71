"""Sleeps in simulated time (S33.4)."""

import asyncio
import sys
import threading
import time
from contextlib import ExitStack
from contextvars import Context, copy_context
from datetime import timedelta
from types import ModuleType
from unittest import mock

import pytest

from durable_queue import (
    DurableQueue,
    FakeQueueClock,
    MemoryQueueStorage,
    QueueStateError,
    TaskContext,
    run,
    task,
)
from durable_queue.testing import advance, crash, run_until_idle, simulate
from tests.helpers.waiting import until
from tests.sqlite.support import run_python
from tests.testing.simulation import shop
from tests.testing.simulation.shop import HOUR, doze, make_queue, nap


@pytest.mark.parametrize("function", shop.SLEEPERS, ids=lambda function: function.__name__)
def test_each_way_to_sleep_uses_the_clock(function, seed):
    """S33.4."""
    with simulate(seed=seed, sleeps_in=[shop]) as clock, make_queue() as queue:
        assert (queue.result(queue.enqueue(function.bind(HOUR))), clock.monotonic()) == (HOUR, HOUR)


def test_a_package_stands_for_its_modules():
    with simulate(sleeps_in=[sys.modules[__package__]]), make_queue() as queue:
        assert queue.result(queue.enqueue(nap.bind(HOUR))) == HOUR


def test_the_patches_are_undone_also_after_an_error():
    """S33.1."""
    with pytest.raises(KeyError), simulate(sleeps_in=[shop, shop]), simulate(sleeps_in=[shop]):
        raise KeyError

    assert (shop.time, shop.asyncio, shop.sleep) == (time, asyncio, time.sleep)


def test_outside_a_task_a_sleep_is_real_and_a_long_one_of_the_clock_is_refused():
    """S33.4."""
    with simulate(sleeps_in=[shop]) as clock:
        for sleep in nap, clock.sleep:
            began = time.perf_counter()
            sleep(0.03)
            assert time.perf_counter() - began > 0.01
        with pytest.raises(QueueStateError, match=r"advance\(queue"):
            clock.sleep(timedelta(hours=1))
        assert clock.monotonic() == 0


@pytest.mark.parametrize("is_outside", [False, True])
def test_a_mock_of_the_sleep_wins(is_outside):
    patches = [simulate(sleeps_in=[shop]), mock.patch(f"{shop.__name__}.time.sleep")]
    outer, inner = patches[::-1] if is_outside else patches
    with outer as first, inner as second, make_queue() as queue:
        queue.result(queue.enqueue(nap.bind(HOUR)))

    clock, fake = (second, first) if is_outside else (first, second)
    assert (fake.call_args_list, clock.monotonic()) == ([mock.call(HOUR)], 0)
    assert isinstance(shop.time, ModuleType)
    assert not isinstance(shop.time.sleep, mock.Mock)


@pytest.mark.parametrize("function", [nap, shop.nap_imported], ids=["module", "imported"])
def test_a_cached_sleeper_has_one_digest_in_every_block(function, caplog):
    storage, cached, seconds = MemoryQueueStorage(), task(function.__wrapped__, cache=True), []
    for _ in range(2):
        with simulate(sleeps_in=[shop]) as clock:
            run(cached.bind(HOUR), storage, tasks=[cached])
            seconds.append(clock.monotonic())

    assert (seconds, caplog.messages) == ([HOUR, 0], [])


@pytest.mark.parametrize(("function", "status", "seconds"), [(doze, "failed", 60), (nap, "completed", HOUR)])
def test_a_timeout_cancels_a_coroutine_and_does_not_wake_a_thread(function, status, seconds, seed):
    """S33.4."""
    with simulate(seed=seed, sleeps_in=[shop]) as clock, make_queue() as queue:
        queue.register(function, timeout=60, replace=True)

        assert (queue.wait(queue.enqueue(function.bind(HOUR))).status, clock.monotonic()) == (status, seconds)


def test_advance_in_the_thread_of_a_task_is_a_sleep(seed):
    """S33.4."""

    @task(timeout=60)
    def slow() -> None:
        clock.advance(61)
        TaskContext.current().raise_if_cancelled()

    with simulate(seed=seed) as clock, make_queue(slow) as queue:
        task_id = queue.enqueue(slow.bind())
        run_until_idle(queue)
        assert clock.monotonic() == 0

        assert queue.wait(task_id).last_failure.error_type == "TaskTimeoutError"
        assert clock.monotonic() == 61


def test_advance_skips_time_at_once_in_a_coroutine_and_on_another_clock(seed):
    """S33.4."""
    other = FakeQueueClock()

    @task
    async def skip() -> None:
        clock.advance(61)
        await asyncio.to_thread(other.advance, 5)

    with simulate(seed=seed) as clock, make_queue(skip) as queue:
        queue.enqueue(skip.bind())
        run_until_idle(queue)

        assert (clock.monotonic(), other.monotonic()) == (61, 5)


def test_the_timeout_of_a_task_wins_a_tie(seed):
    """S33.2."""
    with simulate(seed=seed, sleeps_in=[shop]), make_queue() as queue:
        queue.register(doze, timeout=60, replace=True)

        assert queue.wait(queue.enqueue(doze.bind(60))).last_failure.error_type == "TaskTimeoutError"


@pytest.mark.parametrize("is_preempted", [False, pytest.param(True, marks=pytest.mark.medium)])
def test_a_crash_ends_the_sleeps_and_waits_for_their_threads(store, seed, is_preempted, monkeypatch):
    """S33.4: also if the first thread loses the processor just after the event loop has learnt of its sleep."""
    ended, first = [], 10
    schedule, delays = asyncio.run_coroutine_threadsafe, [0.2] if is_preempted else []

    def schedule_and_lag(coroutine, loop):
        future = schedule(coroutine, loop)
        if delays and threading.current_thread() is not threading.main_thread():
            time.sleep(delays.pop())
        return future

    monkeypatch.setattr(asyncio, "run_coroutine_threadsafe", schedule_and_lag)

    @task
    def stubborn(number: int) -> None:
        try:
            clock.sleep(number)
        except Exception:  # noqa: BLE001 - a crash has to pass this
            ended.append("caught")
        finally:
            # If both threads were woken at once, the second would end first.
            time.sleep(0.05 if number == first else 0)
            ended.append(number)

    with simulate(seed=seed) as clock, make_queue(stubborn, store=store, max_concurrent_tasks=2) as queue:
        for number in first, 20:
            queue.enqueue(stubborn.bind(number))
            advance(queue, clock, 1)
        crash(queue)

        assert ended == [10, 20]


async def test_the_end_of_the_block_frees_a_sleeping_thread():
    """S33.1."""
    is_free = threading.Event()

    @task
    def sleeper() -> None:
        try:
            clock.sleep(HOUR)
        finally:
            is_free.set()

    with simulate() as clock:
        queue = DurableQueue(MemoryQueueStorage(), tasks=[sleeper])
        await queue.start()
        await queue.enqueue(sleeper.bind())
        await run_until_idle(queue)
        assert not is_free.is_set()

    # This blocks the event loop, as a synchronous fixture does.
    assert is_free.wait(10)
    await queue.close()


@pytest.mark.parametrize("is_block_over", [False, True])
def test_a_sleep_that_begins_just_before_its_event_loop_closes_ends_without_a_warning(is_block_over, recwarn):
    """S33.1: a stop can leave a thread behind, and that thread may sleep again at any moment."""
    loop, variables, has_begun, ended = asyncio.new_event_loop(), [], threading.Event(), []

    @task
    async def share_variables() -> None:
        variables.append(copy_context())

    async def work():
        async with DurableQueue(MemoryQueueStorage(), tasks=[share_variables]) as queue:
            await queue.wait(await queue.enqueue(share_variables.bind()))

    def sleep():
        with pytest.raises(asyncio.CancelledError):
            variables[0].run(clock.sleep, HOUR)
        ended.append(True)
        has_begun.set()

    def post_and_tell(*arguments, post=loop.call_soon_threadsafe):
        post(*arguments)
        has_begun.set()

    with ExitStack() as block:
        clock = block.enter_context(simulate())
        loop.run_until_complete(work())
        if is_block_over:
            block.close()
        loop.call_soon_threadsafe = post_and_tell
        (thread := threading.Thread(target=sleep, daemon=True)).start()
        assert has_begun.wait(10)
        loop.close()
    thread.join(10)

    assert (ended, [str(warning.message) for warning in recwarn]) == ([True], [])


async def test_work_that_a_task_leaves_behind_sleeps_on_the_clock(seed):
    replies = []

    async def reply(task_id):
        await clock.sleep_async(HOUR)
        await queue.complete_hand_off(task_id, reference="order")

    @task
    async def order() -> None:
        context = TaskContext.current()
        context.hand_off("order")
        replies.append(asyncio.create_task(reply(context.task_id)))

    with simulate(seed=seed) as clock:
        async with DurableQueue(MemoryQueueStorage(), tasks=[order]) as queue:
            record = await queue.wait(await queue.enqueue(order.bind()))

            assert (record.status, clock.monotonic()) == ("completed", HOUR)
            await replies[0]


@pytest.mark.medium
def test_a_real_sleep_past_the_timeout_gets_a_warning(seed, caplog):
    """S33.4."""

    @task(timeout=0.1)
    def forgotten() -> None:
        until(lambda: caplog.messages)

    with simulate(seed=seed), make_queue(forgotten) as queue:
        assert queue.wait(queue.enqueue(forgotten.bind())).status == "completed"

    [warning] = caplog.messages
    assert "'forgotten' has worked for longer than its timeout" in warning


def test_a_blocking_sleep_of_the_clock_in_the_event_loop_is_refused():
    """S33.4."""
    with simulate(stand_ins={doze: lambda seconds: clock.sleep(seconds + 1)}) as clock, make_queue() as queue:
        task_id = queue.enqueue(doze.bind(5))
        with pytest.raises(TypeError, match="sleep_async"):
            queue.wait(task_id)


def test_a_mock_of_the_global_sleep_gets_only_the_calls_of_the_application(seed, store, caplog):
    with (
        mock.patch("asyncio.sleep", return_value=7) as sleep,
        simulate(seed=seed),
        make_queue(store=store) as queue,
    ):
        assert queue.result(queue.enqueue(doze.bind(5), delay=HOUR)) == 7

    sleep.assert_awaited_once_with(5, 5)
    assert caplog.messages == []


@pytest.mark.medium
def test_a_storage_that_is_first_imported_under_a_mock_of_the_global_sleep_does_not_keep_it(tmp_path):
    program = """
        import sys
        from unittest import mock
        from durable_queue.testing import simulate
        from tests.testing.simulation.shop import HOUR, add, make_queue

        assert "durable_queue_sqlite" not in sys.modules
        with mock.patch("asyncio.sleep") as sleep:
            import durable_queue_sqlite
        with simulate(seed=1), make_queue(store=sys.argv[1]) as queue:
            print(queue.result(queue.enqueue(add.bind(1), delay=HOUR)), sleep.call_count)
    """

    assert run_python(program, tmp_path / "tasks.db").split() == ["2", "0"]


@pytest.mark.parametrize(("years", "status"), [(9, "completed"), (10, "running")])
async def test_a_sleep_of_ten_years_never_ends(years, status):
    """S33.4."""
    year = timedelta(days=365.25)
    with simulate(sleeps_in=[shop]) as clock:
        async with DurableQueue(MemoryQueueStorage(), tasks=[doze], stop_grace=0) as queue:
            task_id = await queue.enqueue(doze.bind(years * year.total_seconds()))
            await advance(queue, clock, 11 * year)

            assert (await queue.get_task(task_id)).status == status


@pytest.mark.parametrize("has_variables", [True, False])
def test_a_thread_sleeps_on_the_clock_only_with_the_variables_of_its_task(has_variables):
    """S33.4."""

    @task
    async def delegate() -> None:
        variables = copy_context() if has_variables else Context()
        await asyncio.to_thread(variables.run, shop.time.sleep, 0.001)

    with simulate(sleeps_in=[shop]) as clock, make_queue(delegate) as queue:
        queue.result(queue.enqueue(delegate.bind()))

        assert clock.monotonic() == (0.001 if has_variables else 0)
