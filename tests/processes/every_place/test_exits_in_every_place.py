"""SystemExit in a handler of a blocking standby, which is usually part of a web worker."""

import sys

import pytest

from tests.core.engine.common import assert_task
from tests.processes.every_place import cases
from tests.processes.every_place.conftest import only_in

QUEUE_OPTIONS = {"standby": True}


def assert_failed_by_exit(task, attempts=1):
    error = "the handler raised SystemExit(3)"
    assert_task(task, "failed", attempts=attempts, interruptions=0, error_type="RuntimeError", error=error)


def test_an_exit_fails_the_attempt_and_the_queue_goes_on(place, caplog):
    """S13.7: the task is retried as after any error, and the log says where the exit was."""
    place.register(retries=1, retry_delay=lambda error: 0)

    task = place.run(cases.exit_with, 3)

    assert_failed_by_exit(task, attempts=2)
    assert "sys.exit(int(status))" in task.last_failure.stack_trace
    assert_task(place.run(cases.describe), "completed")
    assert f"RuntimeError at {cases.__file__}" in caplog.text


async def leave():
    sys.exit(3)


@only_in("coroutine", "thread")
@pytest.mark.parametrize("way", ["plain step", "async step", "call"])
def test_an_exit_in_a_step_or_a_call_fails_the_attempt(place, way):
    """S13.7."""

    def work(context):
        if way == "call":
            return leave()
        return context.step("leave", sys.exit, 3) if way == "plain step" else context.step("leave", leave)

    async def as_coroutine(task, context):
        await work(context)

    def as_function(task, context):
        context.call(work(context))

    place.register(as_coroutine if place.name == "coroutine" else as_function)

    assert_failed_by_exit(place.run(cases.describe))
