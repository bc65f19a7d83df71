"""Errors that come in a group, as `asyncio.TaskGroup` raises them (S5.9)."""

import pytest

from durable_queue import TaskCancelledError, TaskStatus
from tests.core.engine.common import memory_only, run, submit, tries

pytestmark = memory_only

TWICE = tries(2)


def raising(error):
    """Return a handler that raises an error."""

    def handle(task, context):
        raise error

    return handle


async def test_a_group_of_a_gates_errors_closes_the_gate(queue, network):
    """S5.9, S14.6: a group says what its errors say when they all say it, at any depth."""
    lost = ConnectionError("no route")
    error = ExceptionGroup("unhandled", [lost, ExceptionGroup("inner", [TimeoutError("late")])])
    defer_on = {ConnectionError: "network", TimeoutError: "network"}
    task_id = await submit(queue, raising(error), requires=["network"], defer_on=defer_on)
    await queue.drain()

    task = await queue.get_task(task_id)
    assert not network.is_open
    assert (task.status, task.attempts) == (TaskStatus.PENDING, 0)
    assert task.last_failure.error.startswith("no route")


async def test_a_group_with_another_error_is_an_ordinary_failure(queue, network):
    """S5.9: its text begins with the first error that neither a gate nor a cancellation accounts for."""
    error = ExceptionGroup(
        "unhandled errors", [ConnectionError("no route"), TaskCancelledError("enough"), KeyError("name")]
    )
    record = await run(queue, raising(error), requires=["network"], defer_on={ConnectionError: "network"})

    assert network.is_open
    assert (record.status, record.last_failure.error_type) == (TaskStatus.FAILED, "ExceptionGroup")
    assert record.last_failure.error.startswith("'name' (KeyError in a group: unhandled errors")


async def test_a_group_of_cancellations_cancels_the_task(make_queue):
    """S5.9: TaskCancelledError raised within a task group ends the task as it does outside."""
    error = ExceptionGroup("unhandled", [TaskCancelledError("no longer wanted")])
    record = await run(make_queue(), raising(error), retry_policy=TWICE)

    assert (record.status, record.attempts) == (TaskStatus.CANCELLED, 1)
    assert record.last_failure.error.startswith("no longer wanted")


@pytest.mark.parametrize(
    ("errors", "answer"), [(1, (2, ["ExceptionGroup", "OSError"])), (2, (1, ["ExceptionGroup"]))]
)
async def test_options_are_asked_about_the_only_error_of_a_group(make_queue, errors, answer):
    """S5.9: `retry_if` is asked about the group, and where it says no about the only error in it."""
    asked = []

    def retry_if(error):
        asked.append(type(error).__name__)
        return isinstance(error, OSError)

    group = ExceptionGroup("unhandled", [OSError("busy")] * errors)
    record = await run(make_queue(), raising(group), retry_if=retry_if, retry_policy=TWICE)

    assert (record.attempts, asked) == answer
