"""The errors of tasks reach the test (S33.6)."""

import asyncio
from contextlib import nullcontext
from unittest import mock

import pytest

from durable_queue import (
    DurableQueue,
    ForwardingStorage,
    MemoryQueueStorage,
    PollingGate,
    TaskCancelledError,
    TaskContext,
    TaskFailedError,
    TaskTimeoutError,
    run,
    task,
)
from durable_queue.testing import advance, run_until_idle, simulate
from tests.testing.simulation import shop
from tests.testing.simulation.shop import add, doze, flaky, make_queue


@task
def check() -> None:
    raise AssertionError("in the task")


@task
def misspell() -> None:
    print(custmer)  # noqa: F821 - the mistake


@task
async def check_in_group() -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(asyncio.to_thread(check))


@task
def fail_the_test() -> None:
    context = TaskContext.current()
    context.call(context.step("fail", pytest.fail, "in the task"))


@pytest.mark.parametrize(
    ("function", "error"),
    [
        (check, AssertionError),
        (misspell, NameError),
        (check_in_group, ExceptionGroup),
        (fail_the_test, pytest.fail.Exception),
    ],
)
def test_a_wait_for_another_task_raises_it_once_and_the_task_fails_as_usual(function, error, store, seed):
    """S33.6."""
    with simulate(seed=seed), make_queue(function, store=store) as queue:
        failing, other = queue.enqueue(function.bind()), queue.enqueue(add.bind(1), delay=60)
        with pytest.raises(error) as caught:
            queue.result(other)

        assert queue.get_task(failing).status == "failed"
        assert (
            f"attempt 1 of a task of {function.__name__!r}, in simulate(seed={seed})"
            in caught.value.__notes__[0]
        )
        assert queue.result(other) == 2


@task
def decline() -> None:
    raise ValueError("card declined")


@task
def order() -> None:
    return decline.bind().output


@pytest.mark.parametrize("function", [decline, order])
def test_a_pattern_finds_the_text_of_the_error_that_came_first(function):
    """S33.6, S1.8."""
    with simulate(), make_queue(decline, order) as queue:
        task_id = queue.enqueue(function.bind())
        with pytest.raises(TaskFailedError, match="ValueError: card declined") as caught:
            queue.result(task_id)

    assert "declined" not in str(caught.value)


@pytest.mark.parametrize("is_encrypted", [False, pytest.param(True, marks=pytest.mark.integration)])
def test_that_text_is_in_no_note_outside_a_block_or_with_encryption(is_encrypted):
    """S33.6, S1.8."""
    options = {}
    if is_encrypted:
        from durable_queue.encryption import Keys, new_key  # noqa: PLC0415 - it needs an extra

        options["encryption"] = Keys([new_key()])
    with simulate() if is_encrypted else nullcontext(), make_queue(decline, **options) as queue:
        task_id = queue.enqueue(decline.bind())
        with pytest.raises(TaskFailedError) as caught:
            queue.result(task_id)

    assert not hasattr(caught.value, "__notes__")


def test_a_retry_does_not_hide_it(seed):
    """S33.6."""
    with simulate(seed=seed) as clock, make_queue() as queue:
        queue.register(check, retries=5)
        task_id = queue.enqueue(check.bind())
        with pytest.raises(AssertionError, match="in the task"):
            advance(queue, clock, 3600)

        assert queue.get_task(task_id).attempts == 1


def test_run_raises_it(seed):
    with simulate(seed=seed), pytest.raises(AssertionError, match="in the task"):
        run(check.bind(), MemoryQueueStorage(), tasks=[check])


def leave_a_check_to_the_close(seed, then=lambda: None):
    @task
    def late() -> None:
        clock.sleep(5)
        check()

    with simulate(seed=seed) as clock:
        with make_queue(late) as queue:
            queue.enqueue(late.bind())
            run_until_idle(queue)
        then()


def test_without_a_further_wait_the_end_of_the_block_raises_it(seed):
    """S33.6."""
    with pytest.raises(AssertionError, match="in the task"):
        leave_a_check_to_the_close(seed)


def test_an_error_of_the_test_itself_names_the_seed_and_the_error_of_the_task():
    with pytest.raises(ZeroDivisionError) as caught:
        leave_a_check_to_the_close(7, then=lambda: 1 / 0)

    assert caught.value.__notes__ == [
        "To repeat this run, use simulate(seed=7).",
        "A task has also raised AssertionError('in the task').",
    ]


@pytest.mark.parametrize("function", [check, misspell, fail_the_test])
def test_an_empty_tuple_turns_it_off(function):
    """S33.6."""
    with simulate(raise_errors=()), make_queue(function) as queue, pytest.raises(TaskFailedError):
        queue.result(queue.enqueue(function.bind()))


def test_exception_matches_errors_and_timeouts_but_no_cancellation(seed):
    """S33.6."""

    @task
    def give_up() -> None:
        raise TaskCancelledError

    with simulate(seed=seed, raise_errors=Exception, sleeps_in=[shop]), make_queue(give_up) as queue:
        queue.register(doze, timeout=1, replace=True)
        assert queue.wait(queue.enqueue(give_up.bind())).status == "cancelled"
        with pytest.raises(TaskTimeoutError):
            queue.wait(queue.enqueue(doze.bind(5)))
        with pytest.raises(ConnectionError):
            queue.wait(queue.enqueue(flaky.bind(1)))


@pytest.mark.slow
def test_an_assertion_in_another_process_reaches_the_test(seed):
    """S33.6."""
    with simulate(seed=seed), make_queue() as queue:
        queue.register(check, run_in="process")
        with pytest.raises(AssertionError, match="in the task") as caught:
            queue.wait(queue.enqueue(check.bind()))
        assert "test_errors.py" in caught.value.__notes__[0]


def test_the_error_of_a_timer_of_the_test_ends_the_wait(seed):
    with simulate(seed=seed) as clock, make_queue() as queue:
        task_id = queue.enqueue(add.bind(1), delay=60)
        clock.call_later(10, lambda: pytest.fail("in the timer"))
        with pytest.raises(pytest.fail.Exception, match="in the timer"):
            queue.result(task_id)

        assert queue.result(task_id) == 2


async def test_of_several_waits_one_gets_the_error_and_the_others_go_on(store, seed):
    """S33.6."""
    with simulate(seed=seed):
        async with DurableQueue(store, tasks=[check, add], max_concurrent_tasks=2) as queue:
            await queue.enqueue(check.bind(), delay=1)
            late = await queue.enqueue(add.bind(1), delay=60)
            error, *results = await asyncio.gather(
                *(queue.result(late) for _ in range(3)), return_exceptions=True
            )

    assert (type(error), results) == (AssertionError, [2, 2])


def test_the_error_comes_only_once_the_outcome_is_stored(seed):
    """S33.6."""

    class Slow(ForwardingStorage):
        capabilities = ForwardingStorage.capabilities

        async def apply(self, changes):
            await asyncio.sleep(0.04)
            await super().apply(changes)

    with simulate(seed=seed) as clock, make_queue(check, store=Slow(MemoryQueueStorage())) as queue:
        task_id = queue.enqueue(check.bind())
        with pytest.raises(AssertionError):
            advance(queue, clock, 1)

        assert queue.get_task(task_id).status == "failed"


def test_the_end_of_the_block_names_the_errors_that_it_cannot_raise(seed):
    """S33.6."""

    @task
    def late(seconds: int) -> None:
        clock.sleep(seconds)
        raise AssertionError(seconds)

    def test():
        nonlocal clock
        with simulate(seed=seed) as clock, make_queue(late, max_concurrent_tasks=2) as queue:
            queue.enqueue_all([late.bind(1), late.bind(2)])
            run_until_idle(queue)

    clock = None
    with pytest.raises(AssertionError) as caught:
        test()

    assert (caught.value.args, caught.value.__notes__[-1]) == (
        (1,),
        "A task has also raised AssertionError(2).",
    )


def test_an_error_in_a_probe_or_in_retry_if_is_not_raised():
    """S33.6."""
    probe = mock.AsyncMock(side_effect=[AssertionError, True])
    judged = []

    def retry_if(error):
        judged.append(type(error))
        raise AssertionError

    @task(requires={"online"}, retries=1, retry_if=retry_if)
    def connect() -> None:
        raise ConnectionError

    with simulate(), make_queue(connect, gates={"online": PollingGate(probe, every=30)}) as queue:
        assert queue.wait(queue.enqueue(connect.bind())).status == "failed"

    assert (probe.await_count, judged) == (2, [ConnectionError])
