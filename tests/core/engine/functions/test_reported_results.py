"""Results that a function does not return itself: those of hand-offs and of effect markers."""

import asyncio
from datetime import timedelta
from decimal import Decimal

import pytest

from durable_queue import PayloadError, TaskContext, TaskFailedError, task
from durable_queue.testing import MemoryEffects, run_until_idle
from tests.core.engine.common import early_report, memory_only

WRONG = "must be an integer, not a string, by the return annotation of"


@task
async def pages() -> int:
    TaskContext.current().hand_off("ref")
    return 0


@task
async def nothing() -> None:
    TaskContext.current().hand_off("ref")


@task
async def wait() -> timedelta:
    TaskContext.current().hand_off("ref")


@task
async def undeclared():
    TaskContext.current().hand_off("ref")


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
    ("function", "result", "said"),
    [
        (pages, None, "has no result, but the function returns int"),
        (nothing, 17, "the function returns None"),
        (wait, 30, "has a result of type int, which is read as timedelta"),
    ],
)
async def test_some_reports_that_do_not_fit_are_accepted_with_a_warning(
    make_queue, caplog, function, result, said
):
    """S22.4."""
    async with make_queue(tasks=[function]) as queue:
        task_id = await handed_off(queue, function)

        assert await queue.complete_hand_off(task_id, reference="ref", result=result)
        assert await queue.result(task_id, as_type=object) == result
    [warning] = caplog.messages
    assert said in warning


@memory_only
async def test_a_report_that_json_changes_names_the_missing_annotation(make_queue, caplog):
    async with make_queue(tasks=[undeclared]) as queue:
        task_id = await handed_off(queue, undeclared)
        await queue.complete_hand_off(task_id, reference="ref", result=Decimal("1.5"))

        assert await queue.result(task_id) == "1.5"
    [warning] = caplog.messages
    assert warning.endswith("annotate the function with -> Decimal")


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
