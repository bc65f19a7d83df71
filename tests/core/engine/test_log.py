"""What the log says of tasks that have failed for good, and of a start that was refused."""

import asyncio
import inspect
import logging

import pytest

from durable_queue import DependencyFailurePolicy, QueueInUseError, task
from durable_queue.testing import crash
from tests.core.engine.common import SECOND, memory_only, registered, run_all, tries
from tests.core.engine.handlers import Handler, succeed
from tests.helpers.support import Anything, Other, Work

pytestmark = memory_only

SECRET = "tok-EXAMPLE-7731"


@pytest.fixture(autouse=True)
def every_level(caplog):
    caplog.set_level(logging.DEBUG, "durable_queue")


async def fail(task, context):
    raise ValueError(SECRET)


FAILS_AT = f"{__file__}:{inspect.getsourcelines(fail)[1] + 1}"


def texts(caplog):
    """Return the library's log messages, which must all be warnings."""
    lines = [line for line in caplog.records if line.name.partition(".")[0] == "durable_queue"]
    assert all(line.levelno == logging.WARNING for line in lines)
    return [line.getMessage() for line in lines]


async def test_a_final_failure_leaves_one_line(make_queue, caplog):
    queue = make_queue(id_generator=iter(["a"]).__next__)
    queue.register(Anything, fail, retry_policy=tries(2))
    await queue.start()
    await queue.wait(await queue.enqueue(Anything(SECRET)))
    assert texts(caplog) == [f"task 'a' of type 'anything' failed (attempt 2 of 2): ValueError at {FAILS_AT}"]
    assert (caplog.records[-1].task_id, caplog.records[-1].task_type) == ("a", "anything")


async def test_the_place_of_an_error_in_a_group_and_of_a_late_handler(queue, clock, caplog):
    async def grouped(task, context):
        async with asyncio.TaskGroup() as group:
            group.create_task(fail(task, context))

    begun = asyncio.Event()

    async def late(task, context):
        begun.set()
        await asyncio.Event().wait()

    queue.register(Work, grouped)
    queue.register(Other, late, timeout=SECOND)
    await queue.start()
    await queue.wait(await queue.enqueue(Work()))
    waits = await queue.enqueue(Other())
    await begun.wait()
    clock.advance(SECOND)
    await queue.wait(waits)
    in_group, timed_out = texts(caplog)
    assert f" at {FAILS_AT}, called from {__file__}:" in in_group
    line = inspect.getsourcelines(late)[1] + 2
    assert timed_out.endswith(f"failed (attempt 1 of 1): TaskTimeoutError at {__file__}:{line}")


async def test_a_failed_leaf_of_a_recursion_is_logged_with_its_root_alone(queue, caplog):
    """S15.12."""

    @task(type="down")
    async def down(depth: int) -> float:
        return down.bind(depth - 1).output if depth else 1 / depth

    caplog.set_level(logging.INFO, "durable_queue")
    queue.register(down)
    root = await queue.enqueue(down.bind(5))
    await run_all(queue)
    leaf = caplog.records[0].task_id
    assert [line.task_id for line in caplog.records] == [leaf, root]
    assert texts(caplog)[1].endswith(f"a child has not completed, because of task {leaf!r}")


async def test_a_retried_parent_is_logged_without_an_attempt(queue, caplog):
    """S15.12: its handler has not run again."""

    @task(type="down", retries=0)
    async def down(depth: int) -> float:
        return down.bind(depth - 1).output if depth else 1 / depth

    queue.register(down)
    root = await queue.enqueue(down.bind(1))
    await run_all(queue)
    await queue.retry(root)
    await queue.wait(root)
    assert caplog.messages[-1].startswith(f"task {root!r} of type 'down' failed: DependencyFailedError")


async def test_a_task_without_a_handler_and_its_dependent(queue, caplog):
    queue.register(Work)
    queue.register(Other, fail)
    first = await queue.enqueue(Work())
    await queue.enqueue(Other(), depends_on=[first], on_dependency_failure=DependencyFailurePolicy.FAIL)
    await run_all(queue)
    assert [text.partition(": ")[2] for text in texts(caplog)] == [
        "UnknownTaskTypeError: no handler is registered for its type",
        "DependencyFailedError: a task that it depends on has not completed",
    ]


@pytest.mark.parametrize(
    ("rerun", "crashes", "advice"),
    [
        (False, 1, "; with rerun_interrupted=True such a task runs again"),
        (True, 3, " (interruption 3); with a higher max_interruptions than 2, or None, it runs again"),
    ],
)
async def test_an_interrupted_task_that_fails(make_queue, caplog, rerun, crashes, advice):
    task_id = await make_queue(work=succeed).enqueue(Work())
    for _ in range(crashes):
        handler = Handler()
        queue = registered(make_queue(max_interruptions=2), handler, rerun_interrupted=rerun)
        await queue.start()
        await handler.began.wait()
        await crash(queue)
        assert texts(caplog) == []
    await registered(make_queue(max_interruptions=2), rerun_interrupted=rerun).start()
    reason = f"TaskInterruptedError: attempt 1 was interrupted: its process ended{advice}"
    assert texts(caplog) == [f"task {task_id!r} of type 'work' failed (attempt 1 of 1): {reason}"]


async def test_a_refused_start(queue, make_queue, caplog):
    await queue.start()
    with pytest.raises(QueueInUseError):
        await make_queue().start()
    [text] = texts(caplog)
    assert text == "the queue was not started: another queue consumes this storage (QueueInUseError)"


async def test_a_start_names_tasks_that_it_leaves_on_a_cluster(make_queue, caplog):
    """Without a DaskRunner nothing would ever end them."""
    queue = make_queue(
        work=lambda task, context: context.hand_off(f"dask:{'0' * 16}:" if task.n else "other")
    )
    _, first, _ = await queue.enqueue_all([Work(0), Work(1), Work(2)])
    await run_all(queue)
    await queue.stop()
    await queue.start()
    [line] = caplog.messages
    assert line.startswith(f"task {first!r} of type 'work' was sent to a Dask cluster")
