"""Stand-ins for task functions (S33.7)."""

import asyncio
import runpy
from dataclasses import dataclass
from unittest import mock

import pytest

from durable_queue import BlockingQueue, FakeQueueClock, MemoryQueueStorage, TaskContext, run, task
from durable_queue.testing import advance, simulate
from tests.testing.simulation import shop
from tests.testing.simulation.shop import HOUR, add, doze, flaky, make_queue


async def seven(*_):
    await asyncio.sleep(0)
    return 7


STAND_INS = {
    "function": lambda: lambda *_: 7,
    "coroutine function": lambda: seven,
    "wrapper": lambda: lambda number: seven(-number),
    "Mock": lambda: mock.Mock(return_value=7),
    "MagicMock": lambda: mock.MagicMock(return_value=7),
    "Mock with a spec": lambda: mock.Mock(spec=add, return_value=7),
    "autospec": lambda: mock.create_autospec(add, return_value=7),
    "AsyncMock": lambda: mock.AsyncMock(return_value=7),
}


@pytest.mark.parametrize("kind", STAND_INS)
@pytest.mark.parametrize("function", [add, doze], ids=["plain", "async"])
def test_any_callable_stands_in_for_either_kind_of_function(function, kind):
    """S33.7."""
    with simulate(stand_ins={function: STAND_INS[kind]()}), make_queue() as queue:
        assert queue.result(queue.enqueue(function.bind(1))) == 7


@pytest.mark.parametrize("kind", [mock.Mock, mock.MagicMock, mock.AsyncMock])
def test_a_bare_mock_returns_none_and_gets_the_arguments_as_they_were_bound(kind):
    """S33.7."""

    @task
    def mail(to: str, subject: str = "", *, copy: str = "") -> None: ...

    with simulate(stand_ins={mail: (sent := kind())}), make_queue(mail) as queue:
        assert queue.result(queue.enqueue(mail.bind("ada", copy="bob"))) is None
    sent.assert_called_once_with("ada", copy="bob")


def test_it_has_the_retries_and_the_timeout_and_runs_in_this_process(seed):
    """S33.7."""

    async def slow_once(_):
        await clock.sleep_async(HOUR if TaskContext.current().attempt == 1 else 0)
        return 7

    with simulate(seed=seed, stand_ins={flaky: slow_once}) as clock, make_queue() as queue:
        queue.register(flaky, run_in="process", timeout=10, replace=True)

        assert (queue.result(queue.enqueue(flaky.bind(0))), clock.monotonic()) == (7, 10 + HOUR)


@pytest.mark.parametrize(
    "option", [{"cache": "arguments"}, {"cache_by": lambda a: a}], ids=["cache", "cache_by"]
)
def test_it_neither_reads_nor_fills_the_cache(option):
    """S33.7: the calls 0 and 1 are hits in bulk."""
    storage, cached = MemoryQueueStorage(), task(add, **option)

    def results(count, stand_ins):
        with simulate(stand_ins=stand_ins):
            return run([cached.bind(number) for number in range(count)], storage, tasks=[cached])

    assert results(2, {}) == [1, 2]
    assert results(3, {cached: lambda _: 7}) == [7, 7, 7]
    assert results(3, {}) == [1, 2, 3]


def test_a_direct_call_gets_it_too_and_only_inside_the_block():
    """S33.7."""

    @task
    async def both() -> list[float]:
        return [add(1), await doze(HOUR)]

    with simulate(stand_ins={add: lambda _: 7, doze: lambda _: 8}), make_queue(both) as queue:
        assert queue.result(queue.enqueue(both.bind())) == [7, 8]
    assert add(1) == 2


def test_a_spy_reaches_the_real_function():
    """S33.7."""
    spy, async_spy = mock.Mock(wraps=add), mock.Mock(wraps=doze)
    with simulate(stand_ins={add: spy, doze: async_spy}), make_queue() as queue:
        assert [queue.result(one) for one in queue.enqueue_all([add.bind(1), doze.bind(0)])] == [2, 0]
    assert (spy.call_count, async_spy.call_count) == (1, 1)


def test_a_result_from_a_stand_in_gets_no_warning_and_is_no_hit_for_the_real_function(caplog):
    """S33.7."""
    storage, cached = MemoryQueueStorage(), task(twice, cache=True)
    with simulate(stand_ins={add: mock.Mock(return_value=7)}):
        assert run([cached.bind(1), cached.bind(2)], storage, tasks=[cached]) == [14, 14]
    assert caplog.messages == []
    with simulate():
        assert run(cached.bind(1), storage, tasks=[cached]) == 4


def twice(number: int) -> int:
    return 2 * add(number)


def test_a_queue_with_another_clock_and_an_inner_block_get_it():
    """S33.7."""
    with simulate(stand_ins={add: lambda _: 7}):
        assert run(add.bind(1), MemoryQueueStorage(), tasks=[add], clock=FakeQueueClock()) == 7
        with simulate(seed=1):
            assert run(add.bind(1), MemoryQueueStorage(), tasks=[add]) == 7


class Till:
    @task
    def price(self, cents: int) -> int:
        return cents


@pytest.mark.parametrize("of_class", [False, True])
def test_the_key_of_a_method_is_that_of_an_instance_or_of_its_class(of_class):
    till, other = Till(), Till()
    with simulate(stand_ins={(Till if of_class else till).price: lambda cents: -cents}):
        with make_queue(till.price) as queue:
            assert (queue.result(queue.enqueue(till.price.bind(5))), till.price(5)) == (-5, -5)
        assert other.price(5) == (-5 if of_class else 5)


@dataclass
class Greet:
    name: str


def test_a_task_class_has_a_stand_in_for_its_handler():
    with simulate(stand_ins={Greet: lambda task, _context: task.name}), make_queue() as queue:
        queue.register(Greet, lambda _task, _context: "real", type="greet")
        assert queue.result(queue.enqueue(Greet("ada"))) == "ada"


def test_one_stand_in_for_two_functions_reaches_only_its_own_real_one():
    """S33.7."""

    def fake(number):
        return flaky(2) if number == 1 else -number

    with simulate(stand_ins={add: fake, flaky: fake}):
        assert add(1) == -2


def test_an_async_stand_in_is_awaited_in_a_direct_call_of_a_plain_function():
    """S33.7."""
    caller = task(twice)
    with simulate(stand_ins={add: seven}):
        assert twice(1) == run(caller.bind(1), MemoryQueueStorage(), tasks=[caller]) == 14


def test_a_stand_in_with_other_parameters_is_not_retried_in_silence():
    """S33.7."""
    with simulate(stand_ins={flaky: lambda: 1}) as clock, make_queue() as queue:
        queue.enqueue(flaky.bind(1))
        with pytest.raises(TypeError, match="stand-in for flaky does not take the arguments"):
            advance(queue, clock, 9 * HOUR)


def test_it_holds_for_the_function_of_a_module_that_is_imported_again():
    """S33.7."""
    with simulate(stand_ins={add: lambda _: 7}):
        again = runpy.run_path(shop.__file__, run_name=shop.__name__)["add"]
        assert run(again.bind(1), MemoryQueueStorage(), tasks=[again]) == 7


def test_it_holds_for_a_static_method_of_a_module_that_is_imported_again():
    """S33.7."""
    with simulate(stand_ins={shop.Till.total: lambda: 7}):
        again = runpy.run_path(shop.__file__, run_name=shop.__name__)["Till"].total
        assert run(again.bind(), MemoryQueueStorage(), tasks=[again]) == 7


async def test_a_coroutine_cannot_call_the_async_stand_in_of_a_plain_function():
    with (
        simulate(stand_ins={add: lambda _: asyncio.Future()}),
        pytest.raises(TypeError, match="must not be async"),
    ):
        add(1)


BY_REGION = {}
for region in "eu", "us":

    @task(type=f"sync_{region}")
    def sync() -> str:
        return "real"

    BY_REGION[region] = sync


def test_it_does_not_hold_for_another_function_of_the_same_name():
    tasks = list(BY_REGION.values())
    with simulate(stand_ins={BY_REGION["eu"]: lambda: "fake"}):
        assert run([one.bind() for one in tasks], MemoryQueueStorage(), tasks=tasks) == ["fake", "real"]


def test_a_cached_caller_finds_its_result_under_another_stand_in():
    """S33.7."""
    storage, cached = MemoryQueueStorage(), task(twice, cache=True)
    for value in 7, 8:
        with (
            simulate(stand_ins={add: mock.Mock(return_value=value)}),
            BlockingQueue(storage, tasks=[cached]) as queue,
        ):
            assert queue.result(queue.enqueue(cached.bind(1))) == 14
