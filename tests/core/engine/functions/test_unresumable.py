"""The error of a new job whose shared task cannot be resumed, because an output was deleted (S23.14)."""

import pytest

from durable_queue import TaskFailedError, task
from tests.core.engine.common import memory_only

pytestmark = memory_only


@task
async def add_one(value: int) -> int:
    return value + 1


def shared():
    return add_one.bind(add_one.bind(0).output).options(key="shared")


@task
async def parent() -> int:
    return shared().output


JOBS = {"itself": shared, "an input": lambda: add_one.bind(shared().output), "a child": parent.bind}


@pytest.mark.parametrize("job", JOBS.values(), ids=JOBS)
async def test_the_error_names_the_deleted_task_and_a_way_out_that_works(make_queue, job):
    queue = make_queue(tasks=[add_one, parent])
    await queue.enqueue(add_one.bind(shared().output), group="first")
    await queue.cancel_group("first")
    tasks = await queue.get_tasks()
    [deleted] = [one.id for one in tasks if not one.depends_on]
    [keyed] = [one.id for one in tasks if one.key]
    await queue.delete(deleted)
    await queue.start()

    with pytest.raises(
        TaskFailedError, match=f"output of '{deleted}', which is deleted. Delete '{keyed}', and"
    ):
        await queue.result(await queue.enqueue(job()))

    await queue.delete(keyed)
    assert await queue.result(await queue.enqueue(job())) >= 2


async def test_a_task_that_can_be_resumed_keeps_the_usual_advice(make_queue):
    queue = make_queue(tasks=[add_one])
    await queue.enqueue(add_one.bind(shared().output), group="first")
    await queue.cancel_group("first")
    [keyed] = [one.id for one in await queue.get_tasks() if one.key]

    with pytest.raises(TaskFailedError, match="To run it again"):
        await queue.result(keyed)
