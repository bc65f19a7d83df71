"""Which tasks share a call."""

import asyncio
from contextlib import contextmanager

import pytest

from durable_queue import QueueStateError, RateLimit, TaskContext, batched, task
from durable_queue.testing import make_context
from tests.core.engine.common import atomic_only, counted_calls, memory_only
from tests.core.engine.fault_support import OneHead
from tests.helpers.waiting import eventually


@atomic_only
@pytest.mark.parametrize("slots", [1, 4])
async def test_calls_are_full_and_each_task_gets_its_own_result(new_shop, slots):
    """S35.1, S35.3."""
    shop = new_shop(10, queue={"max_concurrent_tasks": slots})
    ids = await shop.add(range(25))

    assert await shop.run() == [[*range(10)], [*range(10, 20)], [*range(20, 25)]]
    assert await shop.results(ids) == [*range(0, 250, 10)]
    assert set(await shop.attempts(ids)) == {1}


@memory_only
async def test_a_call_may_be_larger_than_a_write_of_outcomes(new_shop):
    """S35.1."""
    shop = new_shop(300, queue={"max_concurrent_tasks": 2})
    await shop.add(range(601))

    assert [*map(len, await shop.run())] == [300, 300, 1]


@memory_only
async def test_calls_are_full_on_a_storage_that_names_one_task_at_a_time(new_shop):
    """S35.3."""
    storage = OneHead()
    storage.capabilities &= ~type(storage.capabilities).READ_AHEAD
    shop = new_shop(20, queue={"storage": storage})
    await shop.add(range(41))

    assert [*map(len, await shop.run())] == [20, 20, 1]


@atomic_only
async def test_other_arguments_must_be_stored_alike(new_shop):
    """S35.2."""
    shop = new_shop(3)
    for number in range(8):
        await shop.add([number], "USD" if number % 2 else "EUR")
    await shop.queue.enqueue(shop.price.bind(8, currency="EUR"))
    await shop.add([9])

    assert await shop.run() == [[0, 2, 4], [1, 3, 5], [6, 8], [7], [9]]


@memory_only
async def test_further_arguments_and_outputs_among_them_count(make_queue):
    """S35.2."""
    calls = []

    @task
    async def echo(number: int) -> int:
        return number

    @task
    @batched(9, wait=0)
    async def add(numbers: list[int], *others: int) -> list[int]:
        calls.append((numbers, others))
        return [one + sum(others) for one in numbers]

    @task
    async def gather(numbers: list[int]) -> list[int]:
        return numbers

    ten, twenty = (echo.bind(number).options(priority=1).output for number in (10, 20))
    arguments = [(1,), (2, 100), (3, ten), (4, twenty), (5, ten), (6, 100), (7,)]
    async with make_queue(tasks=[echo, add, gather]) as queue:
        root = await queue.enqueue(gather.bind([add.bind(*one).output for one in arguments]))
        assert await queue.result(root) == [1, 102, 13, 24, 15, 106, 7]
    assert sorted(calls) == [([1, 7], ()), ([2, 6], (100,)), ([3, 5], (10,)), ([4], (20,))]


@memory_only
async def test_the_backlog_of_a_function_that_was_not_batched_is_merged_after_migrate(make_queue):
    """S35.2."""
    calls = []

    @task(type="send")
    def before(text: str, to: str) -> None: ...

    @task(type="send", version=2, migrate=lambda old, _: {"texts": old["text"], "to": old["to"]})
    @batched(9)
    async def after(texts: list[str], to: str) -> None:
        calls.append((texts, to))

    await make_queue(tasks=[before]).enqueue_all([before.bind(*pair) for pair in ("ax", "by", "cx")])
    queue = make_queue(tasks=[after])
    await queue.enqueue(after.bind("d", "x"))
    async with queue:
        await queue.drain()
    assert calls == [(["a", "c", "d"], "x"), (["b"], "y")]


@atomic_only
async def test_the_best_task_begins_a_call_and_the_others_join_in_their_order(new_shop):
    """S35.3."""
    shop = new_shop(3)
    await shop.add([1, 2, 3])
    await shop.queue.enqueue(shop.other.bind(0), priority=5)
    await shop.add([4], priority=1)
    await shop.add([5], priority=9)

    assert await shop.run() == [[5, 4, 1], "other", [2, 3]]


@atomic_only
async def test_tasks_that_may_not_start_do_not_join(new_shop, clock):
    """S35.3."""
    shop = new_shop(9)
    [first] = await shop.add([1])
    await shop.add([2], delay=60)
    await shop.queue.hold(*await shop.add([3]))
    await shop.add([4], depends_on=[first])
    await shop.add([5], expires_in=1)
    await shop.add([6])
    clock.advance(2)

    assert await shop.run() == [[1, 6], [4]]


@atomic_only
async def test_a_call_has_one_item_of_each_ordered_group(new_shop):
    """S35.3."""
    shop = new_shop(9, queue={"max_concurrent_tasks": 3})
    await shop.add([1, 2, 3], group="a", in_order="skip_failed")
    await shop.add([11, 12], group="b", in_order="skip_failed")

    assert [*map(sorted, await shop.run())] == [[1, 11], [2, 12], [3]]


@atomic_only
async def test_the_items_of_a_limit_key_are_found_among_many_others(new_shop):
    """S35.2, S35.3."""
    shop = new_shop(3, max_concurrent=1, limit_by=lambda numbers: numbers < 0)
    await shop.add([-1, *range(600), -2, -3])

    assert (await shop.run())[:2] == [[-1, -2, -3], [0, 1, 2]]


@atomic_only
async def test_a_rate_with_key_of_counts_a_call_for_one_key(new_shop, clock):
    """S35.2, S35.6: the tasks that wait for the rate still join a call."""
    shop = new_shop(3, queue={"max_concurrent_tasks": 4})
    shop.queue.add_rate_limit(
        "api", RateLimit(1, per=60), types=[shop.price], key_of=lambda one: one.numbers % 2
    )
    await shop.add(range(10))

    assert await shop.run() == [[0, 2, 4], [1, 3, 5]]
    clock.advance(60)
    assert (await shop.run())[2:] == [[6, 8], [7, 9]]


@memory_only
@pytest.mark.parametrize("has_middleware", [False, True])
async def test_middleware_runs_once_for_a_call_of_tasks_with_equal_metadata(new_shop, has_middleware):
    """S35.2."""
    users = []

    @contextmanager
    def note_user(context):
        users.append(TaskContext.current().metadata["user"])
        yield

    shop = new_shop(9, queue={"middleware": [note_user] * has_middleware})
    for number, user in enumerate("aba"):
        await shop.add([number], metadata={"user": user, "traceparent": str(number)})

    assert (await shop.run(), users) == (([[0, 2], [1]], ["a", "b"]) if has_middleware else ([[0, 1, 2]], []))


@memory_only
async def test_other_arguments_and_other_keys_of_a_rate_get_calls_of_their_own(new_shop):
    """S35.3."""
    shop = new_shop(9)
    shop.queue.add_rate_limit(
        "api", RateLimit(999, per=1), types=[shop.price], key_of=lambda one: one.numbers // 100
    )
    for number in range(30):
        await shop.queue.enqueue_all([shop.price.bind(number, model) for model in "ab"])
        await shop.run()
    await shop.queue.enqueue_all([shop.price.bind(100 * number, str(number)) for number in range(30)])

    assert len(await shop.run()) == 90


@memory_only
@pytest.mark.medium
@pytest.mark.parametrize(
    ("user_of", "calls"), [(str, 480), (lambda one: str(one // 2), 240), (lambda one: str(one % 160), 160)]
)
async def test_a_backlog_with_many_keys_costs_little_more_than_calls_of_one(new_shop, user_of, calls):
    """S35.3."""
    work = []
    for size in 1, 100:
        shop = new_shop(size)
        await shop.queue.enqueue_all([shop.price.bind(number, user_of(number)) for number in range(480)])
        with counted_calls() as count:
            assert len(await shop.run()) == (480 if size == 1 else calls)
        work.append(count())
        await shop.queue.close()

    assert work[1] < 1.5 * work[0]


@atomic_only
async def test_outputs_work_as_items_and_as_results(make_queue, caplog):
    """S35.4."""
    calls = []

    @task
    async def negate(number: int) -> int:
        return -number

    @task
    @batched(9)
    async def spread(numbers: list[int]) -> list[int]:
        calls.append(numbers)
        return [negate.bind(10 * one).output if one % 2 else one for one in numbers]

    queue = make_queue(tasks=[negate, spread])
    ids = await queue.enqueue_all(
        [spread.bind(negate.bind(number).options(priority=1).output) for number in (1, 2, 3)]
    )
    async with queue:
        assert [await queue.result(one) for one in ids] == [10, -2, 30]
    assert (calls, caplog.messages) == ([[-1, -2, -3]], [])


@memory_only
async def test_a_call_that_is_bound_and_dropped_gets_its_warning(make_queue, caplog):
    """S35.4."""

    @task
    @batched(9)
    async def forgetful(numbers: list[int]) -> None:
        forgetful.bind(0)

    async with make_queue(tasks=[forgetful]) as queue:
        await queue.enqueue_all([forgetful.bind(1), forgetful.bind(2)])
        await queue.drain()
    [warning] = caplog.messages
    assert "forgetful" in warning


@memory_only
async def test_the_function_has_the_keys_of_its_items_and_no_context(make_queue):
    """S35.11."""

    @task
    @batched(9)
    def keys(numbers: list[int]) -> list[str]:
        if numbers != [3]:
            with pytest.raises(QueueStateError, match=r"has no context.*idempotency_keys\(\)"):
                TaskContext.current()
        return TaskContext.idempotency_keys()

    queue = make_queue(tasks=[keys])
    ids = [await queue.enqueue(keys.bind(1)), await queue.enqueue(keys.bind(2), idempotency_key="second")]
    async with queue:
        assert [await queue.result(one) for one in ids] == [ids[0], "second"]
    with make_context() as context:
        assert keys(3) == context.idempotency_key


@memory_only
@pytest.mark.parametrize("caller", [lambda function: function, batched(2)])
async def test_a_direct_call_in_a_task_has_no_key(make_queue, caller):
    """S35.11: a server would drop all such calls but the first, if each had the key of that task."""
    keys = batched(9)(lambda numbers: TaskContext.idempotency_keys())
    outer = task(caller(lambda number: [keys(1)]), type="outer")

    async with make_queue(tasks=[outer]) as queue:
        failed = await queue.wait(await queue.enqueue(outer.bind(0)))
    assert "a direct call is no task" in failed.last_failure.error


@memory_only
async def test_a_retry_does_not_rely_on_an_old_search(new_shop, clock):
    """S35.3."""
    shop = new_shop(9, retries=1)
    shop.bad = {1}
    await shop.queue.enqueue_all([shop.price.bind(number, str(number)) for number in range(30)])
    await shop.run()
    await shop.add([100], "1", delay=60)
    clock.advance(60)

    assert (await shop.run())[-1] == [1, 100]


@memory_only
async def test_a_task_does_not_join_a_call_beside_an_earlier_one_with_its_key(new_shop):
    """S35.3, S2.22."""
    shop = new_shop(2, queue={"max_concurrent_tasks": 2})
    old = await shop.queue.enqueue(shop.price.bind(1), deduplication_key="key")
    await shop.stall()
    await shop.queue.cancel(old, force=False)
    await shop.queue.pause()
    await shop.add([2])
    await shop.queue.enqueue(shop.price.bind(3), deduplication_key="key")
    await shop.queue.resume()
    await eventually(lambda: len(shop.calls) == 2)

    shop.may_return.set()

    assert await shop.run() == [[1], [2], [3]]


@memory_only
@pytest.mark.medium
async def test_a_key_that_goes_on_beyond_a_search_is_searched_again(new_shop):
    """S35.3: each call that is saved leaves the next search more room."""
    shop = new_shop(100)
    await shop.queue.enqueue_all([shop.price.bind(number, str(number % 30)) for number in range(900)])

    assert len(await shop.run()) <= 50


@memory_only
@pytest.mark.medium
async def test_a_long_backlog_of_single_tasks_is_searched_once_in_a_while(new_shop, flaky):
    """S35.3."""
    shop = new_shop(100, queue={"storage": flaky})
    await shop.queue.enqueue_all([shop.price.bind(number, str(number)) for number in range(800)])

    assert len(await shop.run()) == 800
    assert flaky.calls["get_ready_types"] < 40


@memory_only
async def test_a_cleanup_does_not_join_a_call_while_the_failed_work_goes_on(new_shop):
    """S35.3, S4.10."""
    shop = new_shop(2, queue={"max_concurrent_tasks": 2})
    began, may_fail = asyncio.Event(), asyncio.Event()

    @task
    async def fail() -> int:
        began.set()
        await may_fail.wait()
        raise OSError

    @task
    async def job() -> list[int]:
        return [shop.other.bind(0).output, fail.bind().output]

    @task
    async def total() -> int:
        return first.bind(job.bind().output).output

    @task
    async def first(numbers: list[int]) -> int:
        return numbers[0]

    for function in fail, job, total, first:
        shop.queue.register(function)
    shop.other_may_return.clear()
    await shop.queue.enqueue(shop.price.bind(total.bind().output_or(1)))
    await shop.queue.start()
    await began.wait()
    [urgent] = await shop.add([2], priority=9)
    may_fail.set()
    await shop.queue.wait(urgent)

    shop.other_may_return.set()

    assert await shop.run() == ["other", [2], [1]]
