"""Retry options without an effect (S5.2), and the warning about a task that spawns itself (S2.3)."""

import pytest

from durable_queue import RetryPolicy, TaskContext, task
from tests.core.engine.common import HOUR, SECOND, assert_task, memory_only, outcome, run_all, tries
from tests.core.engine.handlers import fail
from tests.helpers.support import Work

pytestmark = memory_only


def count(caplog, words):
    return sum(words in message for message in caplog.messages)


@pytest.mark.parametrize("option", ["retry_if", "retry_delay"])
async def test_a_call_that_would_get_no_retry_is_refused_if_its_type_has_a_retry_option(queue, option):
    """S5.2."""
    queue.register(Work, fail, **{option: lambda _: 1})

    with pytest.raises(ValueError, match=f"has {option}, but this call would get no retry.*retries=0"):
        await queue.enqueue_all([Work(1), Work(2)])

    assert await queue.get_tasks() == []


@pytest.mark.parametrize(
    ("classes", "attempts"),
    [
        (ConnectionError, 1),
        (RuntimeError, 3),
        (Exception, 3),
        ((ConnectionError, KeyError), 1),
        ((ConnectionError, RuntimeError), 3),
        (ConnectionError | KeyError, 1),
        (ConnectionError | RuntimeError, 3),
    ],
)
async def test_retry_if_takes_exception_classes(queue, classes, attempts):
    """S5.2."""
    assert (await outcome(queue, fail, retry_if=classes, retry_policy=tries(3))).attempts == attempts


@pytest.mark.parametrize(
    ("of_type", "of_task", "attempts"),
    [
        ({"retry_if": None}, None, 1),
        ({"retries": 0}, None, 1),
        ({"retries": 2}, RetryPolicy.none(), 1),
        ({}, tries(2), 2),
    ],
)
async def test_a_program_that_has_chosen_its_retries_is_not_refused(queue, of_type, of_task, attempts):
    """S5.2."""
    queue.register(Work, fail, **{"retry_if": lambda _: True} | of_type)
    task_id = await queue.enqueue(Work(), retry_policy=of_task)

    await run_all(queue)

    assert_task(await queue.get_task(task_id), "failed", attempts=attempts)


@pytest.mark.parametrize(
    ("answer", "warnings"), [("SECRET", 1), (float("nan"), 1), (None, 0), (0, 0), (0 * SECOND, 0), (-0.5, 0)]
)
async def test_a_retry_delay_that_is_no_duration_gets_one_warning(queue, caplog, answer, warnings):
    record = await outcome(queue, fail, retry_policy=tries(3), retry_delay=lambda _: answer)

    assert (record.attempts, count(caplog, "is no duration")) == (3, warnings)
    assert "SECRET" not in caplog.text


async def test_a_retry_delay_that_raises_gets_one_warning(queue, caplog):
    record = await outcome(queue, fail, retry_policy=tries(3), retry_delay=lambda _: {}["SECRET"])

    assert (record.attempts, count(caplog, "retry_delay of 'work' raised KeyError")) == (3, 1)
    assert "SECRET" not in caplog.text


@pytest.mark.parametrize(("given", "attempts"), [(None, 1), (tries(2), 2)])
async def test_a_retried_task_does_not_get_the_retries_that_are_now_declared(make_queue, given, attempts):
    """S6.3."""
    before, after = make_queue(), make_queue()
    task_id = (await outcome(before, fail)).id
    await before.stop()
    after.register(Work, fail, retry_policy=tries(3))

    await after.retry(task_id, retry_policy=given)
    await run_all(after)

    assert_task(await after.get_task(task_id), "failed", attempts=attempts)


@pytest.mark.parametrize(
    ("page", "options", "warnings"),
    [
        (1, {"deduplication_key": "page"}, 1),
        (1, {"deduplication_key": "page", "delay": 0}, 1),
        (1, {"deduplication_key": "page", "delay": HOUR}, 0),
        (2, {"deduplication_key": "page"}, 0),
        (1, {"deduplication_key": "another"}, 0),
        (1, {}, 0),
    ],
)
async def test_only_the_same_call_under_the_same_key_at_once_is_warned_of(
    make_queue, caplog, page, options, warnings
):
    spawns = iter([True])

    @task
    async def visit(number: int) -> None:
        if next(spawns, False):
            TaskContext.current().spawn(visit.bind(page), **options)

    queue = make_queue(tasks=[visit])
    await queue.enqueue(visit.bind(1), deduplication_key="page")

    await run_all(queue)

    assert (len(await queue.get_tasks()), count(caplog, "the very same call")) == (2, warnings)
