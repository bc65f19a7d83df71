"""A batched function shares its calls in a coroutine and in a thread, and is refused elsewhere."""

import pytest

from durable_queue import TaskContext, batched, task
from tests.processes.every_place.conftest import only_in


def describe(numbers: list[int]) -> list[tuple[int, int, str] | ValueError]:
    pairs = zip(numbers, TaskContext.idempotency_keys(), strict=True)
    return [(number, len(numbers), key) if number else ValueError() for number, key in pairs]


async def describe_async(numbers: list[int]) -> list[tuple[int, int, str] | ValueError]:
    return describe(numbers)


@only_in("coroutine", "thread", relay=False)
def test_each_task_gets_the_result_of_its_item(place):
    """S35.1, S35.4, S35.11."""
    function = task(batched(3)(describe_async if place.name == "coroutine" else describe))
    place.queue.register(function, run_in=place.run_in, replace=True)

    bad, *good = place.queue.enqueue_all([function.bind(number) for number in range(3)], group="test")

    assert place.wait(bad).last_failure.error_type == "ValueError"
    assert [place.queue.result(one) for one in good] == [(1, 3, good[0]), (2, 3, good[1])]


@only_in("process", "dask")
def test_another_place_is_refused(place):
    """S35.12."""
    with pytest.raises(TypeError, match=r"'describe' is batched.*leave out run_in"):
        place.queue.register(task(batched(3)(describe)), run_in=place.run_in)
