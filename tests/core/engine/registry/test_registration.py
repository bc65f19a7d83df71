"""Types that are registered again, as when the cell of a notebook is run again, and what a queue decides for all."""

import re

import attrs
import pytest

from durable_queue import DuplicateTaskTypeError, RateLimit, TaskStatus, UnknownTaskTypeError
from durable_queue.testing import advance, crash
from tests.core.engine.common import HOUR, SECOND, memory_only, started
from tests.core.engine.handlers import Handler, succeed
from tests.helpers.support import Other, Work


@attrs.frozen
class Mended:
    """What `Work` has become."""

    task_type = "work"
    n: int = 0
    text: str = "new"


async def mended(task, context):
    """The handler that comes with it."""
    return task.text


@memory_only
async def test_the_errors_name_replace(queue):
    """S2.2: enqueue and register both point to `replace=True`."""
    queue.register(Work, succeed)
    with pytest.raises(UnknownTaskTypeError, match=r"queue\.register\(Mended, handler, replace=True\)"):
        await queue.enqueue(Mended())
    with pytest.raises(UnknownTaskTypeError, match=re.escape("queue.register(Other, handler)")):
        await queue.enqueue(Other())
    for task_class in (Work, Mended):
        with pytest.raises(DuplicateTaskTypeError, match="'work' is registered already; with replace=True"):
            queue.register(task_class, mended)
    with pytest.raises(DuplicateTaskTypeError, match="Work is registered already, as 'work'"):
        queue.register(Work, mended, type="another", replace=True)


@memory_only
async def test_a_class_and_its_handler_are_replaced(queue, handler):
    """S2.2: tasks that are stored run with the new ones, one that runs goes on with the old."""
    running = await started(queue, handler)
    stored = await queue.enqueue(Work(2))
    queue.register(Mended, mended, replace=True)
    of_old_class = await queue.enqueue(Work(3))
    enqueued = await queue.enqueue(Mended(text="newer"))
    handler.released.set()
    results = [(await queue.wait(task_id)).result for task_id in (running, stored, of_old_class, enqueued)]
    assert results == ["done", "new", "new", "newer"]
    assert handler.starts == 1


@memory_only
async def test_limits_are_replaced(make_queue, clock):
    """S14.3: the starts so far count towards the new rate limit; without one, what had to wait starts at once."""
    queue = make_queue(max_concurrent_tasks=9)
    queue.register(Work, succeed, rate_limit=RateLimit(1, per=HOUR))
    await queue.start()

    async def completed():
        await advance(queue, clock, SECOND)
        return (await queue.counts())[TaskStatus.COMPLETED]

    await queue.enqueue_all([Work(n) for n in range(5)])
    assert await completed() == 1
    queue.register(Work, succeed, rate_limit=RateLimit(3, per=HOUR), replace=True)
    assert await completed() == 3
    queue.register(Work, succeed, replace=True)
    assert await completed() == 5
    queue.add_rate_limit("work", RateLimit(1, per=SECOND))


@memory_only
@pytest.mark.parametrize(
    ("default", "options", "status"),
    [
        (True, {}, TaskStatus.PENDING),
        (True, {"rerun_interrupted": False}, TaskStatus.FAILED),
        (False, {"rerun_interrupted": True}, TaskStatus.PENDING),
        (True, None, TaskStatus.PENDING),
    ],
    ids=["by default", "not this one", "this one", "not registered"],
)
async def test_a_queue_decides_about_interruptions_for_every_type(make_queue, default, options, status):
    """S7.10, S16.7: `register` still decides for one."""
    before = make_queue()
    task_id = await started(before, Handler())
    await crash(before)
    queue = make_queue(rerun_interrupted=default)
    if options is not None:
        queue.register(Work, succeed, **options)
    await queue.start(paused=True)
    assert (await queue.get_task(task_id)).status is status
