"""An option in the wrong call names the right one."""

import inspect
import re

import pytest

from durable_queue import BlockingQueue, DurableQueue, MemoryQueueStorage, TaskGraph, run, task
from durable_queue._core.functions.enqueue_options import QueueEnqueueOptions
from durable_queue._core.functions.register_options import RegisterOptions
from durable_queue._core.util.option_homes import HOMES
from tests.core.engine.common import memory_only
from tests.core.engine.handlers import succeed
from tests.helpers.support import Work

OF_FUNCTION, OF_CALL = "@task(retries=...)", ".options(priority=...)"


@task
def send() -> None:
    pass


@memory_only
@pytest.mark.parametrize(
    ("mistake", "advice"),
    [
        (lambda queue: queue.enqueue(send.bind(), retries=3), OF_FUNCTION),
        (lambda queue: queue.enqueue_all([send.bind()], retries=3), OF_FUNCTION),
        (lambda queue: queue.enqueue_all([send.bind()], key="k"), ".options(key=...)"),
        (lambda queue: queue.enqueue_chain([send.bind()], retries=3), OF_FUNCTION),
        (lambda queue: queue.enqueue(send.bind(), every=60), "queue.schedule(name, call, every=...)"),
        (lambda queue: queue.register(send, priority=1), OF_CALL),
        (lambda queue: queue.handler(Work, priority=1)(succeed), OF_CALL),
        (lambda _: TaskGraph().add(send.bind(), retries=3), OF_FUNCTION),
        (lambda _: send.bind().options(retries=3), OF_FUNCTION),
        (lambda _: task(priority=1), OF_CALL),
        (lambda _: task(max_concurrent_tasks=8), "BlockingQueue(storage, max_concurrent_tasks=...)"),
        (lambda _: DurableQueue(MemoryQueueStorage(), retries=3), OF_FUNCTION),
        (lambda _: DurableQueue(MemoryQueueStorage(), schema="jobs"), "PostgresQueueStorage(address, schema"),
        (lambda _: BlockingQueue(MemoryQueueStorage(), shared=True), "SqliteQueueStorage(path, shared=...)"),
        (lambda _: run(send.bind(), MemoryQueueStorage(), retries=3), OF_FUNCTION),
        (lambda _: run(send.bind(), MemoryQueueStorage(), max_concurrent=4), "is max_concurrent_tasks"),
    ],
)
async def test_the_error_names_the_call_that_takes_the_option(queue, mistake, advice):
    with pytest.raises(TypeError, match=re.escape(advice)):
        await mistake(queue)


def test_run_names_itself_and_the_options_that_it_takes():
    with pytest.raises(TypeError, match=r"^run\(\) .* 'workers'; known are .*fresh") as raised:
        run(send.bind(), MemoryQueueStorage(), workers=8)

    assert ("max_concurrent_tasks" in str(raised.value), "standby" in str(raised.value)) == (True, False)


async def test_parameters_may_still_be_given_by_name():
    queue = DurableQueue(storage=MemoryQueueStorage())
    queue.register(task_class=Work, handler=succeed)
    await queue.close()


def test_each_option_has_one_home():
    listed = " ".join(HOMES.values()).split()
    of_queue = inspect.signature(DurableQueue).parameters.keys() - {"storage"}

    assert len(listed) == len(set(listed))
    assert set(listed) >= {*RegisterOptions.__annotations__, *QueueEnqueueOptions.__annotations__, *of_queue}
