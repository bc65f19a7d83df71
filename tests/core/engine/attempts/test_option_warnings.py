"""Warnings about retry options without an effect (S5.2), and about a task that spawns itself (S2.3)."""

import pytest

from durable_queue import RetryPolicy, TaskCancelledError, TaskContext, task
from tests.core.engine.common import HOUR, SECOND, memory_only, outcome, run_all, tries
from tests.core.engine.handlers import fail, succeed
from tests.helpers.support import Work

pytestmark = memory_only


def count(caplog, words):
    return sum(words in message for message in caplog.messages)


async def cancel_itself(task, context):
    raise TaskCancelledError


@pytest.mark.parametrize("option", ["retry_if", "retry_delay"])
async def test_a_retry_option_without_retries_gets_one_warning(queue, caplog, option):
    queue.register(Work, fail, **{option: lambda _: 1})
    await queue.enqueue_all([Work(1), Work(2)])

    await run_all(queue)

    assert count(caplog, "has no retries") == 1


async def test_an_exception_class_as_retry_if_gets_a_warning(queue, caplog):
    """S5.2."""
    record = await outcome(queue, fail, retry_if=ConnectionError, retry_policy=tries(3))

    assert (record.attempts, count(caplog, "is an exception class")) == (3, 1)


@pytest.mark.parametrize(
    ("handler", "of_type", "of_task"),
    [
        (succeed, {}, None),
        (cancel_itself, {}, None),
        (fail, {"retry_if": None}, None),
        (fail, {"retries": 0}, None),
        (fail, {"retries": 2}, RetryPolicy.none()),
        (fail, {}, tries(2)),
    ],
)
async def test_a_program_that_has_chosen_its_retries_is_not_warned(queue, caplog, handler, of_type, of_task):
    """S5.2."""
    queue.register(Work, handler, **{"retry_if": lambda _: True} | of_type)
    await queue.enqueue(Work(), retry_policy=of_task)

    await run_all(queue)

    assert count(caplog, "has no retries") == 0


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


@pytest.mark.parametrize(
    ("declared", "given", "warnings"),
    [(tries(3), None, 1), (tries(3), tries(3), 0), (tries(1), None, 0), (None, None, 0)],
)
async def test_a_retried_task_with_fewer_attempts_than_are_now_declared_is_warned_of(
    make_queue, caplog, declared, given, warnings
):
    """S6.3."""
    before, after = make_queue(), make_queue()
    task_id = (await outcome(before, fail)).id
    await before.stop()
    after.register(Work, fail, retry_policy=declared)

    await after.retry(task_id, retry_policy=given)
    await run_all(after)

    assert count(caplog, "retry(task_id, retry_policy=...)") == warnings


async def test_a_call_with_fewer_retries_of_its_own_is_not_warned_of(queue, caplog):
    """S6.3: not even after a postponement, which resets the attempts as a retry does."""
    postpones = iter([True])

    async def poll(task, context):
        return context.postpone(delay=0) if next(postpones, False) else await fail(task, context)

    queue.register(Work, poll, retries=3)
    task_id = await queue.enqueue(Work(), retry_policy=RetryPolicy.none())
    await queue.start()

    assert ((await queue.wait(task_id)).status.value, count(caplog, "retry_policy=")) == ("failed", 0)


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
