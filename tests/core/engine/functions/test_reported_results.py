"""Results that a function does not return itself: those of hand-offs and of effect markers."""

import asyncio
import re
from collections.abc import Sequence
from datetime import timedelta
from decimal import Decimal
from typing import Any

import pytest

from durable_queue import PayloadError, TaskContext, TaskFailedError, task
from durable_queue.testing import MemoryEffects, run_until_idle
from tests.core.engine.common import early_report, memory_only
from tests.core.engine.functions.samples import Page, making, reading

WRONG = "must be an integer, not a string, by the return annotation of"


@task
async def pages() -> int:
    TaskContext.current().hand_off("ref")
    return 0


def handing_off(annotation):
    return making(annotation, lambda: TaskContext.current().hand_off("ref"))


def marking(annotation, storage, result):
    """Return a function that ends after its marker, so that the next attempt takes the result from there."""

    def mark():
        MemoryEffects(storage).done(TaskContext.current(), result)
        raise OSError

    return making(annotation, mark, retries=1, retry_delay=0)


async def handed_off(queue, function):
    task_id = await queue.enqueue(function.bind())
    await run_until_idle(queue)
    return task_id


async def test_a_report_of_the_wrong_type_is_refused_and_can_be_corrected(make_queue):
    """S22.4."""
    async with make_queue(tasks=[pages]) as queue:
        task_id = await handed_off(queue, pages)
        with pytest.raises(PayloadError, match=f"{WRONG} 'pages'"):
            await queue.complete_hand_off(task_id, reference="ref", result="17")

        assert await queue.complete_hand_off(task_id, reference="ref", result=17)
        assert await queue.result(task_id) == 17


async def test_the_consumer_refuses_it_for_a_process_that_lacks_the_function(programs):
    """S22.4."""
    consumer, caller = await programs.open(tasks=[pages]), await programs.open()
    await consumer.start()
    task_id = await handed_off(consumer, pages)

    with pytest.raises(PayloadError, match=WRONG):
        await programs.answer(caller.complete_hand_off(task_id, reference="ref", result="17"))
    assert await programs.answer(caller.complete_hand_off(task_id, reference="ref", result=17))


@memory_only
async def test_an_early_report_is_refused_at_once(make_queue):
    """S22.4, S9.5."""
    handed, go_on = asyncio.Event(), asyncio.Event()

    @task
    async def slow() -> int:
        TaskContext.current().hand_off("ref")
        handed.set()
        await go_on.wait()

    async with make_queue(tasks=[slow], stop_grace=0) as queue:
        task_id = await queue.enqueue(slow.bind())
        await handed.wait()
        with pytest.raises(PayloadError, match=WRONG):
            await queue.complete_hand_off(task_id, reference="ref", result="17")
        report = await early_report(queue, task_id)
        go_on.set()

        assert (await report, await queue.result(task_id)) == (True, 5)


@memory_only
@pytest.mark.parametrize(
    ("returns", "result"),
    [
        (float, 3),
        (Sequence[int], [1, 2]),
        (Sequence[int], (1, 2)),
        (timedelta, timedelta(seconds=30)),
        (int | None, None),
        (Any, None),
        (Any, {"price": Decimal("1.5"), "page": Page("a", 1), "size": (1, 2)}),
        (None, 17),
        (None, Decimal("1.5")),
    ],
    ids=str,
)
async def test_a_reported_result_arrives_as_it_was(make_queue, storage, caplog, returns, result):
    """S22.4: also as an output. A function with ``-> None`` takes any."""
    read, outside = reading(Any), handing_off(returns)
    async with make_queue(tasks=[outside, read]) as queue:
        reader = await queue.enqueue(read.bind(outside.bind().output))
        await run_until_idle(queue)
        [record] = await queue.get_tasks(type=outside)
        assert await queue.complete_hand_off(record.id, reference="ref", result=result)

        assert repr(await queue.result(record.id)) == await queue.result(reader) == repr(result)
    assert caplog.messages == []

    marked = marking(returns, storage, result)
    async with make_queue(tasks=[marked, read]) as queue:
        assert repr(await queue.result(await queue.enqueue(marked.bind()))) == repr(result)
        assert await queue.result(await queue.enqueue(read.bind(marked.bind().output))) == repr(result)


@memory_only
@pytest.mark.parametrize(
    ("returns", "result", "said"),
    [
        (int, None, r"the result is missing, and 'make' returns int; pass result=, or add \| None"),
        (timedelta, 30, "must be of type timedelta, not int, by the return annotation of 'make'"),
        (Page, {"url": "a", "words": 1}, "must be of type Page, not dict"),
        (Any, object(), "a value of type object cannot be stored"),
    ],
    ids=["missing", "number", "dict", "object"],
)
async def test_a_reported_result_is_not_converted(make_queue, storage, returns, result, said):
    """S22.4."""
    outside, marked = handing_off(returns), marking(returns, storage, result)
    async with make_queue(tasks=[outside]) as queue:
        task_id = await handed_off(queue, outside)
        with pytest.raises(PayloadError, match=said):
            await queue.complete_hand_off(task_id, reference="ref", result=result)
        assert not (await queue.get_task(task_id)).status.is_terminal

    async with make_queue(tasks=[marked]) as queue:
        with pytest.raises(TaskFailedError) as caught:
            await queue.result(await queue.enqueue(marked.bind()))
    assert re.search(said, caught.value.cause.last_failure.error)


@memory_only
async def test_a_marker_with_a_result_of_the_wrong_type_is_not_made(make_queue, storage):
    """S22.4."""
    results = ["17", 17]

    @task
    async def pay() -> int:
        return MemoryEffects(storage).done(TaskContext.current(), results.pop(0))

    async with make_queue(tasks=[pay]) as queue:
        with pytest.raises(TaskFailedError) as caught:
            await queue.result(task_id := await queue.enqueue(pay.bind()))

        assert WRONG in caught.value.cause.last_failure.error
        assert await queue.result(await queue.retry(task_id)) == 17
