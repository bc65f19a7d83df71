"""A wait that cannot end raises, says why, and leaves a queue that can be closed (S33.3)."""

import math
import threading
from datetime import timedelta

import pytest

from durable_queue import (
    ManualGate,
    MemoryQueueStorage,
    QueueClosedError,
    QueueStateError,
    RetryPolicy,
    TaskContext,
    run,
    task,
)
from durable_queue.testing import FlakyStorage, advance, crash, run_until_idle, simulate
from tests.testing.simulation import shop
from tests.testing.simulation.shop import add, doze, make_queue
from tests.testing.simulation.slow_reads import SlowReads


@task(retries=math.inf)
def hopeless() -> None:
    raise ConnectionError


def test_without_a_timer_the_error_has_the_seed_the_time_and_three_explanations(store):
    """S33.3."""
    with simulate(seed=7), make_queue(store=store, gates={"online": ManualGate(is_open=False)}) as queue:
        queue.register(add, requires={"online"}, replace=True)
        ids = queue.enqueue_all(add.bind(number) for number in range(5))
        with pytest.raises(QueueStateError, match="however far the clock is advanced") as caught:
            queue.wait_all(ids)

        first, *explanations = str(caught.value).splitlines()
        assert "simulate(seed=7) at 2030-01-01 00:00:00 UTC" in first
        assert "\n".join(explanations) == "\n".join(str(queue.explain(one)) for one in ids[:3])


def test_the_explanations_of_a_slow_storage_may_take_as_long_as_the_patience(monkeypatch):
    """S33.3."""
    monkeypatch.setattr("durable_queue.testing._endless.READ_WITHIN", 0)
    with simulate(seed=1), make_queue(store=SlowReads(MemoryQueueStorage())) as queue:
        queue.hold(held := queue.enqueue(add.bind(1)))
        with pytest.raises(QueueStateError, match="held"):
            queue.wait(held)


@pytest.mark.parametrize(
    "wait",
    [lambda queue, task_id: queue.result(task_id), lambda queue, _: queue.work_until_done()],
    ids=["result", "work_until_done"],
)
def test_endless_retries_use_up_the_jumps(wait, seed):
    """S33.3."""
    with simulate(seed=seed, max_jumps=20), make_queue(hopeless) as queue:
        task_id = queue.enqueue(hopeless.bind())
        with pytest.raises(QueueStateError, match="after 20 jumps"):
            wait(queue, task_id)

        assert queue.get_task(task_id).attempts == 21


def test_run_gives_up_too(seed):
    with simulate(seed=seed, max_jumps=20), pytest.raises(QueueStateError, match="after 20 jumps"):
        run(hopeless.bind(), MemoryQueueStorage(), tasks=[hopeless])


def test_advance_may_jump_as_often_as_it_needs(seed):
    """S33.3."""
    with simulate(seed=seed, max_jumps=3) as clock, make_queue(hopeless) as queue:
        task_id = queue.enqueue(hopeless.bind())
        advance(queue, clock, timedelta(hours=1))

        assert queue.get_task(task_id).attempts > 10


def test_retries_without_a_pause_end_even_advance(store, seed):
    """S33.3."""
    at_once = RetryPolicy.fixed(max_attempts=math.inf, delay=0)
    with simulate(seed=seed, max_jumps=20) as clock, make_queue(hopeless, store=store) as queue:
        queue.enqueue(hopeless.bind(), retry_policy=at_once)
        with pytest.raises(QueueStateError, match="failed more than 20 times"):
            advance(queue, clock, 1)


@pytest.mark.medium
def test_a_function_that_blocks_uses_up_the_patience_and_the_queue_still_closes(seed):
    """S33.3."""
    released = threading.Event()

    @task
    def block() -> None:
        released.wait()

    try:
        with simulate(seed=seed, patience=0.05), make_queue(block) as queue:
            task_id = queue.enqueue(block.bind())
            with pytest.raises(QueueStateError, match=r"0\.05 real seconds.*sleeps_in") as caught:
                queue.result(task_id)
            assert str(queue.explain(task_id)) in str(caught.value)
        assert queue.is_closed
    finally:
        released.set()


@pytest.mark.medium
def test_a_loop_of_empty_sleeps_uses_up_the_patience(seed):
    """S33.3."""

    @task
    async def spin() -> None:
        while True:
            await clock.sleep_async(0)

    with simulate(seed=seed, patience=0.05) as clock, make_queue(spin) as queue:
        task_id = queue.enqueue(spin.bind())
        with pytest.raises(QueueStateError, match="patience"):
            queue.result(task_id)


@pytest.mark.medium
def test_a_storage_that_stalls_uses_up_the_patience(seed):
    """S33.3."""
    storage = FlakyStorage(MemoryQueueStorage())
    with simulate(seed=seed, patience=0.05), make_queue(store=storage) as queue:
        task_id = queue.enqueue(add.bind(1), delay=5)
        storage.gate("apply")
        with pytest.raises(QueueStateError, match="patience"):
            queue.result(task_id)


def test_a_storage_that_fails_for_good_uses_up_the_jumps(seed):
    storage = FlakyStorage(MemoryQueueStorage())
    with simulate(seed=seed, max_jumps=20, sleeps_in=[shop]), make_queue(store=storage) as queue:
        task_id = queue.enqueue(doze.bind(5))
        run_until_idle(queue)
        storage.fail_until_cleared("apply")
        with pytest.raises(QueueStateError, match="after 20 jumps"):
            queue.result(task_id)


def test_an_endless_stop_interrupts_its_tasks_and_then_raises(seed):
    """S33.3."""
    with simulate(seed=seed, sleeps_in=[shop]), make_queue() as queue:
        task_id = queue.enqueue(doze.bind(1e12))
        run_until_idle(queue)
        with pytest.raises(QueueStateError, match="a stop has interrupted its tasks"):
            queue.stop()

        assert (queue.run_state.value, queue.get_task(task_id).status) == ("idle", "pending")


def test_an_endless_close_raises_at_the_end_of_the_block(seed):
    """S33.3."""

    @task
    def poll() -> None:
        while True:
            clock.sleep(1)

    def test():
        nonlocal clock
        with simulate(seed=seed, max_jumps=5) as clock:
            with make_queue(poll) as queue:
                queue.enqueue(poll.bind())
                run_until_idle(queue)
            closed.append(queue.is_closed)

    clock, closed = None, []
    with pytest.raises(QueueStateError, match="a stop has interrupted its tasks"):
        test()
    assert closed == [True]


def test_a_hand_off_that_nobody_completes_is_named(seed):
    @task
    def order() -> None:
        TaskContext.current().hand_off("order-7")

    with simulate(seed=seed), make_queue(order) as queue:
        task_id = queue.enqueue(order.bind())
        with pytest.raises(QueueStateError, match="handed off"):
            queue.result(task_id)

        queue.complete_hand_off(task_id, reference="order-7")
        assert queue.wait(task_id).status == "completed"


def test_a_wait_ends_when_a_task_crashes_its_queue(seed):
    @task
    def die() -> None:
        crash(queue)

    with simulate(seed=seed), make_queue(die) as queue, pytest.raises(QueueClosedError):
        queue.result(queue.enqueue(die.bind(), delay=1), timeout=60)


@task
def again(times: int, width: int = 1) -> None:
    for _ in range(width if times else 0):
        TaskContext.current().spawn(again.bind(times - 1))


def test_a_task_that_makes_tasks_for_ever_ends_even_advance(store, seed):
    """S33.3."""
    with simulate(seed=seed, max_jumps=10) as clock, make_queue(again, store=store) as queue:
        queue.enqueue(again.bind(-1))
        with pytest.raises(QueueStateError, match="made tasks more than 10 times in a row"):
            advance(queue, clock, 1)


def test_many_tasks_of_few_generations_are_no_runaway(seed):
    """S33.3."""
    with simulate(seed=seed, max_jumps=10), make_queue(again, max_concurrent_tasks=2) as queue:
        queue.enqueue(again.bind(3, width=20))
        queue.drain()

        assert queue.counts()["completed"] == 61


def test_a_stop_raises_although_an_earlier_wait_was_endless(seed):
    """S33.3."""
    with simulate(seed=seed, sleeps_in=[shop]), make_queue() as queue:
        queue.hold(held := queue.enqueue(add.bind(1), delay=1))
        with pytest.raises(QueueStateError, match="held"):
            queue.wait(held)
        queue.release(held)
        queue.wait(held)
        queue.enqueue(doze.bind(1e12))
        run_until_idle(queue)
        with pytest.raises(QueueStateError, match="a stop has interrupted"):
            queue.stop()


def test_a_batch_whose_children_run_first_is_no_runaway():
    @task
    def parent() -> None:
        queue.enqueue(add.bind(1), priority=1)

    with simulate(seed=1, max_jumps=3), make_queue(parent) as queue:
        queue.enqueue_all(parent.bind() for _ in range(10))
        queue.drain()

        assert queue.counts()["completed"] == 20


def test_the_next_wait_goes_on_once_the_runaway_task_is_cancelled():
    """S33.3."""
    at_once = RetryPolicy.fixed(max_attempts=math.inf, delay=0)
    with simulate(seed=1, max_jumps=5), make_queue(hopeless) as queue:
        task_id = queue.enqueue(hopeless.bind(), retry_policy=at_once)
        with pytest.raises(QueueStateError, match="without a pause"):
            queue.wait(task_id)
        queue.cancel(task_id)

        assert queue.result(queue.enqueue(add.bind(1), delay=5)) == 2


def test_a_runaway_through_a_second_queue_ends_the_wait(tmp_path):
    """S33.3."""

    @task
    def again() -> None:
        other.enqueue(again.bind())

    with (
        simulate(seed=1, max_jumps=3),
        make_queue(again, store=tmp_path / "tasks.db", start=False) as other,
        make_queue(again, store=tmp_path / "tasks.db") as queue,
    ):
        queue.enqueue(again.bind())
        with pytest.raises(QueueStateError, match="tasks have made tasks more than 3 times"):
            queue.drain()
