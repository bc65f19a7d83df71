"""What `batched` makes of a function, and what it refuses."""

import functools
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Annotated, Any

import pytest

from durable_queue import DurableQueue, MemoryQueueStorage, PayloadError, batched, task
from tests.core.engine.common import memory_only
from tests.helpers.support import ThirteenMethodStorage, Work


@dataclass
class Point:
    x: int


@task
@batched(3)
def lengths(texts: list[str], extra: int = 0) -> list[int | LookupError]:
    return [len(text) + extra if text else LookupError("empty") for text in texts]


def logged(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def register(function, **options):
    DurableQueue(MemoryQueueStorage()).register(function, **options)


def annotated(items, results):
    def echo(values):
        return values

    echo.__annotations__ = {"values": items, "return": results}
    return task(batched(3)(echo))


async def test_a_direct_call_takes_one_item_and_returns_one_result():
    """S35.1."""

    @batched(2)
    async def double(numbers):
        return [2 * one for one in numbers]

    assert (lengths("abc"), lengths("abc", extra=2), await double(4)) == (3, 5, 8)
    with pytest.raises(LookupError, match="empty"):
        lengths("")
    with pytest.raises(PayloadError, match="length 0 for a list of length 1"):
        batched(2)(lambda items: [])(1)


@pytest.mark.parametrize(
    "function", [lengths, annotated(list, list), annotated(list[Point | None], Any), annotated(Any, Any)]
)
def test_a_list_is_refused_in_the_place_of_an_item(function):
    """S35.1."""
    for use in function, function.bind:
        with pytest.raises(TypeError, match="bind one item"):
            use(["a", "b"])


def test_the_output_of_a_list_is_refused_in_the_place_of_an_item():
    """S35.1."""

    @task
    def split(text: str) -> list[str]: ...

    rows = annotated(list[list[int]], list[list[int]])
    for function in lengths, annotated(Any, Any):
        for output in split.bind("a b").output, rows.bind([1]).output:
            with pytest.raises(TypeError, match=r"bind one item.*\.output for item in items"):
                function.bind(output)
    assert rows.bind(rows.bind([1]).output).arguments.keys() == {"values"}
    assert lengths.bind(lengths.bind("a").output).arguments.keys() == {"texts"}


@memory_only
async def test_advice_on_annotations_names_the_list(make_queue, caplog):
    """S35.1."""
    wrong = annotated(list[str], list[int])
    async with make_queue(tasks=[wrong]) as queue:
        await queue.wait(await queue.enqueue(wrong.bind("a")))
    assert "which has -> list[int]" in caplog.text


@pytest.mark.parametrize("texts", [("a", "b"), {"a", "b"}, {"a": 1}.keys()])
def test_a_direct_call_refuses_any_collection_in_the_place_of_a_text(texts):
    """S35.1: no enqueue checks its item."""
    with pytest.raises(TypeError, match="call it with one item"):
        lengths(texts)
    assert annotated(list[tuple[str, str]], Any)(("a", "b")) == ("a", "b")


def test_the_item_has_no_keyword():
    """S35.1."""
    with pytest.raises(TypeError, match="bind one item as the first argument"):
        lengths.bind(texts="a")
    with pytest.raises(TypeError, match="one item, by position"):
        lengths(texts="a")


@memory_only
@pytest.mark.parametrize(
    ("items", "results", "value"),
    [
        (list[Point], list[Point], Point(1)),
        (Sequence[Point], Sequence[Point | OSError], Point(1)),
        (Iterable[Point | None], list[Point | None] | None, Point(1)),
        (Annotated[list[Point], "rows"], list[Point], Point(1)),
        (list[list[int]], list[list[int]], [1, 2]),
        (list[Sequence[int] | str], list[Any], [1, 2]),
        (list[Point], tuple[Point, ...], Point(1)),
        (list, Any, "text"),
    ],
)
async def test_items_and_results_have_the_type_of_the_elements(make_queue, items, results, value):
    """S35.1."""
    echo = annotated(items, results)
    async with make_queue(tasks=[echo]) as queue:
        assert await queue.result(await queue.enqueue(echo.bind(value))) == value


@memory_only
async def test_an_item_of_another_type_is_refused(make_queue):
    """S35.1."""
    with pytest.raises(PayloadError, match="texts"):
        await make_queue(tasks=[lengths]).enqueue(lengths.bind(3))


@memory_only
async def test_a_method_gets_its_instance_and_a_decorator_below_gets_the_list(make_queue):
    """S35.1."""
    seen = []

    def spied(function):
        @functools.wraps(function)
        def wrapper(self, numbers):
            seen.append(list(numbers))
            return function(self, numbers)

        return wrapper

    class Scale:
        factor = 3

        @task
        @batched(5)
        @spied
        def times(self, numbers: list[int]) -> list[int]:
            return [self.factor * one for one in numbers]

    scale = Scale()
    queue = make_queue(tasks=[scale.times])
    ids = await queue.enqueue_all([scale.times.bind(one) for one in (1, 2)])
    async with queue:
        assert [await queue.result(one) for one in ids] == [3, 6]
    assert scale.times(4) == 12
    assert seen == [[1, 2], [4]]
    with pytest.raises(TypeError, match="bind one item"):
        scale.times.bind([1])


@memory_only
async def test_task_may_be_applied_again(make_queue):
    """S35.12."""
    again = task(lengths, type="again")
    async with make_queue(tasks=[again]) as queue:
        assert await queue.result(await queue.enqueue(again.bind("abc"))) == 3


@pytest.mark.parametrize(
    ("mistake", "words"),
    [
        (lambda: batched(len), r"write @batched\(100\)"),
        (lambda: batched(2, split_on="Bad"), "split_on must be an exception class"),
        (lambda: batched(2, wait="1"), "wait"),
        (lambda: batched(2)(task(lambda items: None)), "write @task first"),
        (lambda: batched(2)(batched(2)(lambda items: None)), "@batched once"),
        (lambda: batched(2)(lambda items: (yield)), "without yield"),
        (lambda: batched(2)(lambda: None), "takes the list of items"),
        (lambda: batched(2)(lambda *, items: None), "takes the list of items"),
        (lambda: batched(2)(lambda items=(): None), "has no default"),
        (lambda: register(annotated(str, list[str])), r"list first, or annotate it as values: list\[...\]"),
        (lambda: register(annotated(list[str], set[int])), r"annotate it with -> list\[...\]"),
        (lambda: register(annotated(list[str], Iterable[str])), r"annotate it with -> list\[...\]"),
        (lambda: register(lengths, run_in="process"), "leave out run_in"),
        (lambda: register(logged(lengths)), "another decorator above @batched"),
        (lambda: register(task(logged(batched(2)(len)), type="x")), "another decorator above @batched"),
        (lambda: register(Work, handler=batched(2)(lambda works, context: None)), "is for task functions"),
        (
            lambda: DurableQueue(ThirteenMethodStorage(), tasks=[lengths]),
            "does not declare Capability.ATOMIC",
        ),
    ],
)
def test_what_does_not_fit_is_refused_with_the_way_out(mistake, words):
    """S35.12."""
    with pytest.raises(TypeError, match=words):
        mistake()


@pytest.mark.parametrize("size", [0, 10_001])
def test_a_size_has_bounds(size):
    """S35.1."""
    with pytest.raises(ValueError, match="size must be at"):
        batched(size)
